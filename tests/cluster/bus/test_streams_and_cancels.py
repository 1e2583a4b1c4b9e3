"""Streams and cancelled requests between real processes, also beside programs of the last release."""

import signal

import pytest

from tests.support.bus.scripts import output
from tests.support.cookie import give_cookie
from tests.support.node_process import free_port
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

# Each makes ``count`` items and then waits, the plain one for SIGUSR1. They say when they are closed, and where.
GENERATORS = """
released = threading.Event()
signal.signal(signal.SIGUSR1, lambda *_: released.set())

def plain(count):
    try:
        yield from range(count)
        released.wait(30)
        yield count
    finally:
        print("closed", threading.current_thread() is threading.main_thread())

async def awaiting(count):
    try:
        for number in range(count):
            yield number
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0)
        print("closed", threading.current_thread() is threading.main_thread())
"""
SERVERS = {
    "plain": 'with zc.Bus("lab", {0}) as bus: bus.serve("scan", plain, concurrency=4); print("ready"); bus.wait()',
    "node's loop": 'with zc.Bus("lab") as bus: bus.serve("scan", awaiting); print("ready"); bus.wait()',
    "own loop": """
async def main():
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("scan", awaiting)
        print("ready")
        await bus.wait()
with zc.Bus("lab"):
    asyncio.run(main())
""",
}
READER = """
signal.signal(signal.SIGINT, signal.default_int_handler)
with zc.Bus("lab", {0}) as bus, bus.stream("scan", 300, timeout_s=30) as items:
    assert [next(items) for _ in range(300)] == list(range(300))
    print("ready")
    try:
        print(list(items))
    except zc.ClusterError as error:
        print(type(error).__name__)
"""


def stopped(server):
    server.terminate()
    printed, logged = server.communicate()
    assert (server.returncode, logged) == (0, "")
    return printed


@pytest.mark.parametrize(("kind", "end"), [("plain", "SIGKILL"), ("node's loop", "SIGINT"), ("own loop", "SIGKILL")])
def test_the_end_of_the_reader_closes_the_generator(start, kind, end):
    server = start(GENERATORS + SERVERS[kind].format(""))
    reader = start(READER.format(""))
    reader.send_signal(getattr(signal, end))
    reader.wait()
    server.send_signal(signal.SIGUSR1)
    assert server.stdout.readline() == f"closed {kind == 'own loop'}\n"
    stopped(server)


def test_the_death_of_the_server_is_an_error_also_behind_a_relay(start, tmp_path):
    give_cookie(tmp_path)
    hub = f"hub@127.0.0.1:{free_port()}"
    options = f"topologies=[zc.Static([{hub!r}])]"
    start(f'with zc.Bus("lab", name={hub!r}) as bus: print("ready"); bus.wait()', host="hub")
    server = start(GENERATORS + SERVERS["plain"].format(options), host="other")
    reader = start(READER.format(options))
    server.kill()
    assert output(reader) == "NoConnectionError"


def test_a_stop_finishes_the_streams_that_are_open(start):
    server = start(GENERATORS + SERVERS["plain"].format(""))
    reader = start("""
        with zc.Bus("lab") as bus, bus.stream("scan", 300, timeout_s=30) as one, \
                bus.stream("scan", 5, timeout_s=30) as other:
            assert (next(one), next(other)) == (0, 0)
            print("ready")
            while True:
                try:
                    bus.request("scan", timeout_s=0.2)
                except zc.NoMember:
                    break
                except zc.ClusterError:
                    time.sleep(0.05)
            print("it has left its group")
            print(list(one)[-1], list(other)[-1])
    """)
    server.terminate()
    assert reader.stdout.readline() == "it has left its group\n"
    server.send_signal(signal.SIGUSR1)
    assert reader.stdout.readline() == "300 5\n"
    assert output(server).count("closed") == 2


