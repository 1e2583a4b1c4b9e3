"""A blocking Bus imports each feature at its first use, and its inspector at the first question.

Each test needs a new interpreter.
"""

import os
import subprocess
import sys
import tempfile

import pytest

from tests.support.releases import NEW, OLD, needs_release

PRELUDE = """
import asyncio, os, signal, subprocess, sys, threading
import zmqcluster as zc

on_loop = []
steps = {}  # by module: a function that is called once, when the import of the module begins

def on_event(event, arguments):
    if event == "import":
        if asyncio._get_running_loop() is not None and arguments[0].startswith("zmqcluster."):
            on_loop.append(arguments[0])
        steps.pop(arguments[0], lambda: None)()

def run(*arguments):
    return subprocess.check_output([sys.argv[1], *arguments], text=True, timeout=50)

def ask(*questions):
    return run("-c", ASKER, *questions).split()

ASKER = '''
import asyncio, sys, zmqcluster as zc
async def main():
    while not zc.node().nodes():
        await asyncio.sleep(0.01)
    inspector = zc.inspect.at(zc.node().nodes()[0])
    answers = await asyncio.gather(*(getattr(inspector, name)() for name in sys.argv[1:]), return_exceptions=True)
    print(*(type(each).__name__ for each in answers))
zc.run(main, name="asker@127.0.0.1", topologies=[zc.Local()])
'''
REQUESTS = "zmqcluster.bus.services.caller"
INSPECTOR = "zmqcluster.tools.monitoring.supervision_tree"

bus = zc.Bus("first")
bus.publish("news", 1)
sys.addaudithook(on_event)
"""
PEERS = """
PEER = '''
import asyncio, zmqcluster as zc
async def main():
    groups = await zc.Groups("workers").start_link()
    groups.join("all", zc.spawn(asyncio.Event().wait))
    registry = await zc.ClusterRegistry("names").start_link()
    async with zc.AsyncBus("first") as bus:
        await bus.serve("double", lambda number: 2 * number)
        await bus.watch_programs(lambda name, is_running: None)
        async with bus.subscribe("news", past_s=60) as news, bus.subscribe("tasks", queue="workers"):
            assert (await news.get(timeout_s=40)).value == 1
            await bus.subscribers("news")
            await bus.request_all("double", 2)
zc.run(main, name="peer@127.0.0.1", topologies=[zc.Local()])
'''
run("-c", PEER)
assert REQUESTS not in sys.modules and INSPECTOR not in sys.modules
assert "news" in run("-m", "zmqcluster", "topics", "first", "--interval", "0.1")
assert INSPECTOR in sys.modules
assert on_loop == [], on_loop
"""
FIRST_USES = {
    "request": "try: bus.request('nobody', timeout_s=0.01)\nexcept zc.NoMember: pass",
    "request_all": "assert bus.request_all('nobody', min_count=0) == []",
    "serve": "bus.serve('one', lambda: 1); assert bus.request('one', timeout_s=50) == 1",
    "stream": "bus.serve('one', lambda: (yield 1))\nwith bus.stream('one', timeout_s=50) as items: list(items)",
    "on": "done = threading.Event(); bus.on('news', lambda _: done.set()); bus.publish('news', 1); done.wait()",
    "subscribe": "with bus.subscribe('news', int, queue='q') as news: bus.publish('news', 1); news.get(50)",
    "subscribers": "assert bus.subscribers('news') == []",
    "watch_programs": "bus.watch_programs(lambda name, is_running: None)",
}
SIGNALS = """
results, handled = [], threading.Event()

def handle(*_):
    handled.set()
    results.append(bus.request_all("nobody", min_count=0))
    raise KeyboardInterrupt

def interrupt():
    while not handled.is_set():
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        handled.wait(5)

signal.signal(signal.SIGUSR1, handle)
steps[REQUESTS] = interrupt
try:
    bus.request_all("nobody", min_count=0)
except KeyboardInterrupt:
    results.append(bus.request_all("nobody", min_count=0))
assert results == [[], []], results
"""
IN_IMPORT = """
class Finder:
    def find_spec(self, name, *_):
        if name == "colorsys":
            signal.raise_signal(signal.SIGUSR1)

def handle(*_):
    try:
        print(bus.request_all("nobody", min_count=0))
    except zc.UsageError as error:
        print(error)

signal.alarm(30)
signal.signal(signal.SIGUSR1, handle)
{}
print(bus.request_all("nobody", min_count=0))
"""
IN_MODULE = """
with open("tasks.py", "w") as file:
    file.write("from __main__ import bus; bus.request_all('nobody', min_count=0)")
steps[REQUESTS] = lambda: print(threading.current_thread() is threading.main_thread())
import tasks
"""
FINALIZER = """
import gc

class Lease:
    def __del__(self):
        print(bus.subscribers("news"))

def collect():
    lease = Lease()
    lease.cycle = lease
    del lease
    gc.collect()

signal.alarm(30)
steps[REQUESTS] = collect
bus.request_all("nobody", min_count=0)
"""
FORK = """
importing, forking = threading.Event(), threading.Event()
os.register_at_fork(before=forking.set)
steps[REQUESTS] = lambda: (importing.set(), forking.wait())
threading.Thread(target=bus.request_all, args=["nobody"], kwargs={"min_count": 0}).start()
importing.wait()
with zc.Bus("other", name="other") as other:  # the start of a node needs ``fork_lock``
    other.publish("news", 1)
if os.fork() == 0:
    signal.alarm(50)
    os._exit(len(bus.request_all("nobody", min_count=0)))
assert os.wait()[1] == 0
"""
AT_EXIT = """
import atexit

@atexit.register
def last():
    bus.serve("one", lambda: "answered")
    with bus.subscribe("news"):
        print(bus.request("one", timeout_s=50))
"""
REPLACED = """
from zmqcluster.support import constants

constants.__file__ = "constants.py"
with open(constants.__file__, "w") as file:
    file.write('VERSION = "99.0"')
try:
    bus.request("one")
except zc.UsageError as error:
    print(error)
assert REQUESTS not in sys.modules
"""
QUESTIONS = """
def fail():
    raise OSError("too many open files")

steps[INSPECTOR] = fail
assert ask("node") == ["ServerExited"]
assert ask("node", "overview", "tree") == ["NodeInfo", "Overview", "list"]
assert ask("report") == ["NodeReport"]
assert on_loop == [], on_loop
"""


