"""SIGTERM ends the block of a Bus or a subscription when each loop has finished its message, within a deadline."""

import signal
from textwrap import dedent, indent

import pytest

from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster

HEAD = """
def terminate():
    os.kill(os.getpid(), signal.SIGTERM)
def terminate_soon():
    threading.Timer(0.1, terminate).start()
"""
BLOCKING = """
try:
    with zc.Bus("f", shutdown_s={shutdown_s}) as bus:
        with bus.subscribe("a", queue={queue!r}) as a, bus.subscribe("b") as b:
            for number in range(3):
                bus.publish("a", number)
                bus.publish("b", 10 + number)
{body}
        print("after the block")
finally:
    print("end")
"""
ASYNC = """
async def main():
    async with zc.AsyncBus("f", shutdown_s={shutdown_s}) as bus:
        async with bus.subscribe("a", queue={queue!r}) as a, bus.subscribe("b") as b:
            for number in range(3):
                await bus.publish("a", number)
                await bus.publish("b", 10 + number)
{body}
        print("after the block")
try:
    asyncio.run(main())
finally:
    print("end")
"""


def source_of(body, *, is_async, queue=None, shutdown_s=30):
    """``body`` is async code, from which the blocking form is derived."""
    body = indent(dedent(body), " " * 12)
    if not is_async:
        body = body.replace("await asyncio.sleep", "time.sleep").replace("await ", "").replace("async ", "")
    return HEAD + (ASYNC if is_async else BLOCKING).format(body=body, queue=queue, shutdown_s=shutdown_s)


def printed_until_exit(program):
    printed, logged = program.communicate()
    assert program.returncode == 143 and "Traceback" not in logged, (printed, logged)
    return printed.split(), logged


MOMENTS = {
    "no loop": ("terminate(); await asyncio.sleep(40)", ""),
    "during a message": (
        """
        async for message in a:
            terminate()
            await asyncio.sleep(0.05)
            print(message.value)
        print("after the loop")
        """,
        "0",
    ),
    "while the loop waits": (
        """
        async for message in a:
            print(message.value)
            if message.value == 2:
                terminate_soon()
        """,
        "0 1 2",
    ),
    "before a break": (
        """
        async for message in a:
            terminate()
            break
        await asyncio.sleep(0.05)
        print(message.value)
        """,
        "0",
    ),
    "after a break": (
        """
        async for message in b:
            break
        terminate()
        await asyncio.sleep(40)
        """,
        "",
    ),
    "in an inner loop": (
        """
        async for message in a:
            async for part in b:
                print(part.value)
                if part.value == 10:
                    terminate()
                if part.value == 12:
                    break
            print(message.value)
        """,
        "10 11 12 0",
    ),
    "before get and an inner block": (
        """
        async for message in a:
            terminate()
            async with bus.subscribe("c") as c:
                await bus.publish("c", 20)
                async for reply in c:
                    break
            print(reply.value, (await a.get()).value, message.value)
        """,
        "20 1 0",
    ),
    "while the body waits": (
        """
        await bus.serve("slow", lambda: (terminate(), time.sleep(0.05), 7)[-1])
        async for message in a:
            print(await bus.request("slow"))
            await bus.publish("b", None, wait=True)
            print(message.value)
        """,
        "7 0",
    ),
}


@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "async"])
@pytest.mark.parametrize("moment", MOMENTS)
def test_loops_finish_their_message_and_the_block_exits(start, moment, is_async):
    """Half of the cases have a queue group, which logs a message that it has not finished."""
    body, expected = MOMENTS[moment]
    queue = "q" if (list(MOMENTS).index(moment) + is_async) % 2 else None
    printed, logged = printed_until_exit(start(source_of(body, is_async=is_async, queue=queue, shutdown_s=100)))
    assert printed == [*expected.split(), "end"]
    assert "while it handled a message" not in logged