ITEMS = """
import enum, itertools, random

class Mode(enum.Enum):
    FAST = "fast"

def value_of(number):
    sizes = (0, 10, 10, 10, 3_000, 40_000, 130_000, 140_000, 1_100_000)
    size = 0 if number % 5 else random.Random(number).choice(sizes)
    return [number, Mode.FAST if number % 7 else None, bytes(size)]

def plain(count):
    for number in range(count):
        if number % 97 == 0:
            time.sleep(0.002)
        yield value_of(number)

async def awaiting(count):
    for value in plain(count):
        yield value

def read_all(bus):
    for name, count in itertools.product(("plain", "awaiting"), (0, 1, 700)):
        with bus.stream(name, count, timeout_s=30) as items:
            assert [item[::2] for item in items] == [value_of(number)[::2] for number in range(count)]
"""


@pytest.mark.parametrize("place", ["one program", "ipc", "tcp"])
def test_items_of_all_sizes_arrive_in_order_at_several_readers(start, tmp_path, place):
    serving = 'bus.serve("plain", plain, concurrency=3); bus.serve("awaiting", awaiting, concurrency=3)'
    server_options = reader_options = ""
    if place == "tcp":
        give_cookie(tmp_path)
        name = f"server@127.0.0.1:{free_port()}"
        server_options, reader_options = f"name={name!r}", f"topologies=[zc.Static([{name!r}])]"
    if place != "one program":
        source = f'with zc.Bus("lab", {server_options}) as bus: {serving}; print("ready"); bus.wait()'
        start(ITEMS + source, host="other" if place == "tcp" else "run")
    reader = f"""
from concurrent.futures import ThreadPoolExecutor
with zc.Bus("lab", {reader_options}) as bus, ThreadPoolExecutor() as threads:
    {serving if place == "one program" else ""}
    print(len(list(threads.map(read_all, [bus] * 3))))
"""
    assert output(start(ITEMS + reader)) == "3"


def test_signals_during_reads_lose_no_item(start):
    start("""
        def count():
            for number in range(10_000):
                if number % 500 == 0:
                    time.sleep(0.005)
                yield number
        with zc.Bus("lab") as bus: bus.serve("count", count); print("ready"); bus.wait()
    """)
    reader = start("""
        def interrupt(*_):
            global is_armed
            if is_armed:
                is_armed = False
                raise KeyboardInterrupt

        is_armed, numbers, interrupts_count = False, [], 0
        signal.signal(signal.SIGALRM, interrupt)
        with zc.Bus("lab") as bus, bus.stream("count", timeout_s=30) as items:
            signal.setitimer(signal.ITIMER_REAL, 0.0003, 0.0003)
            while True:
                try:
                    is_armed = True
                    numbers.extend(items)
                    is_armed = False
                    break
                except KeyboardInterrupt:
                    interrupts_count += 1
            signal.setitimer(signal.ITIMER_REAL, 0)
        print(numbers == list(range(10_000)), interrupts_count > 0)
    """)
    assert output(reader) == "True True"


def test_a_program_that_stops_waits_for_the_cleanup_of_an_endless_generator(start):
    program = start("""
        def endless():
            try:
                while True:
                    yield
            finally:
                time.sleep(0.1)
                print("parked")

        bus = zc.Bus("lab", shutdown_s=4)
        bus.serve("scan", endless)
        items = zc.Bus("lab").stream("scan", timeout_s=30).__enter__()
        next(items)
        bus.close()
        os._exit(0)
    """)
    assert output(program) == "parked"


def test_a_forked_child_can_neither_read_nor_close_its_parents_stream(start):
    program = start("""
        def scan():
            yield from range(1_000)

        with zc.Bus("lab") as bus:
            bus.serve("scan", scan)
            items = bus.stream("scan", timeout_s=None).__enter__()
            if os.fork() == 0:
                signal.alarm(10)
                try:
                    next(items)
                except zc.UsageError as error:
                    print(error)
                del items
                os._exit(0)
            os.wait()
            assert list(items) == list(range(1_000))
    """)
    assert "fork" in output(program)


