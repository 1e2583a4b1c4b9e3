"""Handlers and services that a web server's parent process has started."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

APP = """
import logging, flask, zmqcluster as zc
logging.basicConfig(format="%(process)d %(message)s")
bus = zc.Bus("f")
bus.on("orders", print)
bus.serve("length", len)
app = flask.Flask(__name__)
if __name__ == "__main__":
    app.run(port=0, use_reloader=True)
"""


@contextmanager
def web_server(folder, *arguments):
    (folder / "app.py").write_text(APP, encoding="utf-8")
    variables = os.environ | {"HOME": str(folder), "ZMQCLUSTER_RUN_DIR": str(folder / "run")}
    with subprocess.Popen(
        [sys.executable, *arguments], cwd=folder, env=variables, stderr=subprocess.PIPE, text=True, process_group=0
    ) as server:
        try:
            yield server
        finally:
            os.killpg(server.pid, signal.SIGKILL)


def test_parent_of_the_reloader_warns(tmp_path):
    with web_server(tmp_path, "app.py") as parent:
        warning = next(line for line in parent.stderr if "keeps their old code" in line)
    assert int(warning.split()[0]) == parent.pid


def test_preloaded_worker_is_told_what_it_lacks(tmp_path):
    with web_server(tmp_path, "-m", "gunicorn", "--preload", "--bind=127.0.0.1:0", "app:app") as master:
        warning = next(line for line in master.stderr if "post_worker_init" in line)
    assert int(warning.split()[0]) != master.pid
    assert "the handler of 'orders', the service 'length'" in warning


def test_children_of_a_pool_are_not_told(start):
    source = """
        import multiprocessing, warnings
        warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
        zc.Bus("f").on("orders", print)
        with multiprocessing.get_context("fork").Pool(2) as pool:
            print(pool.map(abs, [-1, -2]))
    """
    assert start(source).communicate() == ("[1, 2]\n", "")