def test_every_task_finishes_its_message_before_any_is_cancelled(start):
    """The last loop is in a task that the body of another loop awaits, so it is part of that message."""
    body = """
        async def quick():
            async for message in a:
                await has_begun.wait()
                print(message.value)
        async def collect():
            async with bus.subscribe("c") as c:
                await bus.publish("c", 20)
                async for message in c:
                    return message.value
        async def slow():
            async for message in b:
                terminate()
                has_begun.set()
                await asyncio.sleep(0.1)
                print(await asyncio.create_task(collect()), message.value)
        has_begun = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(quick())
            await asyncio.sleep(0.1)
            tasks.create_task(slow())
    """
    printed, _ = printed_until_exit(start(source_of(body, is_async=True, shutdown_s=100)))
    assert printed == ["0", "20", "10", "end"]


@pytest.mark.parametrize("work", ["read()", "through_gather()"])
def test_the_cleanup_of_a_task_in_a_task_group_is_not_cancelled(start, work):
    body = f"""
        async def read():
            async with bus.subscribe("c") as c:
                try:
                    terminate_soon()
                    async for message in c:
                        pass
                finally:
                    await asyncio.sleep(0.05)
                    print("flushed")
        async def through_gather():
            await asyncio.gather(read())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task({work})
    """
    assert printed_until_exit(start(source_of(body, is_async=True)))[0] == ["flushed", "end"]


def test_a_task_of_a_task_group_ends_with_its_block_after_a_break(start):
    body = """
        async def read():
            async with bus.subscribe("c") as c:
                await bus.publish("c", 20)
                async for message in c:
                    terminate()
                    break
            print("after its block")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(read())
    """
    assert printed_until_exit(start(source_of(body, is_async=True)))[0] == ["end"]


def test_a_handler_with_its_own_subscription_is_not_cancelled(start):
    body = """
        async def handle(message):
            async with bus.subscribe("d"):
                terminate()
                await asyncio.sleep(0.1)
                print("handled")
        await bus.on("c", handle)
        await bus.publish("c", None)
        await asyncio.sleep(40)
    """
    assert printed_until_exit(start(source_of(body, is_async=True)))[0] == ["handled", "end"]


def test_an_exception_of_the_last_message_is_not_hidden(start):
    program = start(source_of("for message in a: terminate(); 1 / 0", is_async=False))
    assert "ZeroDivisionError" in program.communicate()[1] and program.returncode == 1


def test_a_recorder_closes_its_file_after_its_handler_has_finished(start, tmp_path):
    """The signal arrives during the close of the Bus."""
    source = f"""
        def record(message):
            while not bus._lifetime.current.is_closing:
                time.sleep(0.01)
            if message.value == 0:
                os.kill(os.getpid(), signal.SIGTERM)
            time.sleep(0.05)
            file.write(str(message.value))
        with open("{tmp_path}/log", "w") as file, zc.Bus("f") as bus:
            bus.on("a", record)
            for number in range(3):
                bus.publish("a", number)
        print("after the block")
    """
    assert printed_until_exit(start(source))[0] == []
    assert (tmp_path / "log").read_text() == "012"


@pytest.mark.parametrize("is_async", [False, True], ids=["blocking", "async"])
def test_a_message_that_takes_too_long_is_interrupted_in_time_for_the_close(start, is_async):
    body = """
        async for message in a:
            terminate()
            await asyncio.sleep(40)
    """
    assert printed_until_exit(start(source_of(body, is_async=is_async, shutdown_s=1)))[0] == ["end"]


# From the signal on, the main thread holds the GIL and runs no instruction of Python.
LONG_C_CALL = """
    import ctypes, itertools, operator
    library = ctypes.PyDLL(None)
    mutex = ctypes.create_string_buffer(128)
    library.pthread_mutex_init(mutex, None)
    library.pthread_mutex_lock(mutex)
    steps = [(library["raise"], 15), (library.puts, b"ready"), (library.fflush, None)]
    with zc.Bus("f", shutdown_s={}):
        list(itertools.starmap(operator.call, [*steps, (library.pthread_mutex_lock, mutex)]))
"""


def test_the_deadline_ends_a_long_c_call(start):
    program = start(LONG_C_CALL.format(0.1))
    assert "shutdown_s has passed since SIGTERM" in program.communicate()[1]
    assert program.returncode == -signal.SIGKILL


