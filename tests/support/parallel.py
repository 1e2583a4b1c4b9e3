"""Plugin for runs with pytest-xdist: how many workers there are, what each gets, and which of them has priority."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadFileScheduling

from tests.support.ci_part import NETLAB

REAL_PROCESSES = ("tests/cluster/", NETLAB)
WORKERS_MAX = 8  # each collects all tests, and the longest files end no sooner with more
NICENESS = 5  # as that of lint in .ci/run

_computing: set[pytest.Item] = set()


class FileScheduling(LoadFileScheduling):
    """A worker runs whole files, so the fixtures of a module are built once.

    One worker gets all tests of networks: they take turns on a machine, so a second one would only wait.
    """

    def _split_scope(self, nodeid: str) -> str:
        return NETLAB if nodeid.startswith(NETLAB) else super()._split_scope(nodeid)


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Two for each core, because many tests wait. None for single files, and for output that workers would hide."""
    has_folder = any(Path(argument).is_dir() for argument in config.args)
    if not has_folder or config.getoption("lf", False) or config.getoption("capture") == "no":
        return 0
    cores_count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min(2 * cores_count, WORKERS_MAX)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> FileScheduling:
    config.option.loadscopereorder = False  # the folder with the shortest tests is the last, so workers end together
    return FileScheduling(config, log)


def pytest_collection_finish(session: pytest.Session) -> None:
    real = [index for index, item in enumerate(session.items) if item.nodeid.startswith(REAL_PROCESSES)]
    if real and hasattr(session.config, "workerinput"):
        _computing.update(session.items[real[-1] + 1 :])


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Lower the priority of a worker that has no real nodes left to run: those of others have heartbeats to send."""
    if item in _computing:
        _computing.clear()
        os.nice(NICENESS)
