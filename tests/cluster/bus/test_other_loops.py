"""The manual's recipes for Tk, Qt, gevent and Jupyter, each with its real partner. A test without its partner skips."""

import os
import re
import shutil
import subprocess
import sys
from importlib.util import find_spec

import pytest

from tests.support.bus.scripts import output
from tests.support.readme import manual

pytestmark = pytest.mark.cluster

OVEN = """
    with zc.Bus("factory") as bus:
        while True:
            bus.publish("oven.temperature", 180)
            time.sleep(0.01)
"""
# Each is inserted before the main loop, and closes the window while readings keep arriving.
CLOSE_TK = """
    def close_when_shown():
        if label["text"] == "180 degrees":
            print(label["text"])
            root.destroy()
        else:
            root.after(20, close_when_shown)
    close_when_shown()
"""
CLOSE_QT = """
    from PySide6.QtCore import QTimer
    def close_when_shown():
        if label.text() == "180 degrees":
            timer.stop()
            print(label.text())
            label.close()
    timer = QTimer(interval=20, timeout=close_when_shown)
    timer.start()
"""
PATCH = "from gevent import monkey; monkey.patch_all(thread=False, queue=False)"


def needs(module):
    return pytest.mark.skipif(find_spec(module) is None, reason=f"needs {module}")


def recipe(link):
    return re.findall(r"```python.*\n((?s:.*?))```", manual(link))[0]


@pytest.fixture
def display(monkeypatch):
    if shutil.which("Xvfb") is None:
        pytest.skip("needs Xvfb")
    command = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as server:
        monkeypatch.setenv("DISPLAY", f":{server.stdout.readline().strip()}")
        yield
        server.terminate()


@needs("_tkinter")
def test_window_of_tk_shows_a_reading_and_closes_at_once(display, start):
    start(OVEN)
    source = recipe("integrations/other-loops.md#tk").replace("    root.mainloop()", f"{CLOSE_TK}    root.mainloop()")
    printed, logged = start(source).communicate()
    assert printed == "180 degrees\n" and "waiting for" not in logged, logged


@needs("_tkinter")
def test_close_names_the_line_at_which_a_handler_waits_for_tk(display, start):
    source = """
        import tkinter as tk
        root = tk.Tk()
        text = tk.StringVar()
        def show(message):
            text.set(message.value)
        def close_during_handler():
            bus.publish("t", 1)
            while all(each.f_code is not tk.Variable.set.__code__ for each in sys._current_frames().values()):
                time.sleep(0.01)
            time.sleep(0.2)  # a busy main loop
            root.quit()
        with zc.Bus("f", shutdown_s=5) as bus:
            bus.on("t", show)
            root.after(0, close_during_handler)
            root.mainloop()
    """
    assert re.search(r"waiting for the handler of 't' \(at \S+:\d+ in show\)", start(source).stderr.readline())


@needs("PySide6")
def test_window_of_qt_shows_a_reading_and_closes_at_once(start):
    start(OVEN)
    source = recipe("integrations/other-loops.md#qt").replace("    application.exec", f"{CLOSE_QT}    application.exec")
    printed, logged = start(f"os.environ.setdefault('QT_QPA_PLATFORM', 'offscreen')\n{source}").communicate()
    assert printed == "180 degrees\n" and "waiting for" not in logged, logged


@needs("gevent")
def test_greenlets_run_while_the_pool_waits_and_a_timeout_loses_nothing(tmp_path):
    """The reading is published only after several waits have timed out."""
    publish = """
    for _ in range(3):
        with gevent.Timeout(0.2, False):
            inbox.get()
    bus.publish("oven.temperature", 180)
    with gevent.Timeout"""
    source = recipe("integrations/other-loops.md#gevent").replace("\n    with gevent.Timeout", publish)
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": str(tmp_path / "run")}
    ran = subprocess.run([sys.executable, "-c", source], env=environment, capture_output=True, text=True, timeout=40)
    assert ran.stdout == "180 degrees\n" and "Traceback" not in ran.stderr, ran.stderr


@needs("gevent")
def test_wait_in_the_main_thread_of_gevent_warns_once(start):
    source = f"""
        {PATCH}
        with zc.Bus("f") as bus, bus.subscribe("t") as messages:
            for _ in range(2):
                try:
                    messages.get(timeout_s=0.6)
                except TimeoutError:
                    pass
    """
    assert start(source).communicate()[1].count("stops all greenlets") == 1


@needs("ipykernel")
def test_notebook_runs_a_server_beside_an_open_bus(start):
    cells = [
        "import zmqcluster as zc; bus = zc.Bus('factory'); bus.publish('t', 1)",
        "class Counter(zc.GenServer):\n    @zc.call\n    def add(self, number):\n        print('added', number)",
        "await Counter.start()",
        recipe("bus/guide.md#notebooks"),
        "node.stop(); bus.close(); await zc.Node('notebook@127.0.0.1', topologies=[zc.Local()]).start()",
        "await (await Counter.start()).add(2); await zc.AsyncBus('factory').publish('t', 2)",
    ]
    source = f"""
        from jupyter_client.manager import start_new_kernel
        manager, client = start_new_kernel()
        try:
            for cell in {cells!r}:
                reply = client.execute_interactive(cell, output_hook=lambda _: None)["content"]
                print(reply.get("evalue", "ok"))
        finally:
            client.stop_channels()
            manager.shutdown_kernel(now=True)
    """
    outcomes = output(start(source)).splitlines()
    error = outcomes.pop(2)
    assert "an open Bus has started the node" in error and "zc.Background()" in error
    assert outcomes == ["ok"] * 5
