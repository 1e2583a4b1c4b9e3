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
def test_a_stream_is_read_and_closed_beside_the_last_release(start, serving, calling):
    server = start(GENERATORS + SERVERS["node's loop"], python=serving)
    reading = """
        with zc.Bus("lab") as bus:
            try:
                bus.request("scan", 1, timeout_s=30)
            except zc.UsageError as error:
                print(error)
            with bus.stream("scan", 300, timeout_s=30) as items:
                assert [next(items) for _ in range(300)] == list(range(300))
    """
    assert "write `with bus.stream('scan'" in output(start(reading, python=calling))
    assert server.stdout.readline() == "closed False\n"
    assert stopped(server) == ""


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
