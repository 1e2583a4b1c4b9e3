"""Ctrl-C, cancellations and signals in real programs with a Bus."""

import signal

import pytest

from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster

SEEDS_COUNT = 20  # each takes every twentieth moment, so together they take all
PROGRAM = "from tests.support.bus.interrupted_program import *\n"
WITHOUT_UVLOOP = "sys.modules['uvloop'] = None\n"  # asyncio's own loop is Python, and so has more moments


@pytest.mark.parametrize("seed", range(SEEDS_COUNT))
def test_interrupt_at_any_moment_leaves_nothing_open(start, seed):
    start(PROGRAM + 'run_peer()  # prints "ready"')
    counts = output(start(f"{WITHOUT_UVLOOP}{PROGRAM}check_open_bus({seed}, {SEEDS_COUNT})"))
    print("interrupts:", counts)
    assert min(map(int, counts.split())) > 2


@pytest.mark.parametrize("seed", range(SEEDS_COUNT))
def test_interrupted_enqueue_or_consume_leaves_nothing_open(start, tmp_path, seed):
    start(PROGRAM + 'run_peer()  # prints "ready"')
    store = str(tmp_path / "queues.db")
    counts = output(start(f"{WITHOUT_UVLOOP}{PROGRAM}check_stored_queues({seed}, {SEEDS_COUNT}, {store!r})"))
    print("interrupts:", counts)
    assert min(map(int, counts.split())) > 2


@pytest.mark.parametrize("seed", range(SEEDS_COUNT))
def test_interrupted_start_or_stop_leaves_no_node(start, seed):
    count = output(start(f"{PROGRAM}check_start_and_stop({seed}, {SEEDS_COUNT})"))
    print("interrupts:", count)
    assert int(count) > 20


def test_signal_never_leaves_a_shared_future_locked(start):
    """With real signals, because a profiler only models the moments at which Python runs their handlers."""
    source = """
        from zmqcluster.program.host.futures import SharedFuture
        signal.signal(signal.SIGPROF, signal.default_int_handler)
        def poll(future):
            signal.setitimer(signal.ITIMER_PROF, 0.001)
            while True:
                future.done()
        locked_count = 0
        for _ in range(200):
            future = SharedFuture()
            try:
                poll(future)
            except KeyboardInterrupt:
                locked_count += future._condition._is_owned()
        print(locked_count)
    """
    assert output(start(source)) == "0"


def test_server_that_anyio_cancels_answers_its_running_request(start):
    server = start("""
        import anyio
        async def main():
            async def work():
                scope.cancel()
                await anyio.sleep(0.2)
                return "done"
            with anyio.CancelScope() as scope:
                async with zc.AsyncBus("f") as bus:
                    await bus.serve("work", work)
                    print("ready")
                    await bus.wait()
            print(scope.cancelled_caught)
        anyio.run(main)
    """)
    assert output(start("print(zc.Bus('f').request('work', timeout_s=30))")) == "done"
    assert output(server) == "True"


@pytest.mark.parametrize("before", ["pass", "zc.Bus('logs').publish('t', 1)"], ids=["node's loop", "other loop"])
def test_async_handler_finishes_its_orders_when_its_loop_ends(start, before):
    source = f"""
        {before}
        bus = zc.AsyncBus("f")
        async def pack(order):
            if order.value == 0:
                while signal.getsignal(signal.SIGINT) == handler_before_wait:
                    await asyncio.sleep(0.01)
                signal.raise_signal(signal.SIGTERM)
            await asyncio.sleep(0.01)
            print(order.value)
        async def main():
            global handler_before_wait
            await bus.on("orders", pack, queue="packers")
            handler_before_wait = signal.getsignal(signal.SIGINT)
            for order in range(10):
                await bus.publish("orders", order)
            await bus.subscribers("orders")
            await bus.wait()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        asyncio.run(main())
    """
    assert output(start(source)).split() == list("0123456789")


def test_shutdown_s_bounds_the_handler_of_a_loop_that_ends(start):
    program = start("""
        async def main():
            bus = zc.AsyncBus("f", shutdown_s=0.3)
            has_begun = asyncio.Event()
            async def hang(order):
                has_begun.set()
                await asyncio.sleep(600)
            await bus.on("orders", hang)
            await bus.publish("orders", 1)
            await has_begun.wait()
        asyncio.run(main())
    """)
    assert "is cut off during a message" in program.communicate()[1]
    assert program.returncode == 0


