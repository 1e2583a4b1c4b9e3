"""Plugin that divides the tests in two: ``--selection=quick`` for ``make test``, and ``--selection=rest``.

The quick selection has a fixed budget. It takes the files in ALWAYS_QUICK, and then the cheapest files by
tests/durations.txt until the budget is spent. So a new file displaces others, and does not make the run longer.
It takes no file that needs more libraries than ``make test`` installs: see quick_libraries.py.

Each file is in exactly one selection. A path on the command line runs completely.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

import pytest

from tests.support.plugins.ci_part import REAL_PROCESSES, ROOT, UNRECORDED_S, all_files, recorded_durations_s
from tests.support.plugins.quick_libraries import hide_others, needs_more

__all__ = ["ALWAYS_QUICK", "BUDGET_S", "is_quick_file", "within_budget"]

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
CAMPAIGNS = "tests/simulation/"  # a new file there may take minutes


def within_budget(names: Iterable[str], durations_s: Mapping[str, float]) -> set[str]:
    """Return the files of the quick selection."""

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


def is_quick_file(name: str) -> bool:
    """Whether ``make test`` runs this file."""
    return name in _quick_files()


@cache
def _quick_files() -> set[str]:
    names = (path.relative_to(ROOT).as_posix() for path in all_files() if not needs_more(path))
    return within_budget(names, recorded_durations_s())


def _selection(config: pytest.Config) -> str:
    names_path = config.args_source is pytest.Config.ArgsSource.ARGS
    if names_path or config.getoption("lf", False):
        return "all"
    return config.getoption("selection")


def pytest_addoption(parser: pytest.Parser) -> None:
    choices = ("quick", "rest", "all")
    parser.addoption("--selection", choices=choices, default="all", help="see support/plugins/selection.py")


def pytest_collection(session: pytest.Session) -> None:
    if _selection(session.config) == "quick":
        hide_others()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out the files of the other selection."""
    selection = _selection(config)
    if selection == "all" or collection_path not in all_files():
        return None
    name = collection_path.relative_to(ROOT).as_posix()
    is_selected = is_quick_file(name) == (selection == "quick")
    return None if is_selected else True


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say what the quick selection has left out."""
    if _selection(config) != "quick":
        return
    names = (path.relative_to(ROOT).as_posix() for path in all_files())
    folders = Counter(name.split("/")[1] for name in names if not is_quick_file(name))
    counts = ", ".join(f"{folder} {count}" for folder, count in sorted(folders.items()))
    terminalreporter.write_line(
        f"Left out: {folders.total()} files that are slow or need more libraries ({counts}).\n"
        "`make test-all` runs everything, `make test-rest` what was left out, and `make test ARGS=path` all of a path.",
        yellow=True,
    )
