"""Plugin that selects tests by the times in tests/durations.txt. Without ``--selection``, all tests run.

    quick    make test            the cheapest files, whole, within a fixed budget
    sample   make test-sample     a sample of each other file
    loop     CI, without uvloop   a sample of each file that depends on the event loop

A test is *slow* if tests/durations.txt lists its function, unless it has the mark ``always``. So a new test is not slow
until its time is recorded. A *sample* has all other tests of its file, and one in SAMPLE_STEP of the slow ones. A file
that would lose all its tests, or its real processes, keeps its cheapest slow test in every second sample, unless that
test takes LONG_S or more.

The *key* of the sample decides which slow tests it draws. It is git's name for the committed package, so the tests take
turns as the package changes, and a commit always gets the same ones.

A path on the command line runs completely, and so does ``--lf``.
"""

from __future__ import annotations

import hashlib
import subprocess
from collections import Counter, defaultdict
from collections.abc import Generator, Iterable, Mapping
from functools import cache
from pathlib import Path

import pytest

from tests.support.plugins.durations import ROOT, UNRECORDED_S, file_of, function_of, recorded_durations_s
from tests.support.plugins.quick_libraries import hide_others, needs_more

NETLAB = "tests/netlab/"
REAL_PROCESSES = ("tests/cluster/", NETLAB)
CAMPAIGNS = "tests/simulation/"  # a new file there may take minutes

ALWAYS_QUICK = (
    # A few real clusters
    "tests/cluster/nodes/test_rolling_restart.py",
    "tests/cluster/durable/test_task_queue.py",
    "tests/cluster/nodes/test_workers_processes.py",
    "tests/cluster/transport/test_zmq_transport.py",
    # What nearly any change can break
    "tests/conformance/test_exports.py",
    "tests/conformance/test_layers.py",
    "tests/conformance/test_reference_pages.py",
    "tests/unit/native/process/test_mailbox.py",
)
BUDGET_S = 380.0  # of all workers together: about three minutes for four workers on two cores
COLLECTION_S = 0.2  # for each file: every worker imports it, which the recorded durations leave out

SAMPLE_STEP = 20
LONG_S = 30.0

# These depend on the event loop, which is uvloop in all other runs.
LOOP = (
    # The compiled core, and asyncio
    "tests/unit/native/",
    "tests/conformance/test_asyncio_interoperability.py",
    "tests/conformance/test_processes.py",
    "tests/unit/durable/jobs/test_lost_signals.py",
    "tests/unit/otp/streams/",
    "tests/unit/otp/test_task",
    "tests/unit/testing/test_callback_queue.py",
    "tests/unit/testing/test_virtual_loop.py",
    # Threads, and the exit
    "tests/cluster/bus/test_bus_threads.py",
    "tests/cluster/bus/test_bus_waits.py",
    "tests/cluster/bus/test_interrupts.py",
    "tests/cluster/runtime/test_process_pools.py",
    "tests/cluster/runtime/test_shutdown.py",
    "tests/cluster/runtime/test_threads.py",
    "tests/unit/program/",
    "tests/unit/runtime/lifecycle/",
)


def within_budget(names: Iterable[str], durations_s: Mapping[str, float]) -> set[str]:
    """Return the quick files: those of ALWAYS_QUICK, and then the cheapest. So a new file displaces the slowest."""

    def cost_s(name: str) -> float:
        return durations_s.get(name, UNRECORDED_S) + COLLECTION_S

    def is_candidate(name: str) -> bool:
        if name.startswith(CAMPAIGNS):
            return name in durations_s
        return name not in ALWAYS_QUICK and not name.startswith(REAL_PROCESSES)

    candidates = sorted(filter(is_candidate, names), key=lambda name: (cost_s(name), name))
    chosen = set()
    spent_s = 0.0
    for name in (*ALWAYS_QUICK, *candidates):
        spent_s += cost_s(name)
        if spent_s > BUDGET_S:
            break
        chosen.add(name)
    return chosen


