"""Each way in which the program of a stored queue's member ends, and what becomes of its messages."""

import signal

import pytest

from tests.support.bus.queue_scripts import DATABASES, await_value, next_line
from tests.support.bus.scripts import output

pytestmark = pytest.mark.cluster

HOLDER = """
    def hold(message):
        print("ready")
        time.sleep(600)
    with zc.Bus("f") as bus:
        bus.enqueue("work", 1, id="first")
        bus.consume("work", hold, queue="q")
        bus.wait()
"""
SUCCESSOR = """
    bus = zc.Bus("f")
    bus.consume("work", lambda message: print(message.id, message.tries), queue="q")
    bus.enqueue("work", 2, id="second")
    bus.wait()
"""
CONSUMER = """
    bus = zc.Bus("f")
    bus.consume("work", lambda message: print(message.id), queue="q")
    bus.wait()
"""
# A consumer that dies before another has heard of it is found only by a heartbeat, and these tests have none.
INFORMED_SUCCESSOR = """
    from zmqcluster.bus.stored_queues.wakeups import Wakeups
    knows_holder = threading.Event()
    on_consumers = Wakeups._on_consumers
    Wakeups._on_consumers = lambda *arguments: (on_consumers(*arguments), knows_holder.set())
    bus = zc.Bus("f")
    bus.consume("work", lambda message: print(message.id, message.tries), queue="q")
    knows_holder.wait()
    bus.enqueue("work", 2, id="second")
    bus.wait()
"""
# Each function returns only when the stop of its member has begun.
FUNCTIONS = """
    from zmqcluster.bus.stored_queues.planner import ExchangePlanner
    has_begun, is_stopping = threading.Event(), threading.Event()
    stop_fetching = ExchangePlanner.stop_fetching
    ExchangePlanner.stop_fetching = lambda planner: (stop_fetching(planner), is_stopping.set())
    def in_thread(message):
        has_begun.set()
        is_stopping.wait()
        print(message.id)
    async def in_task(message):
        has_begun.set()
        while not is_stopping.is_set():
            await asyncio.sleep(0.01)
        print(message.id)
    def begin(bus):
        for name in ("first", "second"):
            bus.enqueue("work", 1, id=name)
        bus.consume("work", function, queue="q")
        has_begun.wait()
    async def begin_async(bus):
        for name in ("first", "second"):
            await bus.enqueue("work", 1, id=name)
        await bus.consume("work", function, queue="q")
        await asyncio.to_thread(has_begun.wait)
    def signal_the_wait(number):
        def send():
            while signal.getsignal(signal.SIGINT) is signal.default_int_handler:
                time.sleep(0.01)
            os.kill(os.getpid(), number)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        threading.Thread(target=send).start()
"""
ENDS = {
    "SIGTERM": "with zc.Bus('f') as bus: begin(bus); signal_the_wait(signal.SIGTERM); bus.wait()",
    "Ctrl-C": "bus = zc.Bus('f'); begin(bus); signal_the_wait(signal.SIGINT); bus.wait()",
    "exit without close": "begin(bus := zc.Bus('f'))",
    "asyncio.run": "asyncio.run(begin_async(bus := zc.AsyncBus('f')))",
    "asyncio.run with a block": """
        async def main():
            async with zc.AsyncBus("f") as bus:
                await begin_async(bus)
        asyncio.run(main())
    """,
    "asyncio.run beside a Bus": """
        with zc.Bus("logs"):
            asyncio.run(begin_async(bus := zc.AsyncBus("f")))
    """,
    "zc.run": """
        async def main():
            await begin_async(zc.AsyncBus("f"))
        zc.run(main, name="app@127.0.0.1", store=STORE)
    """,
    "zc.run without a name": """
        async def main():
            await begin_async(zc.AsyncBus("f"))
        zc.run(main, store=STORE)
    """,
}