def test_async_handler_runs_in_a_task_of_the_loops_factory(start):
    """With its factory, Sentry keeps the tags of one handler from the others."""
    source = """
        async def main():
            def new_task(loop, coroutine, **options):
                tasks.append(asyncio.Task(coroutine, loop=loop, **options))
                return tasks[-1]
            async def pack(order):
                print(asyncio.current_task() in tasks)
            tasks = []
            asyncio.get_running_loop().set_task_factory(new_task)
            async with zc.AsyncBus("f") as bus:
                await bus.on("orders", pack)
                await bus.publish("orders", 1)
        asyncio.run(main())
    """
    assert output(start(source)) == "True"


def test_handler_ends_if_its_tasks_are_cancelled_without_the_node(start):
    """A fixture may cancel the tasks that its test has left, and wait for them."""
    source = """
        async def main():
            async with zc.AsyncBus("f") as bus:
                orders = asyncio.Queue()
                earlier = asyncio.all_tasks()
                await bus.on("orders", orders.put)
                await bus.publish("orders", 1)
                await orders.get()
                await asyncio.wait([task for task in asyncio.all_tasks() - earlier if task.cancel()])
                print(await bus.subscribers("orders"))
        asyncio.run(main())
    """
    assert output(start(source)) == "[]"


def test_interrupt_in_an_async_handler_lets_the_bus_close(start):
    program = start("""
        async def pack(order):
            raise KeyboardInterrupt
        async def main():
            bus = zc.AsyncBus("f")
            await bus.on("orders", pack)
            await bus.publish("orders", 1)
            await bus.wait()
        asyncio.run(main())
    """)
    assert "was still open" not in program.communicate()[1]
    assert program.returncode == -signal.SIGINT


def test_generator_that_waits_for_a_quiet_topic_ends_with_its_reader(start):
    """Its ``finally`` can still read the subscription."""
    source = """
        import contextlib
        is_waiting, is_closed = threading.Semaphore(0), threading.Semaphore(0)
        def follow(polls):
            with bus.subscribe("alarms") as alarms:
                try:
                    yield "listening"
                    is_waiting.release()
                    while polls:
                        with contextlib.suppress(TimeoutError):
                            yield alarms.get(0.05)
                    yield from alarms
                finally:
                    bus.publish("alarms", "parked")
                    print(alarms.get().value)
                    is_closed.release()
        with zc.Bus("f") as bus:
            bus.serve("follow", follow)
            for polls in (False, True):
                with bus.stream("follow", polls, timeout_s=None) as items:
                    next(items)
                    is_waiting.acquire()
                is_closed.acquire()
    """
    assert start(source).communicate() == ("parked\nparked\n", "")


def test_generator_also_stops_waiting_for_a_shared_subscription(start):
    source = """
        is_waiting, is_closed = threading.Event(), threading.Event()
        def follow():
            try:
                yield "listening"
                is_waiting.set()
                yield from alarms
            finally:
                is_closed.set()
        with zc.Bus("f") as bus, bus.subscribe("alarms") as alarms:
            bus.serve("follow", follow)
            with bus.stream("follow", timeout_s=None) as items:
                next(items)
                is_waiting.wait()
            is_closed.wait()
            bus.publish("alarms", "fire")
            print(alarms.get().value)
    """
    assert output(start(source)) == "fire"


@pytest.mark.parametrize("before", ["pass", "bus.publish('state', 'on')"], ids=["unused", "used"])
def test_publish_in_a_finalizer_at_the_exit_says_what_to_do(start, before):
    program = start(f"""
        class Device:
            def __del__(self):
                bus.publish("state", "off")
        bus = zc.Bus("f")
        device = Device()
        {before}
    """)
    assert "nothing was sent: do this at the end of a `with` block" in program.communicate()[1]
    assert program.returncode == 0


def test_wait_leaves_an_ignored_signal_ignored(start):
    source = """
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        def look():
            while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
                time.sleep(0.01)
            print(signal.getsignal(signal.SIGINT) == signal.SIG_IGN)
            os.kill(os.getpid(), signal.SIGTERM)
        threading.Thread(target=look).start()
        zc.Bus("f").wait()
    """
    assert output(start(source)) == "True"
