"""An application uses its Bus while it is imported, and then uWSGI, gunicorn, Celery or multiprocessing forks."""

import http.client
import os
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress

import pytest

from tests.support.platforms import needs_proc

pytestmark = pytest.mark.cluster

APP = """
import multiprocessing, os, pathlib, sys, time

note_worker = pathlib.Path("worker runs Python").touch
os.register_at_fork(after_in_child=note_worker)  # it precedes the hook of zmqcluster
if uwsgi := sys.modules.get("uwsgi"):
    uwsgi.post_fork_hook = note_worker
    if uwsgi.worker_id():
        note_worker()

import zmqcluster as zc
bus = zc.Bus("f")
client = zc.client()
{at_import}

USES = {{"/publish": lambda: bus.publish("orders", 1), "/run": lambda: client.run(int)}}
USES["/request"] = lambda: bus.request("nobody", timeout_s=30)
USES["/enqueue"] = lambda: bus.enqueue("orders", 1)

def publish_in_child():
    child = multiprocessing.get_context("fork").Process(target=USES["/publish"])
    child.start()
    child.join()
    assert child.exitcode == 0

USES["/child"] = publish_in_child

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


@contextmanager
def uwsgi(folder, at_import, *options):
    """Yield ``get`` once a worker has run Python code. A hang in any hook of ours still fails the test.

    A worker that uWSGI forks while another thread has the GIL waits forever in ``uwsgi_python_master_fixup``, also in
    a program without zmqcluster: https://github.com/unbit/uwsgi/issues/2387. The master replaces one that is killed.
    """
    pytest.importorskip("pyuwsgi")
    with web_server(folder, at_import, *UWSGI, "--http-socket=fd://{fd}", *options) as get:
        first_seen_s = {}
        until_s = time.monotonic() + 90
        while not (folder / "worker runs Python").exists():
            log = (folder / "log").read_text()
            assert time.monotonic() < until_s, log
            for pid in re.findall(r"spawned uWSGI worker 1 \((?:new )?pid: (\d+)", log)[-1:]:
                if time.monotonic() > first_seen_s.setdefault(pid, time.monotonic()) + len(first_seen_s):
                    os.kill(int(pid), signal.SIGKILL)
                    first_seen_s[pid] = until_s
                    (folder / "worker runs Python").unlink(missing_ok=True)
            time.sleep(0.02)
        yield get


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
    is_warned = at_import.startswith("with")
    assert ("uWSGI's master" in (tmp_path / "log").read_text()) == is_warned


CONSUMES = "bus = zc.Bus('f', store='f.db'); bus.consume('orders', repr, queue='q')"


def stored_orders(folder):
    with closing(sqlite3.connect(folder / "f.db")) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return database.execute("SELECT count(*) FROM zmqcluster_messages WHERE topic = 'orders'").fetchone()[0]


def test_worker_of_uwsgi_needs_a_hook_before_the_fork_beside_a_consumer(tmp_path):
    with uwsgi(tmp_path, CONSUMES, "--py-call-uwsgi-fork-hooks") as get:
        assert get("/enqueue") == "done"
    assert stored_orders(tmp_path) == 1
    assert "a node is starting in uWSGI's master" not in (tmp_path / "log").read_text()


def test_child_of_a_refused_worker_of_uwsgi_publishes(start, tmp_path):
    reader = start(READER)
    with uwsgi(tmp_path, PUBLISHES) as get:
        assert get("/child") == "done"
        assert reader.stdout.readline() == "1\n"
        assert "--lazy-apps" in get("/publish")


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
import os, sqlite3, subprocess, sys

def connect():
    connection = sqlite3.connect("shop.db")
    connection.executescript("PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS customers (name)")
    connection.execute("SELECT * FROM customers").fetchall()
    return connection

def enqueue(name):
    import zmqcluster as zc
    try:
        with zc.Bus("f", store="shop.db") as bus:
            print(bus.enqueue("orders", 1, id=name), flush=True)
    except zc.ConfigError as error:
        print("refused" if "Close that connection before the fork" in str(error) else error, flush=True)

def close_in_parent():
    os.write(to_parent, b".")
    os.read(from_parent, 1)

def open_in_other_program(then="os._exit(0)"):
    code = "import os, sqlite3; c = sqlite3.connect('shop.db'); c.execute('CREATE TABLE other (x)'); " + then
    subprocess.run([sys.executable, "-c", code], check=True)

(from_child, to_parent), (from_parent, to_child) = os.pipe(), os.pipe()
own = connect()
{in_parent}
if os.fork():
    os.close(to_parent)
    os.read(from_child, 1)
    own.close()
    os.write(to_child, b".")
    sys.exit(os.wait()[1] != 0)
{in_child}
os._exit(0)
"""
IMPORTS = "import zmqcluster"