@pytest.mark.always
@pytest.mark.parametrize("database", DATABASES)
def test_member_of_this_host_takes_over_after_a_kill(queues):
    holder = queues.start(HOLDER)
    successor = queues.start(INFORMED_SUCCESSOR)
    assert next_line(successor) == "second 1"
    holder.kill()
    assert next_line(successor) == "first 2"
    await_value(queues.tasks, [])


def test_member_that_starts_takes_over_from_a_dead_one(queues):
    holder = queues.start(HOLDER)
    holder.kill()
    holder.wait()
    successor = queues.start(SUCCESSOR)
    assert [next_line(successor), next_line(successor)] == ["first 2", "second 1"]


@pytest.mark.parametrize("function", ["in_thread", "in_task"])
@pytest.mark.parametrize("end", ENDS)
def test_end_finishes_what_runs_and_leaves_the_rest(queues, end, function):
    assert output(queues.start(FUNCTIONS, f"function = {function}", ENDS[end])) == "first"
    assert queues.tasks() == [("second", "waiting", 0)]


@pytest.mark.parametrize("end", ["SIGTERM", "exit without close", "asyncio.run"])
def test_function_can_enqueue_during_the_stop(queues, end):
    function = """
        async def forward_in_task(message):
            await in_task(message)
            await bus.enqueue("results", 1, id="result")
        def forward_in_thread(message):
            in_thread(message)
            bus.enqueue("results", 1, id="result")
    """
    name = "forward_in_task" if end == "asyncio.run" else "forward_in_thread"
    output(queues.start(FUNCTIONS, function, f"function = {name}", ENDS[end]))
    assert queues.ids() == ["first", "second", "result"]
    assert queues.tasks() == [("second", "waiting", 0)]


def test_shutdown_s_returns_a_message_without_counting_a_try(queues):
    source = """
        def function(message):
            has_begun.set()
            time.sleep(600)
        begin(bus := zc.Bus("f", shutdown_s=4))
    """
    program = queues.start(FUNCTIONS, source)
    assert "returns its unfinished messages" in program.communicate()[1]
    assert program.returncode == 0
    assert queues.tasks() == [("first", "paused", 0), ("second", "waiting", 0)]


def test_second_ctrl_c_ends_the_program_and_loses_nothing(queues):
    source = """
        from zmqcluster.bus.lifecycle import attachment
        # The close begins before the block waits for it. A Ctrl-C in between lets the close finish at the exit.
        is_waiting, waits_for_stop = threading.Event(), attachment.waits_for_stop
        attachment.waits_for_stop = lambda *arguments: is_waiting.set() or waits_for_stop(*arguments)
        def function(message):
            in_thread(message)
            is_waiting.wait()
            os.kill(os.getpid(), signal.SIGINT)
            time.sleep(600)
        with zc.Bus("f", shutdown_s=600) as bus:
            begin(bus)
            signal_the_wait(signal.SIGINT)
            bus.wait()
    """
    program = queues.start(FUNCTIONS, source)
    assert "KeyboardInterrupt" in program.communicate()[1]
    assert program.returncode != -signal.SIGALRM
    successor = queues.start(CONSUMER)
    assert [next_line(successor) for _ in range(2)] == ["first", "second"]


def test_message_that_kills_its_program_fails_alone(queues):
    source = """
        all_have_begun = threading.Barrier(3)
        def work(message):
            if message.tries <= 2:
                all_have_begun.wait()
            if message.id == "poison":
                os.kill(os.getpid(), signal.SIGKILL)
            if message.tries <= 2:
                time.sleep(600)
        bus = zc.Bus("f")
        for name in ("before", "poison", "after"):
            bus.enqueue("work", 1, id=name)
        bus.consume("work", work, queue="q", concurrency=3, retries=1)
        bus.wait()
    """
    for _ in range(3):
        assert queues.start(source).wait() == -signal.SIGKILL
    queues.start(source)
    await_value(queues.tasks, [("poison", "failed", 3)])
