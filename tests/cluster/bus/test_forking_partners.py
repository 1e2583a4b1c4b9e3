"""An application uses its Bus while it is imported, and then uWSGI, gunicorn, Celery or multiprocessing forks."""

import http.client
import os
import signal
import socket
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager, suppress

import pytest

from tests.support.platforms import needs_proc

pytestmark = pytest.mark.cluster

APP = """
import os, time, zmqcluster as zc
bus = zc.Bus("f")
client = zc.client()
{at_import}
time.sleep(0.5)  # uWSGI's fork hangs if the node's thread has the GIL, which it seldom has when it is idle

USES = {{"/publish": lambda: bus.publish("orders", 1), "/run": lambda: client.run(int)}}
USES["/request"] = lambda: bus.request("nobody", timeout_s=30)

def application(environ, start_response):
    start_response("200 OK", [])
    try:
        USES[environ["PATH_INFO"]]()
    except zc.UsageError as error:
        return [str(error).encode()]
    return [b"done"]
"""
PUBLISHES = "bus.publish('log', 'loaded')"
READER = """
    with zc.Bus("f") as bus, bus.subscribe("orders") as orders:
        print("ready")
        print(orders.get().value)
"""
UWSGI = ["-c", "import sys, pyuwsgi; pyuwsgi.run(sys.argv[1:])", "--master", "--enable-threads", "--wsgi-file=app.py"]


@contextmanager
def partner(folder, source, *arguments, **options):
    (folder / "app.py").write_text(source, encoding="utf-8")
    variables = os.environ | {"HOME": str(folder), "ZMQCLUSTER_RUN_DIR": str(folder / "run")}
    with (
        (folder / "log").open("w") as log,
        subprocess.Popen(
            [sys.executable, *arguments], cwd=folder, env=variables, stdout=log, stderr=log, process_group=0, **options
        ) as process,
    ):
        try:
            yield
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


@contextmanager
def web_server(folder, at_import, *arguments):
    """Yield a function that requests a path. The server inherits its socket, whose descriptor replaces ``{fd}``."""

    def get(path):
        connection = http.client.HTTPConnection(*listener.getsockname(), timeout=40)
        connection.request("GET", path)
        with connection.getresponse() as response:
            return response.read().decode()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = [each.format(fd=listener.fileno()) for each in arguments]
        with partner(folder, APP.format(at_import=at_import), *arguments, pass_fds=[listener.fileno()]):
            yield get


def uwsgi(folder, at_import, *options):
    pytest.importorskip("pyuwsgi")
    return web_server(folder, at_import, *UWSGI, "--http-socket=fd://{fd}", *options)


@pytest.mark.parametrize("first", [pytest.param("/publish", marks=pytest.mark.always), "/request", "/run"])
def test_preloaded_worker_of_uwsgi_refuses_each_use(tmp_path, first):
    with uwsgi(tmp_path, "client.run(int)" if first == "/run" else PUBLISHES) as get:
        for path in (first, "/publish", "/request", "/run"):
            assert "--lazy-apps" in get(path)
    assert "a node is starting in uWSGI's master" in (tmp_path / "log").read_text()


@pytest.mark.parametrize(
    ("at_import", "options"),
    [
        (PUBLISHES, ["--lazy-apps"]),
        (PUBLISHES, ["--py-call-uwsgi-fork-hooks"]),
        ("", []),
        ("with zc.Bus('f') as other: other.publish('log', 1)", []),
    ],
    ids=["lazy", "hooks", "unused", "closed"],
)
def test_worker_of_uwsgi_publishes_after_a_safe_fork(start, tmp_path, at_import, options):
    reader = start(READER)
    with uwsgi(tmp_path, at_import, *options) as get:
        assert get("/publish") == "done"
        assert reader.stdout.readline() == "1\n"
    assert ("uWSGI's master" in (tmp_path / "log").read_text()) == at_import.startswith("with")


def test_preloaded_worker_of_gunicorn_publishes(start, tmp_path):
    pytest.importorskip("gunicorn")
    reader = start(READER)
    with web_server(tmp_path, PUBLISHES, "-m", "gunicorn", "--preload", "--bind=fd://{fd}", "app") as get:
        assert get("/publish") == "done"
        assert reader.stdout.readline() == "1\n"


@pytest.mark.always
def test_task_in_the_prefork_pool_of_celery_publishes_and_enqueues(start, tmp_path):
    pytest.importorskip("celery")
    source = """
import os, celery, celery.signals, zmqcluster as zc
bus = zc.Bus("f", store="shop.db")
bus.enqueue("log", "loaded")
app = celery.Celery("app", broker="memory://")
parent = os.getpid()

@app.task
def order():
    bus.enqueue("log", "ordered")
    bus.publish("orders", os.getpid() != parent)

@celery.signals.worker_ready.connect
def on_ready(**_):
    order.delay()
"""
    reader = start(READER)
    with partner(tmp_path, source, "-m", "celery", "-A", "app", "worker", "--pool=prefork", "--concurrency=1"):
        assert reader.stdout.readline() == "True\n", (tmp_path / "log").read_text()


