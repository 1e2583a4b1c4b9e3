"""``bus.on`` in real programs: in a thread and on either loop, at SIGTERM, and at the program's exit."""

import re
import signal

import pytest

from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster

CONSUMERS = {
    "thread": """
        def pack(order):
            time.sleep(0.02)
            print(order.value)
        with zc.Bus("f") as bus:
            bus.on("orders", pack, int, queue="packers")
            print("ready")
            bus.wait()
    """,
    "task": """
        async def pack(order):
            await asyncio.sleep(0.02)
            print(order.value)
        async def main():
            async with zc.AsyncBus("f") as bus:
                await bus.on("orders", pack, int, queue="packers")
                print("ready")
                await bus.wait()
        asyncio.run(main())
    """,
}


def test_consumers_that_get_sigterm_in_turn_handle_each_order_once(start):
    consumers = [start(source) for source in CONSUMERS.values()]
    publisher = """
        with zc.Bus("f") as bus:
            for number in range(100):
                bus.publish("orders", number)
    """
    output(start(publisher))
    packed = []
    for consumer in consumers:
        consumer.send_signal(signal.SIGTERM)
        packed += consumer.stdout.read().split()
        assert (consumer.wait(), "gap" in consumer.stderr.read()) == (0, False)
    assert sorted(map(int, packed)) == list(range(100))


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_exit_handles_what_has_arrived_despite_exceptions(start, kind):
    source = f"""
        {kind} invert(message):
            print(1 / message.value)
        bus = zc.Bus("f")
        bus.on("numbers", invert)
        for number in (1, 0, 4):
            bus.publish("numbers", number)
    """
    printed, logged = start(source).communicate()
    assert printed.split() == ["1.0", "0.25"]
    assert "in invert" in logged


def test_async_handler_runs_on_the_loop_of_its_caller_and_ends_with_it(start):
    source = """
        blocking = zc.Bus("f")
        blocking.publish("start", None)  # so the node has a thread of its own
        bus = zc.AsyncBus("f")
        async def main():
            loops = asyncio.Queue()
            async def handle(message):
                loops.put_nowait(asyncio.get_running_loop())
            await bus.on("t", handle, queue="q")
            await bus.publish("t", 1)
            print(await loops.get() is asyncio.get_running_loop())
        asyncio.run(main())
    """
    assert output(start(source)) == "True"


def test_handler_may_close_the_bus_that_the_program_waits_for(start):
    source = """
        def obey(command):
            print(command.value)
            bus.close()
        with zc.Bus("f") as bus:
            has_published = threading.Event()
            bus.on("commands", lambda command: has_published.wait() and obey(command))
            bus.publish("commands", "quit")
            bus.publish("commands", "too late")
            has_published.set()
            bus.wait()
            bus.wait()  # as if the handler had been quicker than the first
    """
    assert output(start(source)) == "quit"


def test_cell_that_runs_again_replaces_its_handler(start):
    source = """
        bus = zc.Bus("f")
        for run in (1, 2):
            exec(f"def show(message): print({run})\\nbus.on('t', show)")
        bus.publish("t", None)
    """
    assert output(start(source)) == "2"


def test_other_queue_is_no_rerun_and_a_replaced_lambda_is_logged(start):
    source = """
        bus = zc.Bus("f")
        for text, queue in [("old", "a"), ("new", "a"), ("other", "b")]:
            exec(f"bus.on('t', lambda message: os.write(1, b'{text} '), queue='{queue}')")
        bus.publish("t", None)
    """
    printed, logged = start(source).communicate()
    assert sorted(printed.split()) == ["new", "other"]
    assert logged.count("<lambda> replaces the function of that name") == 1


@pytest.mark.parametrize("queue", [None, "q"])
def test_ctrl_c_during_the_close_cuts_a_hung_handler_off(start, queue):
    """Its alarm would end it before the deadline."""
    source = f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with zc.Bus("f") as bus:
            bus.on("t", lambda message: time.sleep(600), queue={queue!r})
            bus.publish("t", 1)
            bus.publish("t", 2)
    """
    program = start(source)
    assert re.search(r"waiting for the handler of 't' \(at \S+:\d+ in <lambda>\)", program.stderr.readline())
    program.send_signal(signal.SIGINT)
    assert "is cut off during a message" in program.stderr.read()
    assert program.wait() != -signal.SIGALRM


@pytest.mark.parametrize("functions", ["set_later, run_loop", "run_loop, set_later"])
def test_end_of_the_loop_waits_for_an_event_that_a_thread_sets(start, functions):
    source = f"""
        import queue, time
        bus = zc.AsyncBus("f")
        events = queue.SimpleQueue()
        async def handle(message):
            done = asyncio.Event()
            events.put((asyncio.get_running_loop(), done))
            await done.wait()
            print(message.value)
        async def main():
            await bus.on("t", handle)
            await bus.publish("t", "handled")
        def run_loop():
            asyncio.run(main())
        def set_later():
            loop, done = events.get()
            time.sleep(0.5)
            loop.call_soon_threadsafe(done.set)
        in_thread, in_main_thread = {functions}
        thread = threading.Thread(target=in_thread)
        thread.start()
        in_main_thread()
        thread.join()
    """
    assert start(source).communicate()[0] == "handled\n"


def test_end_of_the_loop_gives_up_on_a_handler_only_at_the_deadline(start):
    source = """
        bus = zc.AsyncBus("f", shutdown_s=4)
        async def slow(message):
            await asyncio.sleep(0.3)
            print(message.value)
        async def main():
            unread = asyncio.Queue(1)
            await bus.on("t", unread.put)
            await bus.on("t", slow)
            for number in range(3):
                await bus.publish("t", number)
        asyncio.run(main())
    """
    printed, logged = start(source).communicate()
    assert printed.split() == ["0", "1", "2"]
    assert logged.count("is cut off during a message") == 1
    assert "1 more were not handled" in logged


def test_end_of_the_loop_waits_for_an_answer_that_needs_no_task(start):
    """The answer comes from a callback of the loop, as that of an asyncio.Protocol does, and only after the warning."""
    source = """
        import logging
        bus = zc.AsyncBus("f")
        answers = asyncio.Queue()
        def answer_after_warning(record):
            if "has cancelled all other tasks" in record.getMessage():
                for answer in "ab":
                    asyncio.get_running_loop().call_soon(answers.put_nowait, answer)
            return True
        logging.getLogger("zmqcluster.bus").addFilter(answer_after_warning)
        async def move(message):
            print(await answers.get())
        async def main():
            await bus.on("t", move)
            await bus.publish("t", 1)
            await bus.publish("t", 2)
        asyncio.run(main())
    """
    printed, logged = start(source).communicate()
    assert printed.split() == ["a", "b"]
    assert re.search(r"waits for the handler of 't' \(at \S+:\d+ in move\)", logged)
