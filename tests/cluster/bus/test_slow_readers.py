"""A plain ``publish`` to slower readers, in real programs with the default limits."""

import pytest

from tests.support.bus.scripts import output
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

READER = """
    gaps = []
    with zc.Bus("p") as bus, bus.subscribe("t", queue={queue!r}, on_lagged=gaps.append) as messages:
        with bus.subscribe("go") as go:
            print("ready")
            go.get()
        numbers = []
        while len(numbers) + sum(gap.count for gap in gaps) < 200:
            numbers.append(messages.get(30).value[0])
            time.sleep(0.002)
        print(numbers == list(range(200)), bool(gaps))
"""
PUBLISHER = """
    with zc.Bus("p") as bus:
        bus.subscribers("t", min_count=1)
        sent = threading.Event()
        starter = threading.Thread(target=lambda: (sent.wait(2), bus.publish("go", None)))
        starter.start()
        for number in range(200):
            bus.publish("t", (number, bytes(1_000_000)))
        sent.set()
        starter.join()
"""
BUSY_READERS = {
    "loop": """
    with zc.Bus("p") as bus, bus.subscribe("t") as messages:
        print("ready")
        for message in messages:
            take(message)
            if done.is_set():
                break
    """,
    "thread": """
    with zc.Bus("p") as bus:
        bus.on("t", take, queue="q")
        print("ready")
        done.wait()
    """,
    "blocked event loop": """
    async def main():
        async with zc.AsyncBus("p") as bus, bus.subscribe("t") as messages:
            print("ready")
            async for message in messages:
                take(message)
                if done.is_set():
                    break
    asyncio.run(main())
    """,
}
LONG_FIRST_CALL = """
    from zmqcluster.runtime.broadcasts.back_pressure import subscriber
    subscriber.UNREAD_S = subscriber.GROUP_UNREAD_S = 0.2
    numbers, done = [], threading.Event()
    atexit.register(lambda: print(numbers == list(range(200))))
    def take(message):
        time.sleep(0 if numbers else 2)
        numbers.append(message.value[0])
        if message.value[0] == 199:
            done.set()
"""
WORKER = """
    with zc.Bus("p", name="worker") as bus:
        bus.on("tasks", lambda task: bus.publish("results", task.value, wait=True))
        print("ready")
        bus.wait()
"""
SCATTER = """
    from zmqcluster.bus import waiting_calls
    waiting_calls.DEADLOCK_S = 0.3
    def read_late():
        time.sleep(3)
        print(len([results.get() for _ in range(30)]))
    with zc.Bus("p", name="script") as bus, bus.subscribe("results") as results:
        reader = threading.Thread(target=read_late if {has_reader} else None)
        reader.start()
        try:
            for number in range(30):
                bus.publish("tasks", bytes(1_000_000), wait=True)
        except zc.Overloaded as error:
            print(str(error).partition(":")[0])
        reader.join()
"""


@pytest.mark.parametrize("queue", [None, "q"])
@pytest.mark.parametrize(
    ("publisher", "reader"),
    [
        pytest.param(NEW, NEW, id="both_new"),
        pytest.param(OLD, NEW, id="old_publisher", marks=needs_release),
        pytest.param(NEW, OLD, id="old_reader", marks=needs_release),
    ],
)
def test_a_reader_that_begins_late_loses_nothing(start, queue, publisher, reader):
    reading = start(READER.format(queue=queue), python=reader)
    publishing = start(PUBLISHER, python=publisher)
    assert reading.communicate()[0].strip() == "True False"
    publishing.communicate()
    assert publishing.returncode == 0


@pytest.mark.parametrize(
    ("kind", "python"),
    [*((kind, NEW) for kind in BUSY_READERS), pytest.param("loop", OLD, marks=needs_release)],
    ids=[*BUSY_READERS, "publisher of the last release"],
)
def test_a_long_call_loses_nothing(start, kind, python):
    reading = start(LONG_FIRST_CALL + BUSY_READERS[kind])
    output(start(PUBLISHER, python=python))
    assert output(reading) == "True"


@pytest.mark.parametrize(
    ("has_reader", "expected"), [(False, "The cycle of script, worker is overloaded"), (True, "30")]
)
def test_a_cycle_raises_unless_another_thread_may_still_read(start, has_reader, expected):
    start(WORKER)
    assert output(start(SCATTER.format(has_reader=has_reader))) == expected


def test_ctrl_c_ends_a_wait_and_those_who_must_not_wait_go_on(start):
    source = """
        import logging
        signal.signal(signal.SIGINT, signal.default_int_handler)
        class Forward(logging.Handler):
            def emit(self, record):
                bus.publish("t", "logged")
        async def on_a_loop():
            bus.publish("t", "on a loop")
        def interrupt_the_wait():
            while sys._current_frames()[threading.main_thread().ident].f_code.co_name != "wait_for" or not is_full:
                time.sleep(0.01)
            os.kill(os.getpid(), signal.SIGINT)
        with zc.Bus("p") as bus, bus.subscribe("t") as messages:
            is_full = False
            for _ in range(8):
                bus.publish("t", bytes(2**23))
            bus.subscribers("t")
            is_full = True
            try:
                threading.Thread(target=interrupt_the_wait).start()
                bus.publish("t", "never")
            except KeyboardInterrupt:
                logging.getLogger("mine").addHandler(Forward())
                logging.getLogger("mine").error("hello")
                asyncio.run(on_a_loop())
                bus.publish("t", "at once", wait=False)
            print([messages.get(5).value for _ in range(11)][8:])
    """
    assert output(start(source)) == "['logged', 'on a loop', 'at once']"