def test_a_second_sigterm_ends_a_long_c_call(start):
    program = start(LONG_C_CALL.format(100))
    program.terminate()
    assert program.wait() == -signal.SIGTERM


def test_after_wait_the_deadline_ends_with_the_block(start):
    source = """
        from zmqcluster.bus.lifecycle.signals import time_after_sigterm_s
        with zc.Bus("f", shutdown_s=30) as bus:
            def terminate(_):
                while signal.getsignal(signal.SIGINT) is signal.default_int_handler:
                    time.sleep(0.01)
                os.kill(os.getpid(), signal.SIGTERM)
            signal.signal(signal.SIGINT, signal.default_int_handler)
            bus.on("a", terminate)
            bus.publish("a", None)
            bus.wait()
            print(time_after_sigterm_s() <= 30)
        print(time_after_sigterm_s(), signal.getsignal(signal.SIGTERM).name)
    """
    assert output(start(source)).split() == ["True", "inf", "SIG_DFL"]


OWN_HANDLERS = {
    "before the block": ("signal.signal(signal.SIGTERM, lambda *_: None)", "pass"),
    "in the block": ("pass", "signal.signal(signal.SIGTERM, lambda *_: None)"),
    "in C": ("library = ctypes.CDLL(None); library.signal(signal.SIGTERM, library.getpid)", "pass"),
}


@pytest.mark.parametrize("handler", OWN_HANDLERS)
def test_a_program_with_its_own_handler_gets_each_signal_and_no_deadline(start, handler):
    before, inside = OWN_HANDLERS[handler]
    source = f"""
        import ctypes
        from zmqcluster.bus.lifecycle.signals import time_after_sigterm_s
        {before}
        with zc.Bus("f") as bus:
            {inside}
            with bus.subscribe("a"):
                signal.raise_signal(signal.SIGTERM)
                signal.raise_signal(signal.SIGTERM)
                print(time_after_sigterm_s())
    """
    assert output(start(source)) == "inf"


def test_a_child_inherits_neither_the_signal_nor_the_deadline(start):
    """A daemonic child with a block of its own follows the same rule as its parent."""
    body = """
        import multiprocessing
        def with_block():
            with zc.Bus("g") as own, own.subscribe("c") as c:
                own.publish("c", 20)
                for message in c:
                    terminate()
                    print(message.value)
        for message in a:
            terminate()
            for target in (lambda: (terminate(), time.sleep(40)), with_block):
                child = multiprocessing.get_context("fork").Process(target=target, daemon=True)
                child.start()
                child.join()
                print(child.exitcode)
    """
    assert printed_until_exit(start(source_of(body, is_async=False)))[0] == ["-15", "20", "143", "end"]


def test_a_worker_of_an_executor_exits_and_does_not_end_its_parent(start):
    source = """
        import concurrent.futures, multiprocessing
        def work():
            try:
                with zc.Bus("f"):
                    os.kill(os.getpid(), signal.SIGTERM)
                    time.sleep(40)
            finally:
                print("end")
        with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
            print(type(pool.submit(work).exception()).__name__)
    """
    assert output(start(source)).split() == ["end", "BrokenProcessPool"]


def test_the_close_waits_for_the_loop_of_a_queue_group_in_another_thread(start):
    """After any other end of the block, that loop gets only ``DRAIN_S_MAX``."""
    source = """
        from zmqcluster.bus.subscriptions import queue_receiver
        queue_receiver.DRAIN_S_MAX = 0.1
        def consume():
            with bus.subscribe("a", queue="q") as a:
                bus.publish("a", 0)
                for message in a:
                    os.kill(os.getpid(), signal.SIGTERM)
                    time.sleep(0.5)
                    bus.publish("b", None)
                    print(message.value)
        with zc.Bus("f") as bus:
            threading.Thread(target=consume).start()
            while True:
                time.sleep(0.05)
    """
    assert printed_until_exit(start(source)) == (["0"], "")
