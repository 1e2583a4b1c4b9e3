"""An ``enqueue`` that fails names the cause, and says rightly whether its message may be stored."""

import signal
import threading
from contextlib import closing

import pytest

import zmqcluster as zc
from tests.support.bus.queue_scripts import await_value, next_line
from tests.support.bus.scripts import output
from tests.support.postgres_server import WITHIN_S, Server, sql

pytestmark = pytest.mark.cluster

PUT = """
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    def await_test():
        signal.sigwait([signal.SIGUSR1])
    def put(name, value=1, **options):
        try:
            print(bus.enqueue("work", value, id=name, **options))
        except zc.ClusterError as error:
            print(type(error).__name__, *str(error).split())
    bus = zc.Bus("f")
"""
THROUGH_AN_OUTAGE = """
    bus.consume("work", lambda message: None, queue="q", retries=0)
    put("before")
    await_test()
    put("first", timeout_s=2)  # it may be under way when the outage is noticed
    put("during", timeout_s=2)
    put("after")
    bus.wait()
"""


def test_missing_folder(queues, tmp_path):
    queues.store = str(tmp_path / "missing" / "queues.db")
    error = output(queues.start(PUT, "put('first')"))
    assert error.startswith("ConfigError")
    assert "there is no folder" in error
    assert "was not stored" in error


def test_read_only_file(queues):
    source = """
        with bus:
            put("before")
        os.chmod(STORE, 0o400)
        if os.geteuid() == 0:  # root may write to any file
            os.access = lambda path, mode, **_: os.stat(path).st_mode >> 6 & mode == mode
        with bus:
            put("refused")
    """
    error = output(queues.start(PUT, source))
    assert f"cannot write to {queues.store}" in error
    assert "was not stored" in error
    assert queues.ids() == ["before"]


@pytest.mark.parametrize("database", ["postgres"])
def test_read_only_database(queues):
    output(queues.start(PUT, "put('before')"))
    [(name,)] = sql(queues.store, "SELECT current_database()")
    sql(queues.store, f"ALTER DATABASE {name} SET default_transaction_read_only = on")
    error = output(queues.start(PUT, "put('refused', timeout_s=5)"))
    assert "read-only" in error
    assert "was not stored" in error
    assert queues.ids() == ["before"]


def test_file_that_cannot_grow(queues):
    """To SQLite that is an I/O error, which leaves the outcome of a commit open."""
    source = """
        import resource
        put("before")
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (500_000, limits[1]))
        put("large", bytes(900_000), timeout_s=2)
        put("small")
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        put("large", bytes(900_000))
    """
    error = output(queues.start(PUT, source))
    assert f"EnqueueError The message 'large' may have been stored: {queues.store}: disk I/O error" in error
    assert queues.ids() == ["before", "small", "large"]


def test_stopped_process_that_holds_the_lock(queues):
    program = queues.start(PUT, THROUGH_AN_OUTAGE)
    assert next_line(program) == "before"
    holder = queues.start("""
        import fcntl
        fcntl.flock(lock := open(STORE + "-lock"), fcntl.LOCK_EX)
        print("ready")
        signal.raise_signal(signal.SIGSTOP)
    """)
    program.send_signal(signal.SIGUSR1)
    assert next_line(program).startswith("EnqueueError")
    error = next_line(program)
    holder.kill()
    assert next_line(program) == "after"
    await_value(queues.tasks, [])
    assert "'during' was not stored" in error
    assert "the lock of" in error
    assert queues.ids() == ["before", "after"]


def test_postgres_that_is_down(queues):
    with closing(Server()) as server:
        server.start("-c fsync=off")
        queues.store = server.url
        program = queues.start(PUT, THROUGH_AN_OUTAGE)
        assert next_line(program) == "before"
        server.crash()
        program.send_signal(signal.SIGUSR1)
        assert next_line(program).startswith("EnqueueError")
        error = next_line(program)
        server.start("-c fsync=off")
        assert next_line(program) == "after"
        assert queues.ids() == ["before", "after"]
    assert "'during' was not stored" in error
    assert str(server.folder) in error


def test_crash_of_postgres_does_not_rewind_an_ordered_queue(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    handled = []
    has_begun_last, has_restarted = threading.Event(), threading.Event()

    def work(message):
        handled.append(message.value)
        if message.value == 9:
            has_begun_last.set()
            has_restarted.wait(WITHIN_S)

    with closing(Server()) as server:
        server.start("-c fsync=off -c wal_writer_delay=10s")  # so that unsynced commits stay in its memory
        with zc.Bus("docs", store=server.url) as bus:
            bus.consume("t", print, queue="q", ordered=True).stop()
            bus.enqueue_many("t", range(10))
            bus.consume("t", work, queue="q", ordered=True)
            assert has_begun_last.wait(WITHIN_S)
            server.crash()
            server.start("-c fsync=off")
            has_restarted.set()
            bus.stored_queue("q").join(WITHIN_S)
    assert handled == list(range(10))
