"""CPython's own tests of asyncio, run with a Process in place of each Task.

``loop.create_task`` returns a Process, so that asyncio's tests check whether it behaves as a Task. A run that creates
no Process fails.

    python -m tests.support.native.asyncio_suite [--plain] [module ...]      # --plain: real Tasks, to compare with
"""

from __future__ import annotations

import argparse
import asyncio
import faulthandler
import importlib.util
import logging
import platform
import signal
import sys
import unittest
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from zmqcluster import core

MODULES = [
    "test_taskgroups",
    "test_timeouts",
    "test_waitfor",
    "test_locks",
    "test_queues",
    "test_threads",
    "test_runners",
    "test_pep492",
    "test_futures2",
    "test_staggered",
    "test_server",
    "test_streams",
    "test_subprocess",
    "test_sock_lowlevel",
    "test_sendfile",
    "test_buffered_proto",
    "test_context",
]

# Classes that repeat the tests of another one, with a selector or child watcher that is not the default. A Process sees
# neither.
REPEATED = {
    "PollEventLoopTests",
    "SelectEventLoopTests",
    "SubprocessFastWatcherTests",
    "SubprocessMultiLoopWatcherTests",
    "SubprocessSafeWatcherTests",
}

# These tests count the turns of the event loop. A Process may take several steps in one turn.
COUNTS_TURNS = {"test.test_asyncio.test_staggered.StaggeredTests.test_cancelled"}

HANG_S = 300.0

CreateTask = Callable[..., Any]


@dataclass
class Count:
    """Number of tests, and the names of failed ones with the last lines of their tracebacks."""

    run: int = 0
    skipped: int = 0
    failed: list[tuple[str, str]] = field(default_factory=list)

    def add(self, other: Count) -> None:
        self.run += other.run
        self.skipped += other.skipped
        self.failed += other.failed

    def __str__(self) -> str:
        return f"run {self.run:4d}   failed {len(self.failed):3d}   skipped {self.skipped:3d}"


class Replacement:
    """Lets ``create_task`` of all event loops start a Process, and counts them."""

    def __init__(self) -> None:
        self.made = 0
        self._original: CreateTask = asyncio.BaseEventLoop.create_task

    def __enter__(self) -> Replacement:
        asyncio.BaseEventLoop.create_task = self._create_task_of()  # type: ignore[method-assign]
        return self

    def __exit__(self, *_: object) -> None:
        asyncio.BaseEventLoop.create_task = self._original  # type: ignore[method-assign]

    def _create_task_of(self) -> CreateTask:
        original = self._original

        def create_task(loop: Any, coro: Any, **options: Any) -> Any:
            if not replaces(loop, coro):
                return original(loop, coro, **options)
            loop._check_closed()
            self.made += 1
            name, context = options.pop("name", None), options.pop("context", None)
            if options:
                raise TypeError(f"create_task got unexpected options {sorted(options)}")
            return core.spawn_task(loop, coro, name=name, context=context)

        return create_task


def replaces(loop: Any, coro: Any) -> bool:
    """Whether to start a Process: not if the test has a task factory of its own, or passes no coroutine.

    Tests script each turn of a ``TestLoop``, so another scheduler cannot run in it.
    """
    return loop.get_task_factory() is None and type(loop).__name__ != "TestLoop" and hasattr(coro, "send")


def run_module(name: str) -> Count:
    classes = unittest.defaultTestLoader.loadTestsFromName(f"test.test_asyncio.{name}")
    tests = [test for each in classes for test in each if type(test).__name__ not in REPEATED]
    suite = unittest.TestSuite(test for test in tests if test.id() not in COUNTS_TURNS)
    result = unittest.TestResult()
    suite.run(result)
    bad = [*result.failures, *result.errors, *((test, "unexpected success") for test in result.unexpectedSuccesses)]
    failed = [(str(test).split(" ")[0], trace.strip().splitlines()[-1]) for test, trace in bad]
    return Count(result.testsRun, len(result.skipped), failed)


def run_modules(names: list[str]) -> Count:
    total = Count()
    for name in names:
        if importlib.util.find_spec(f"test.test_asyncio.{name}") is None:
            print(f"  {name:22s} not in this Python")
            continue
        count = run_module(name)
        print(f"  {name:22s} {count}", flush=True)
        for test, problem in count.failed:
            print(f"      {test}: {problem[:150]}", flush=True)
        total.add(count)
    return total


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="asyncio_suite", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--plain", action="store_true", help="real Tasks, to compare with")
    parser.add_argument("modules", nargs="*", default=MODULES, metavar="module")
    options = parser.parse_args(arguments)
    if importlib.util.find_spec("test") is None or importlib.util.find_spec("test.test_asyncio") is None:
        print("this Python has no test.test_asyncio (on Debian: apt-get install libpython3-testsuite)")
        return 2
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell lets background programs ignore it
    faulthandler.dump_traceback_later(HANG_S, exit=True)  # a test that counts turns of the loop may hang
    logging.disable(logging.CRITICAL)
    warnings.simplefilter("ignore")
    print(f"CPython {platform.python_version()}, test.test_asyncio, {'real Tasks' if options.plain else 'Processes'}")
    if options.plain:
        total, made = run_modules(options.modules), 1
    else:
        with Replacement() as replacement:
            total = run_modules(options.modules)
        made = replacement.made
        print(f"  {made} Processes took the place of Tasks")
    print(f"  {'total':22s} {total}")
    return 1 if total.failed or not made or not total.run else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
