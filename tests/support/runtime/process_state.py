"""Snapshots of the state that all code of a process shares: ``python -m tests.support.runtime.process_state CASE``.

It prints the names of what differs during the case and after it, as JSON. They are those of
docs/reference/process-wide-changes.md.
"""

from __future__ import annotations

import asyncio
import atexit
import copyreg
import faulthandler
import gc
import importlib
import json
import locale
import logging
import multiprocessing
import os
import random
import resource
import signal
import socket
import sqlite3
import sys
import threading
import time
import warnings
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

LIBRARIES = ("concurrent.futures.process", "selectors", "ssl", "subprocess", "zmq", "msgpack", "uvloop")
THREAD_END_S = 30  # nobody joins the idle threads of a pool that is shut down
OUR_TESTS = """
import zmqcluster as zc
async def test_on_node(node): pass
async def test_in_cluster(cluster): pass
def test_with_client(node): zc.client().run(int)
"""

registrations: Counter[str] = Counter()


def count_calls(owner: object, name: str, what: str) -> None:
    """Count our calls of a function that registers a hook. Python has no list of these hooks."""
    register = getattr(owner, name)

    def counted(*arguments: Any, **keywords: Any) -> Any:
        if sys._getframe(1).f_globals["__name__"].startswith("zmqcluster"):
            registrations[what] += 1
        return register(*arguments, **keywords)

    setattr(owner, name, counted)


def functions() -> dict[str, object]:
    """Return the functions and classes of every imported module but ours, and the methods of these classes."""
    found = {}
    for module_name, module in sys.modules.copy().items():
        if module_name.startswith(("zmqcluster", "__main__", "__mp_main__")):
            continue
        for name, value in getattr(module, "__dict__", {}).copy().items():
            if callable(value):
                found[f"`{module_name}.{name}`"] = id(value)
            if issubclass(type(value), type) and vars(value).get("__module__") == module_name:
                methods = vars(value).items()
                found |= {f"`{module_name}.{name}.{key}`": id(each) for key, each in methods if callable(each)}
    return found


def wake_up_descriptor() -> int:
    descriptor = signal.set_wakeup_fd(-1)
    signal.set_wakeup_fd(descriptor)
    return descriptor


def thread_count() -> int:
    return len(os.listdir("/proc/self/task"))


def umask() -> int:
    mask = os.umask(0o077)
    os.umask(mask)
    return mask


def loggers(are_ours: bool) -> list[object]:
    named = [each for each in logging.root.manager.loggerDict.values() if isinstance(each, logging.Logger)]
    settings = [
        (each.name, each.level, each.handlers[:], each.filters[:], each.propagate)
        for each in (logging.root, *named)
        if each.name.startswith("zmqcluster") == are_ours
    ]
    return [each for each in settings if each[1:] != (logging.NOTSET, [], [], True) and not is_silencer(each[2])]


def is_silencer(handlers: list[logging.Handler]) -> bool:
    """Libraries give their logger such a handler when they are imported."""
    return [type(each) for each in handlers] == [logging.NullHandler]


def of_django() -> dict[str, object]:
    if "django" not in sys.modules:
        return {}
    from asgiref.sync import SyncToAsync
    from django.dispatch import Signal

    signals = [each for each in gc.get_objects() if type(each) is Signal]
    return {
        "Django's signals": sum(len(each.receivers) for each in signals),
        "asgiref's executors": len(SyncToAsync.context_to_thread_executor),
        "asgiref's context": SyncToAsync.thread_sensitive_context.get(None),
    }


def of_loop(loop: asyncio.AbstractEventLoop | None) -> dict[str, object]:
    if loop is None:
        return {}
    return {
        "default executor": vars(loop)["_default_executor"],
        "task factory": loop.get_task_factory(),
        "exception handler": loop.get_exception_handler(),
        "debug mode": (loop.get_debug(), loop.slow_callback_duration),
        "methods of the loop": [name for name in vars(loop) if hasattr(type(loop), name)],
    }


