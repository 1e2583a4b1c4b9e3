"""Plugin for runs with pytest-xdist: how many workers there are, what each gets, and which of them has priority."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

from tests.support.plugins.durations import UNRECORDED_S, file_of, recorded_durations_s
from tests.support.plugins.selection import NETLAB, REAL_PROCESSES

WORKERS_MAX = 8  # each collects all tests, and the longest files end no sooner with more
NICENESS = 5  # as that of lint in .ci/run
VIRTUAL_TIME = ("tests/life_events/", "tests/simulation/")  # the load of the machine does not change their results
SIMULATION_S_MAX = 600  # the timeout of a test that gets only the idle time of a busy machine

_computing: set[pytest.Item] = set()


class FileScheduling(LoadFileScheduling):
    """A worker runs whole files, so the fixtures of a module are built once.

    One worker gets all tests of networks: they take turns on a machine, so a second one would only wait.

    Every second worker takes its files from the end of the queue. So half of the workers run real processes, which
    have timeouts to meet, and the others fill the idle time with simulations, at a low priority.
    """

    def _split_scope(self, nodeid: str) -> str:
        return NETLAB if nodeid.startswith(NETLAB) else super()._split_scope(nodeid)

    def _assign_work_unit(self, node: WorkerController) -> None:
        if self.nodes.index(node) % 2:
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Two for each core, because many tests wait. None for single files, and for output that workers would hide."""
    has_folder = any(Path(argument).is_dir() for argument in config.args)
    if not has_folder or config.getoption("lf", False) or config.getoption("capture") == "no":
        return 0
    cores_count = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min(2 * cores_count, WORKERS_MAX)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> FileScheduling:
    config.option.loadscopereorder = False  # keep the order of ``turn``
    return FileScheduling(config, log)


def turn(item: pytest.Item) -> tuple[bool, bool, bool, float]:
    """Return the sort key of a test: networks, other real processes, the rest, and then simulations.

    The longest files are at both ends of the queue. So the shortest run last, and the workers end together.
    """
    name = file_of(item.nodeid)
    duration_s = recorded_durations_s().get(name, UNRECORDED_S)
    is_simulated = name.startswith(VIRTUAL_TIME)
    order_s = duration_s if is_simulated else -duration_s
    return not name.startswith(NETLAB), not name.startswith(REAL_PROCESSES), is_simulated, order_s


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if hasattr(config, "workerinput"):
        items.sort(key=turn)
        if config.getoption("timeout") is None:
            _give_simulations_more_time(items)


def _give_simulations_more_time(items: list[pytest.Item]) -> None:
    for item in items:
        if item.nodeid.startswith(VIRTUAL_TIME) and item.get_closest_marker("timeout") is None:
            item.add_marker(pytest.mark.timeout(SIMULATION_S_MAX))


def pytest_collection_finish(session: pytest.Session) -> None:
    real = [index for index, item in enumerate(session.items) if item.nodeid.startswith(REAL_PROCESSES)]
    if real and hasattr(session.config, "workerinput"):
        _computing.update(session.items[real[-1] + 1 :])


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Lower the priority of a worker at its first test without real nodes: those of others have heartbeats to send."""
    if item in _computing:
        _computing.clear()
        os.nice(NICENESS)