OWN_CONNECTION = """
    import multiprocessing, sqlite3
    os.chdir("{folder}")
    def connect():
        connection = sqlite3.connect("shop.db")
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("CREATE TABLE IF NOT EXISTS customers (name)")
        return connection
    def enqueue():
        {in_child}
        try:
            with zc.Bus("f", store="shop.db") as bus:
                print(bus.enqueue("orders", 1, id="stored"))
        except zc.ConfigError as error:
            print(error)
    own = connect()
    {in_parent}
    child = multiprocessing.get_context("fork").Process(target=enqueue)
    child.start()
    child.join()
"""


@pytest.mark.parametrize("in_parent", ["pass", "zc.Bus('f', store='shop.db').enqueue('orders', 0)"])
def test_child_that_inherits_the_programs_connection_to_the_store_is_refused(start, tmp_path, in_parent):
    printed, _ = start(OWN_CONNECTION.format(folder=tmp_path, in_parent=in_parent, in_child="pass")).communicate()
    assert "Close that connection before the fork" in printed


@pytest.mark.parametrize(
    ("in_parent", "in_child"),
    [
        ("own.close()", "again = connect()"),
        ("pass", "own.close()"),
        pytest.param("pass", "own.close(); again = connect()", marks=needs_proc),
    ],
)
def test_child_without_an_inherited_connection_uses_the_store(start, tmp_path, in_parent, in_child):
    printed, logged = start(
        OWN_CONNECTION.format(folder=tmp_path, in_parent=in_parent, in_child=in_child)
    ).communicate()
    assert printed == "stored\n", logged


@pytest.mark.parametrize(("before_fork", "outcome"), [("own.close()", "stored"), ("pass", "Close that connection")])
@needs_proc
def test_child_that_imports_zmqcluster_after_the_fork(tmp_path, before_fork, outcome):
    source = f"""
import os, sqlite3
own = sqlite3.connect("shop.db")
own.executescript("PRAGMA journal_mode=WAL; CREATE TABLE customers (name)")
{before_fork}
if os.fork():
    os._exit(os.wait()[1] != 0)
unused = sqlite3.connect("shop.db")
import zmqcluster as zc
for store in ("new.db", "shop.db"):
    with zc.Bus("f", store=store) as bus:
        print(store, bus.enqueue("orders", 1, id="stored"), flush=True)
"""
    variables = os.environ | {"HOME": str(tmp_path), "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    ran = subprocess.run([sys.executable, "-c", source], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert outcome in ran.stdout.removeprefix("new.db stored") + ran.stderr
    assert ran.stdout.startswith("new.db stored")


@needs_proc
def test_connections_of_other_threads_do_not_look_inherited(tmp_path):
    """As in a threaded worker of gunicorn, where Django connects to the store's file for each request."""
    source = """
import os, pathlib, sqlite3
if os.fork():
    os._exit(os.wait()[1] != 0)
from zmqcluster.stores.sqlite import inherited
own = sqlite3.connect("shop.db")
own.executescript("PRAGMA journal_mode=WAL; CREATE TABLE customers (name); SELECT * FROM customers")
may_be_mapped = inherited.may_be_mapped
inherited.may_be_mapped = lambda path: (may_be_mapped(path), own.close())[0]  # the request ends during the check
inherited.check_not_inherited(pathlib.Path("shop.db"))
"""
    subprocess.run([sys.executable, "-c", source], cwd=tmp_path, check=True)


def test_descriptor_that_the_store_kept_open_does_not_look_inherited_without_proc(start, tmp_path):
    in_parent = """own.close(); bus = zc.Bus("f", store="shop.db"); bus.enqueue("orders", 0)
    from zmqcluster.stores.sqlite import inherited
    inherited.may_be_mapped, inherited.has_posix_lock = lambda _: True, lambda _: False"""
    in_child = "new = [connect() for _ in range(50)]"  # these reuse the numbers of all closed descriptors
    source = OWN_CONNECTION.format(folder=tmp_path, in_parent=in_parent, in_child=in_child)
    with closing(sqlite3.connect(tmp_path / "shop.db")) as other:  # this keeps the write-ahead log in existence
        other.executescript("PRAGMA journal_mode=WAL; CREATE TABLE customers (name); SELECT * FROM customers")
        printed, logged = start(source).communicate()
    assert printed == "stored\n", logged