def snapshot(loop: asyncio.AbstractEventLoop | None) -> dict[str, object]:
    limits = [name for name in dir(resource) if name.startswith("RLIMIT_") and name != "RLIMIT_OFILE"]
    return {
        **functions(),
        **of_django(),
        **of_loop(loop),
        **{f"`{each.name}`": signal.getsignal(each) for each in signal.Signals},
        **{f"`{name}`": resource.getrlimit(getattr(resource, name)) for name in limits},
        "signal mask": signal.pthread_sigmask(signal.SIG_BLOCK, ()),
        "wake-up descriptor": wake_up_descriptor(),
        "interval timer": signal.getitimer(signal.ITIMER_REAL)[1],
        "fork hooks": registrations["fork"],
        "exit hooks": registrations["exit"],
        "threads": thread_count(),
        "stack size of threads": threading.stack_size(),
        "collector's threshold": gc.get_threshold(),
        "frozen objects": gc.get_freeze_count() > 1_000,
        "collector's switches": (gc.isenabled(), gc.get_debug(), gc.callbacks[:]),
        "environment": {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"},
        "working directory": os.getcwd(),
        "umask": umask(),
        "scheduling": (os.nice(0), os.sched_getaffinity(0)),
        "switch interval": sys.getswitchinterval(),
        "recursion limit": sys.getrecursionlimit(),
        "tracing": (sys.gettrace(), sys.getprofile(), threading.gettrace(), faulthandler.is_enabled()),
        "import system": (sys.path[:], sys.meta_path[:], sys.path_hooks[:]),
        "standard streams": (sys.stdin, sys.stdout, sys.stderr),
        "warning filters": warnings.filters[:],
        "our loggers": loggers(are_ours=True),
        "other loggers": (loggers(are_ours=False), logging.root.manager.disable),
        "event loop policy": type(vars(asyncio.events)["_event_loop_policy"]),
        "start method": multiprocessing.get_start_method(allow_none=True),
        "socket timeout": socket.getdefaulttimeout(),
        "locale": (locale.setlocale(locale.LC_ALL), time.tzname),
        "random numbers": random.getstate(),
        "pickling": dict(copyreg.dispatch_table),
        "adapters of SQLite": (dict(sqlite3.adapters), dict(sqlite3.converters)),
    }


class Changes:
    """Compares the process, and ``loop`` if the program has one, with the time when this object was made."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None = None) -> None:
        self._loop = loop
        self._before = snapshot(loop)
        self._during: set[str] = set()

    def _differences(self) -> set[str]:
        now = snapshot(self._loop)
        return {name for name, value in self._before.items() if now.get(name) != value}

    def note(self) -> None:
        self._during |= self._differences()

    def note_interval(self) -> None:
        """Note only the switch interval: a whole snapshot is slow beside a thread that computes."""
        if sys.getswitchinterval() != self._before["switch interval"]:
            self._during.add("switch interval")

    def report(self) -> None:
        until_s = time.monotonic() + THREAD_END_S
        lasting_count = sum(each.name == "zmqcluster-sigterm" for each in threading.enumerate())
        while thread_count() - lasting_count != self._before["threads"] and time.monotonic() < until_s:
            time.sleep(0.01)
        gc.collect()
        print("\nchanges:", json.dumps([sorted(self._during), sorted(self._differences())]), flush=True)


def prepare() -> None:
    """Import what we may patch, and do what any program with an event loop does."""
    for name in LIBRARIES:
        with suppress(ImportError):
            importlib.import_module(name)
    asyncio.get_event_loop_policy()
    count_calls(os, "register_at_fork", "fork")
    count_calls(atexit, "register", "exit")
    count_calls(threading, "_register_atexit", "exit")
    resource.setrlimit(resource.RLIMIT_NOFILE, (512, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


def set_up_django() -> None:
    import django
    from django.conf import settings

    settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "unused"}})
    django.setup()
    importlib.import_module("django.db.models")


def imported() -> Any:
    import zmqcluster as zc

    for name in zc.__all__:
        getattr(zc, name)
    return zc


def node_options() -> dict[str, Any]:
    return {"name": sys.argv[2], "store": os.path.join(os.environ["ZMQCLUSTER_RUN_DIR"], "state.db")}


async def use_node() -> None:
    """Run a job with a step in a thread."""
    zc = imported()

    class Clock(zc.GenServer, durable="clocks"):
        @zc.job
        async def read(clock: Clock) -> float:
            return await zc.step("read", time.time)

    clocks = zc.Workers(Clock)
    supervisor = await zc.Supervisor.start([clocks])
    await clocks["wall"].read.result(await clocks["wall"].read.start(), timeout_s=60)
    await zc.stop(supervisor)


async def note_while_computing(changes: Changes) -> None:
    """Compute in a thread until that is logged."""
    is_logged = threading.Event()

    def compute() -> None:
        while not is_logged.is_set():
            pass

    def on_record(record: logging.LogRecord) -> bool:
        if "computes in a thread" in record.getMessage():
            changes.note_interval()
            is_logged.set()
        return False

    logging.lastResort = logging.Handler()
    logging.lastResort.addFilter(on_record)
    await asyncio.wait_for(asyncio.to_thread(compute), 60)


def in_block(block: Callable[[Any], Any], is_node: bool, computes: bool = False) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor())
        changes = Changes(loop)
        async with block(imported()):
            if is_node:
                await use_node()
            if computes:
                await note_while_computing(changes)
            changes.note()
        await loop.shutdown_default_executor()
        changes.report()

    asyncio.new_event_loop().run_until_complete(main())


def in_thread(make: Callable[[Any], Any], is_node: bool) -> None:
    changes = Changes()
    with make(imported()) as background:
        background.run(use_node if is_node else int)
        changes.note()
    changes.report()


def in_run(computes: bool = False, **options: Any) -> None:
    async def main() -> None:
        changes.note()
        await use_node()
        if computes:
            await note_while_computing(changes)
        changes.note()

    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    changes = Changes()
    imported().run(main, **node_options(), **options)
    changes.report()


def only_import() -> None:
    changes = Changes()
    imported()
    changes.note()
    changes.report()


def in_pool_child() -> None:
    child = multiprocessing.get_context("fork").Process(target=CASES["client in a thread"], daemon=True)
    child.start()
    child.join()


class PluginProbe:
    """Loads our plugin into a run of pytest that has made its own changes."""

    def pytest_sessionstart(self, session: Any) -> None:
        self._changes = Changes()
        session.config.pluginmanager.import_plugin("zmqcluster.testing.plugin")

    def pytest_runtest_logreport(self) -> None:
        self._changes.note()

    def pytest_sessionfinish(self) -> None:
        self._changes.report()


def in_pytest(test: str) -> None:
    import pytest

    for name in ("anyio.from_thread", "anyio.to_thread"):
        importlib.import_module(name)
    file = Path(os.environ["ZMQCLUSTER_RUN_DIR"], "test_probe.py")
    file.write_text(test)
    sys.path.insert(0, str(file.parent))  # as pytest would
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    options = ["-sq", "-pno:logging", "-pno:warnings", f"--rootdir={file.parent}", f"--config-file={os.devnull}"]
    sys.exit(pytest.main([*options, str(file)], plugins=[PluginProbe()]))


CASES: dict[str, Callable[[], None]] = {
    "import": only_import,
    "client": lambda: in_block(lambda zc: zc.client(), is_node=False),
    "client in a thread": lambda: in_thread(lambda zc: zc.client(), is_node=False),
    "client in a child": in_pool_child,
    "running": lambda: in_block(lambda zc: zc.running(**node_options()), is_node=True),
    "threads_max": lambda: in_block(lambda zc: zc.running(threads_max=3, **node_options()), is_node=True),
    "Background": lambda: in_thread(lambda zc: zc.Background(**node_options()), is_node=True),
    "run": in_run,
    "run beside threads that compute": lambda: in_run(computes=True),
    "client beside threads that compute": lambda: in_block(lambda zc: zc.client(threads_max=3), False, computes=True),
    "pace_collector": lambda: in_run(pace_collector=True),
    "another test": lambda: in_pytest("def test_plain(): pass"),
    "our test": lambda: in_pytest(OUR_TESTS),
}

if __name__ == "__main__":
    case, _, library = sys.argv[1].partition(" with ")
    if library == "Django":
        set_up_django()
    prepare()
    CASES[case]()