def test_a_plain_generator_keeps_one_connection_of_django(start):
    pytest.importorskip("django")
    program = start("""
        import django
        from django.conf import settings
        from django.db import connection, connections, transaction

        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["HOME"] + "/db", "CONN_MAX_AGE": 60}
        settings.configure(DATABASES={"default": database})
        django.setup()
        used = set()

        def execute(sql):
            used.add(connections["default"])
            return connection.cursor().execute(sql).fetchall()

        def scan(outcome):
            with transaction.atomic():
                execute(f"insert into scans values ('{outcome}')")
                try:
                    while True:
                        yield
                except GeneratorExit:
                    if outcome == "rolled back":
                        raise

        with zc.Bus("lab") as bus:
            bus.serve("execute", execute)
            bus.serve("scan", scan)
            bus.request("execute", "create table scans (outcome)", timeout_s=30)
            for outcome in ("rolled back", "committed"):
                with bus.stream("scan", outcome, timeout_s=30) as items:
                    next(items)
            print(*bus.request("execute", "select * from scans", timeout_s=30)[0], len(used))
    """)
    assert output(program) == "committed 1"


CANCELLABLE = """
async def work(label):
    print(label, "begins")
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.05)
        print(label, "ends", threading.current_thread() is threading.main_thread())

async def main():
    async with zc.AsyncBus("lab") as bus:
        await bus.serve("work", work, cancellable=True)
        print("ready")
        await bus.wait()
with zc.Bus("lab"):
    asyncio.run(main())
"""
CALLER = """
signal.signal(signal.SIGINT, signal.default_int_handler)
with zc.Bus("lab") as bus:
    try:
        bus.request("work", {0!r}, timeout_s={1})
    except (KeyboardInterrupt, zc.CallTimeout):
        bus.wait()
"""


def test_a_function_on_the_programs_loop_is_cancelled_when_its_caller_has_gone(start):
    server = start(CANCELLABLE)
    for label, timeout_s in [("SIGINT", None), ("SIGKILL", None), ("timeout", 3)]:
        caller = start(CALLER.format(label, timeout_s))
        assert server.stdout.readline() == f"{label} begins\n"
        if timeout_s is None:
            caller.send_signal(getattr(signal, label))
        assert server.stdout.readline() == f"{label} ends True\n"
    stopped(server)


both_directions = pytest.mark.parametrize(
    ("serving", "calling"), [(OLD, NEW), (NEW, OLD)], ids=["old server", "old caller"]
)


@needs_release
@both_directions
def test_a_stream_goes_to_an_instance_of_its_own_release(start, serving, calling):
    source = """
        def scan():
            print("ran")
            yield {!r}
        with zc.Bus("lab") as bus: bus.serve("scan", scan); print("ready"); bus.wait()
    """
    other = start(source.format("other"), python=serving)
    reading = """
        with zc.Bus("lab") as bus:
            while len(bus.request_all("scan", timeout_s=30)) < {}:
                time.sleep(0.01)
            for _ in range(6):
                try:
                    with bus.stream("scan", timeout_s=30) as items:
                        print(*items)
                except (zc.Overloaded, zc.UsageError) as error:
                    print(error)
    """
    [error] = set(output(start(reading.format(1), python=calling)).splitlines())
    assert "zmqcluster 0.10" in error and "did not run" in error
    start(source.format("own"), python=calling)
    assert output(start(reading.format(2), python=calling)).split() == ["own"] * 6
    assert stopped(other) == ""


@needs_release
@both_directions
@pytest.mark.parametrize("end", ["SIGINT", "SIGKILL"])
def test_a_request_is_cancelled_beside_the_last_release(start, serving, calling, end):
    """After SIGINT the caller keeps its session, so only its withdrawal tells the server."""
    server = start(CANCELLABLE, python=serving)
    caller = start(CALLER.format(end, None), python=calling)
    assert server.stdout.readline() == f"{end} begins\n"
    caller.send_signal(getattr(signal, end))
    assert server.stdout.readline() == f"{end} ends True\n"
    stopped(server)
