"""Plugin that divides the tests in two: ``--selection=quick`` for ``make test``, and ``--selection=rest``.

    in                          quick are
    folders of real processes   the files in ALWAYS_QUICK
    tests/simulation            the known seeds and the first seeds of each campaign; no planted bug; otherwise as below
    any other folder            the files in ALWAYS_QUICK, and those that tests/durations.txt does not list as slow

One predicate decides for both selections, so each test is in exactly one. A path on the command line runs completely.
"""

from __future__ import annotations

import re
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from tests.support.ci_part import REAL_PROCESSES, ROOT, UNRECORDED_S, all_files, recorded_durations_s

__all__ = ["ALWAYS_QUICK", "is_quick", "is_quick_file"]

ALWAYS_QUICK = (
    # A few real clusters
    "tests/cluster/test_rolling_restart.py",
    "tests/cluster/test_task_queue.py",
    "tests/cluster/test_workers_processes.py",
    "tests/cluster/test_zmq_transport.py",
    # What nearly any change can break
    "tests/conformance/test_exports.py",
    "tests/conformance/test_layers.py",
    "tests/conformance/test_reference_pages.py",
    "tests/unit/native/process/test_mailbox.py",
)
# A file is slow above this share of the time of all files, so the speed of the host that recorded them does not matter.
SLOW_SHARE = 1 / 400
CAMPAIGNS = "tests/simulation/"  # the only folder whose files are divided between the selections
QUICK_SEEDS = range(2)  # of a test with the parameter ``seed``
PLANTED_BUG = re.compile(r"planted|_is_found$")  # in the name of a test


def is_quick_file(name: str) -> bool:
    """Whether ``make test`` runs this file, apart from the rules for campaigns."""
    if name in ALWAYS_QUICK:
        return True
    if name.startswith(REAL_PROCESSES):
        return False
    return recorded_durations_s().get(name, UNRECORDED_S) <= _slow_s()


def is_quick(item: pytest.Item) -> bool:
    """Whether ``make test`` runs this test."""
    file_name = item.nodeid.partition("::")[0]
    if not file_name.startswith(CAMPAIGNS):
        return is_quick_file(file_name)
    if item.get_closest_marker("quick"):
        return True
    if PLANTED_BUG.search(item.name.partition("[")[0]):
        return False
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if "seeds" in parameters:
        is_chunk = isinstance(parameters["seeds"], range)  # the known seeds, or the one of ZMQCLUSTER_SEED, are a list
        return not is_chunk
    if "seed" in parameters:
        return parameters["seed"] in QUICK_SEEDS
    return is_quick_file(file_name)


@cache
def _slow_s() -> float:
    return SLOW_SHARE * sum(recorded_durations_s().values())


def _selection(config: pytest.Config) -> str:
    names_path = config.args_source is pytest.Config.ArgsSource.ARGS
    if names_path or config.getoption("lf", False):
        return "all"
    return config.getoption("selection")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--selection", choices=("quick", "rest", "all"), default="all", help="see support/selection.py")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", f"quick: a test in {CAMPAIGNS} that `make test` runs although its file is slow")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the import of a file that has no selected test."""
    selection = _selection(config)
    if selection == "all" or collection_path not in all_files():
        return None
    name = collection_path.relative_to(ROOT).as_posix()
    is_selected = name.startswith(CAMPAIGNS) or is_quick_file(name) == (selection == "quick")
    return None if is_selected else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selection = _selection(config)
    if selection != "all":
        items[:] = [item for item in items if is_quick(item) == (selection == "quick")]


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Say what the quick selection has left out."""
    if _selection(config) != "quick":
        return
    names = (path.relative_to(ROOT).as_posix() for path in all_files())
    folders = Counter(name.split("/")[1] for name in names if not is_quick_file(name))
    counts = ", ".join(f"{folder} {count}" for folder, count in sorted(folders.items()))
    terminalreporter.write_line(
        f"Left out: most seeds and the planted bugs of the campaigns, and {folders.total()} slow files ({counts}).\n"
        "`make test-all` runs everything, `make test-rest` what was left out, and `make test ARGS=path` all of a path.",
        yellow=True,
    )
