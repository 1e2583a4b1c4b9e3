"""``publish(wait=True)`` and ``request_all`` in real programs: threads, signals, exits, and the last release."""

import signal

import pytest

from tests.support.bus.scripts import output
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

CONSUMER = """
    with zc.Bus("p", name="sink") as bus, bus.subscribe("t", {options}) as messages:
        print("ready")
        last = dict.fromkeys(range(4), -1)
        for _ in range({count}):
            thread, number, _ = messages.get(20).value
            assert number == last[thread] + 1, (thread, number, last)
            last[thread] = number
        print(sum(last.values()) + 4)
"""


@pytest.mark.parametrize(("options", "size_bytes", "count"), [("backlog_max=7", 10, 500), ("queue='q'", 200_000, 150)])
def test_threads_and_tasks_lose_nothing_although_the_script_ends_at_once(start, options, size_bytes, count):
    producer = start(f"""
        bus = zc.Bus("p")
        def in_thread(name):
            for number in range({count}):
                bus.publish("t", (name, number, bytes({size_bytes})), wait=True)
        async def in_task(other, name):
            for number in range({count}):
                await other.publish("t", (name, number, bytes({size_bytes})), wait=True)
        async def main():
            async with zc.AsyncBus("p") as other:
                threads = [asyncio.to_thread(in_thread, name) for name in (0, 1)]
                await asyncio.gather(*threads, in_task(other, 2), in_task(other, 3))
        print("ready")
        asyncio.run(main())
    """)
    assert output(start(CONSUMER.format(options=options, count=4 * count))) == str(4 * count)
    output(producer)


def test_the_only_worker_restarts_while_a_thread_publishes_at_full_speed(start):
    producer = start("""
        with zc.Bus("p") as bus:
            stop = threading.Event()
            bus.on("stop", lambda message: stop.set())
            count = 0
            while not stop.is_set():
                try:
                    bus.publish("t", count, wait=True, timeout_s=0.3)
                    count += 1
                except TimeoutError:
                    pass
            print(count)
    """)
    workers = start("""
        got = []
        for queue in (None, None, None, None, "q", "q"):
            with zc.Bus("p") as bus:
                wanted = len(got) + 2_000
                bus.on("t", lambda message: got.append(message.value), queue=queue)
                while len(got) < wanted:
                    time.sleep(0.01)
        with zc.Bus("p") as bus:
            bus.publish("stop", None, wait=True)
        assert got == list(range(len(got)))
        print(len(got))
    """)
    assert output(workers) == output(producer)


def test_the_block_of_a_publisher_outlasts_its_deadline_while_a_worker_is_busy(start):
    start("""
        with zc.Bus("p") as bus:
            bus.on("t", lambda task: (time.sleep(1.5), bus.publish("done", task.value)), queue="q")
            print("ready")
            bus.wait()
    """)
    source = """
        with zc.Bus("p") as other, other.subscribe("done") as done:
            with zc.Bus("p", shutdown_s=1) as bus:
                for number in range(2):
                    bus.publish("t", number, wait=True, queue="q")
            print(done.get(0).value, done.get(20).value)
    """
    assert output(start(source)) == "0 1"


def test_ctrl_c_ends_a_wait_and_withdraws_the_message(start):
    source = """
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with zc.Bus("p") as bus, bus.subscribe("t", backlog_max=1) as messages:
            bus.publish("t", 1, wait=True)
            try:
                threading.Timer(0.3, os.kill, (os.getpid(), signal.SIGINT)).start()
                bus.publish("t", "never", wait=True)
            except KeyboardInterrupt:
                first = messages.get(5).value
                bus.publish("t", 2, wait=True)
                print(first, messages.get(5).value)
    """
    assert output(start(source)) == "1 2"


def test_callers_that_must_not_block_get_a_usage_error(start):
    source = """
        import logging, queue
        errors = queue.Queue()
        def publish(topic, count=1):
            try:
                for _ in range(count):
                    bus.publish(topic, None, wait=True)
            except zc.UsageError as error:
                errors.put(str(error))
        class Forward(logging.Handler):
            def emit(self, record):
                publish("log")
        async def on_the_loop(message):
            publish("own")
        with zc.Bus("p") as bus:
            logging.getLogger("mine").addHandler(Forward())
            logging.getLogger("mine").error("hello")
            print(errors.get(timeout=5))
            bus.on("own", lambda message: message.value and publish("own", 3), backlog_max=2)
            bus.publish("own", "go", wait=True)
            print(errors.get(timeout=5))
            bus.on("loop", on_the_loop)
            bus.publish("loop", None)
            print(errors.get(timeout=5))
    """
    logged, own, on_loop = output(start(source)).splitlines()
    assert "a handler of logging must not block" in logged
    assert "its own subscription to 'own' is full" in own
    assert "would stop the event loop" in on_loop


def test_a_frozen_subscriber_makes_the_publisher_wait(start):
    consumer = start(CONSUMER.format(options="", count=100))
    producer = start(f"""
        with zc.Bus("p") as bus:
            bus.publish("t", (0, 0, b""), wait=True)
            os.kill({consumer.pid}, signal.SIGSTOP)
            for number in range(1, 100):
                try:
                    bus.publish("t", (0, number, bytes(2**20)), wait=True, timeout_s=0.3 if number < 10 else None)
                except TimeoutError as error:
                    if number == 9:
                        print(error)
                    os.kill({consumer.pid}, signal.SIGCONT)
                    bus.publish("t", (0, number, b""), wait=True)
    """)
    try:
        assert "for room in the subscription of sink; nobody got it" in output(producer)
    finally:
        consumer.send_signal(signal.SIGCONT)
    assert output(consumer) == "100"


@needs_release
@pytest.mark.parametrize("options", ["", "queue='q'"])
def test_a_subscriber_of_the_last_release_gets_every_message(start, options):
    producer = start("""
        with zc.Bus("p") as bus:
            print("ready")
            for number in range(200):
                bus.publish("t", (0, number, bytes(100_000)), wait=True)
    """)
    assert output(start(CONSUMER.format(options=options, count=200), python=OLD)) == "200"
    producer.communicate()
    assert producer.returncode == 0


@pytest.mark.parametrize("python", [NEW, pytest.param(OLD, marks=needs_release)], ids=["this", "last_release"])
def test_a_short_script_asks_every_instance(start, python):
    source = 'bus = zc.Bus("p", name="{}"); bus.serve("status", lambda number: {}); print("ready"); bus.wait()'
    for name, result in (("oven", "number + 1"), ("mixer", "number / 0"), ("press", "time.sleep(30)")):
        start(source.format(name, result), python=python)
    asking = """
        for reply in zc.Bus("p").request_all("status", 1, timeout_s=2):
            print(reply.program, reply.value, type(reply.error).__name__)
    """
    lines = output(start(asking)).splitlines()
    assert lines == ["mixer None RemoteError", "oven 2 NoneType", "press None CallTimeout"]