def run(script, peer=NEW):
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": folder}
        command = [sys.executable, "-c", PRELUDE + script, peer]
        return subprocess.check_output(command, env=environment, cwd=folder, text=True, timeout=120)


@pytest.mark.parametrize("use", FIRST_USES)
def test_first_use_of_a_feature_imports_nothing_on_the_loop(use):
    run(f"{FIRST_USES[use]}\nbus.close()\nassert on_loop == [], on_loop")


@pytest.mark.parametrize("peer", [pytest.param(NEW, id="new"), pytest.param(OLD, id="old", marks=needs_release)])
def test_peers_and_tools_cause_no_import_on_the_loop(peer):
    run(PEERS, peer)


def test_signal_handler_may_use_a_feature_during_its_import_and_raise():
    run(SIGNALS)


def test_signal_handler_may_use_a_feature_while_python_searches_for_a_module():
    assert run(IN_IMPORT.format("sys.meta_path.insert(0, Finder()); import colorsys")) == "[]\n[]\n"


def test_signal_handler_gets_an_error_if_its_feature_needs_the_interrupted_import():
    step = "steps['zmqcluster.bus.services.caller'] = lambda: signal.raise_signal(signal.SIGUSR1)"
    refusal, later = run(IN_IMPORT.format(f"{step}; import zmqcluster.bus.services.servers")).splitlines()
    assert "has interrupted an import" in refusal and later == "[]"


def test_first_use_at_the_top_of_a_module_still_imports_in_another_thread():
    assert run(IN_MODULE) == "False\n"


def test_finalizer_that_an_import_collects_may_use_another_feature():
    assert run(FINALIZER) == "[]\n"


def test_import_delays_a_fork_but_not_a_node():
    run(FORK)


def test_first_use_in_a_function_of_atexit():
    assert run(AT_EXIT) == "answered\n"


def test_feature_of_another_release_is_not_imported():
    assert "another release has been installed" in run(REPLACED)


def test_inspector_answers_all_first_questions_also_after_a_failed_import():
    run(QUESTIONS)