@pytest.mark.parametrize(
    ("in_parent", "in_child", "outcomes"),
    [
        pytest.param("enqueue('a')", "enqueue('b')", "a b", id="parent stays connected"),
        pytest.param(IMPORTS, "close_in_parent(); enqueue('a')", "refused", id="log deleted"),
        pytest.param(IMPORTS, "close_in_parent(); open_in_other_program(); enqueue('a')", "refused", id="log replaced"),
        pytest.param(
            IMPORTS,
            "close_in_parent(); open_in_other_program(then='c.close()'); enqueue('a')",
            "refused",
            id="file has grown, and looks corrupted",
        ),
        pytest.param(
            IMPORTS,
            "enqueue('a'); close_in_parent(); open_in_other_program(); enqueue('b')",
            "a refused",
            id="log replaced between two uses",
        ),
        pytest.param(
            "import zmqcluster as zc",
            "bus = zc.Bus('f', store='shop.db'); bus.enqueue('orders', 0); close_in_parent(); enqueue('a')",
            "a",
            id="child keeps the log",
        ),
        pytest.param(IMPORTS, "close_in_parent(); own.close(); own = connect(); enqueue('a')", "a", id="reconnected"),
        pytest.param(
            "",
            "close_in_parent(); open_in_other_program(); enqueue('a')",
            "refused",
            marks=needs_proc,
            id="imported after the fork",
        ),
    ],
)
def test_child_with_the_programs_connection_is_refused_only_if_the_log_is_gone(tmp_path, in_parent, in_child, outcomes):
    source = OWN_CONNECTION.format(in_parent=in_parent, in_child=in_child)
    variables = os.environ | {"HOME": str(tmp_path), "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    ran = subprocess.run([sys.executable, "-c", source], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert ran.stdout.split() == outcomes.split(), ran.stderr
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        for name in set(outcomes.split()) - {"refused"}:
            assert database.execute("SELECT id FROM zmqcluster_messages WHERE id = ?", [name]).fetchall() == [(name,)]


def test_child_without_an_inherited_connection_calls_a_truncated_backup_corrupted(tmp_path):
    """A backup has no write-ahead log, and so no index."""
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.execute("CREATE TABLE customers AS SELECT zeroblob(100000)")
    os.truncate(tmp_path / "shop.db", 8192)
    source = "import os, zmqcluster as zc; os.wait() if os.fork() else zc.Bus('f', store='shop.db').enqueue('a', 1)"
    variables = os.environ | {"HOME": str(tmp_path), "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    ran = subprocess.run([sys.executable, "-c", source], cwd=tmp_path, env=variables, capture_output=True, text=True)
    assert "shop.db is corrupted" in ran.stderr


def test_preloaded_worker_of_gunicorn_uses_the_file_that_django_has_queried(tmp_path):
    pytest.importorskip("gunicorn")
    pytest.importorskip("django")
    at_import = """
import django.conf, django.db
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}})
django.db.connection.cursor().execute("PRAGMA journal_mode=WAL").execute("CREATE TABLE customers (name)")
bus = zc.Bus("f", store="shop.db")
"""
    with web_server(tmp_path, at_import, "-m", "gunicorn", "--preload", "--bind=fd://{fd}", "app") as get:
        assert get("/enqueue") == "done"
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert database.execute("SELECT count(*) FROM zmqcluster_messages").fetchall() == [(1,)]