def sample_of(slow_tests_s: Mapping[str, float], key: str, *, needs_one: bool) -> list[str]:
    """Return which slow tests of one file the sample with this key takes. They are given with their seconds."""

    def drawn(name: str) -> int:
        return int.from_bytes(hashlib.sha256(f"{key} {name}".encode()).digest())

    # The cases of a function stay together, so that each function gets its share.
    shuffled = sorted(slow_tests_s, key=lambda test: (drawn(function_of(test)), drawn(test)))
    first = drawn(file_of(shuffled[0])) % SAMPLE_STEP
    chosen = shuffled[first::SAMPLE_STEP]
    cheapest = min(shuffled, key=lambda test: slow_tests_s[test])
    if needs_one and not chosen and first % 2 == 0 and slow_tests_s[cheapest] < LONG_S:
        return [cheapest]
    return chosen


@cache
def _all_files() -> dict[Path, str]:
    return {path: path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py")}


@cache
def _quick_files() -> set[str]:
    """They need no more libraries than ``make test`` installs: see quick_libraries.py."""
    names = (name for path, name in _all_files().items() if not needs_more(path))
    return within_budget(names, recorded_durations_s())


def _has_file(selection: str, name: str) -> bool:
    if selection == "loop":
        return name.startswith(LOOP)
    if selection == "quick":
        return name in _quick_files()
    return name not in _quick_files()


def _will_be_skipped(item: pytest.Item) -> bool:
    return any(mark.args[0] for mark in item.iter_markers("skipif"))


def _left_out(name: str, items: list[pytest.Item], key: str) -> set[str]:
    """Return the ids of the tests of one file that are not in the sample."""
    durations_s = recorded_durations_s()
    running = [item for item in items if not _will_be_skipped(item)]
    cases_counts = Counter(function_of(item.nodeid) for item in running)
    slow_tests_s = {}
    for item in running:
        function = function_of(item.nodeid)
        if function in durations_s and item.get_closest_marker("always") is None:
            slow_tests_s[item.nodeid] = durations_s[function] / cases_counts[function]
    if not slow_tests_s:
        return set()
    has_marked = any(item.get_closest_marker("always") for item in running)
    needs_one = len(slow_tests_s) == len(running) or (name.startswith(REAL_PROCESSES) and not has_marked)
    return slow_tests_s.keys() - sample_of(slow_tests_s, key, needs_one=needs_one)


@cache
def _key_of_commit() -> str:
    command = ["git", "rev-parse", "HEAD:zmqcluster"]
    try:
        return subprocess.check_output(command, cwd=ROOT, stderr=subprocess.DEVNULL, text=True)[:8]
    except (FileNotFoundError, subprocess.CalledProcessError):
        return "0"  # a folder without git, such as that of the sdist, has one fixed sample


def _key(config: pytest.Config) -> str:
    return config.getoption("sample_key") or _key_of_commit()


def _selection(config: pytest.Config) -> str | None:
    names_path = config.args_source is pytest.Config.ArgsSource.ARGS
    if names_path or config.getoption("lf", False):
        return None
    return config.getoption("selection")


def pytest_addoption(parser: pytest.Parser) -> None:
    choices = ("quick", "sample", "loop")
    parser.addoption("--selection", choices=choices, help="see tests/support/plugins/selection.py")
    parser.addoption("--sample-key", help="take another sample than that of this commit")


def pytest_collection(session: pytest.Session) -> None:
    if _selection(session.config) == "quick":
        hide_others()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    selection, name = _selection(config), _all_files().get(collection_path)
    if selection is None or name is None or _has_file(selection, name):
        return None
    return True


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Take the sample after the other plugins have left out their tests, such as those with the mark ``soak``."""
    yield
    if _selection(config) in (None, "quick"):
        return
    files = defaultdict(list)
    for item in items:
        files[file_of(item.nodeid)].append(item)
    left_out = {test for name, of_file in files.items() for test in _left_out(name, of_file, _key(config))}
    config.hook.pytest_deselected(items=[item for item in items if item.nodeid in left_out])
    items[:] = [item for item in items if item.nodeid not in left_out]


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say what the selection has left out."""
    selection = _selection(config)
    if selection is None:
        return
    if selection == "quick":
        folders = Counter(name.split("/")[1] for name in _all_files().values() if name not in _quick_files())
        counts = ", ".join(f"{folder} {count}" for folder, count in sorted(folders.items()))
        left_out = f"{folders.total()} files that are slow or need more libraries ({counts})"
    else:
        left_out = f"most of the slow tests, by --sample-key={_key(config)}"
    advice = "`make test-all` runs everything, and `make test ARGS=path` all of a path."
    terminalreporter.write_line(f"Left out: {left_out}.\n{advice}", yellow=True)
