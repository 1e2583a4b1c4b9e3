"""Django's tasks after an upgrade, after a rollback, and beside a node of the last release. See test_upgrade.py."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.upgrade import test_upgrade_expiry
from tests.cluster.upgrade.test_upgrade_expiry import until
from tests.support.node_process import free_name
from tests.support.releases import (
    NEW,
    OLD,
    PYTHON_0_3,
    PYTHON_0_4,
    PYTHON_0_5,
    PYTHON_0_6,
    PYTHON_0_7,
    PYTHON_0_8,
    PYTHON_0_9,
    needs_0_3,
    needs_0_4,
    needs_0_5,
    needs_0_6,
    needs_0_7,
    needs_0_8,
    needs_0_9,
    needs_release,
)

pytestmark = pytest.mark.cluster

start = test_upgrade_expiry.start
COMMITS_OF_0_3 = 6  # accept, grant, begin, step, finish, end
COMMITS = 3


def leave_after_each_commit(node: Any, commits_count: int) -> dict[str, tuple[bool, bool]]:
    """Return by id whether each task fails, and whether its result is saved."""
    cases = [(fails, count) for fails in (False, True) for count in range(1, commits_count + 1)]
    tasks = {node("enqueue", *case): case for case in cases}
    until(lambda: all(node("is_cut", each) for each in tasks))
    return {each: (fails, node("is_saved", each)) for each, (fails, _) in tasks.items()}


def finish(node: Any, tasks: dict[str, tuple[bool, bool]]) -> None:
    """Only a task whose result was not saved runs, and once."""
    ends = {each: ["FAILED", "ValueError"] if fails else ["SUCCESSFUL"] for each, (fails, _) in tasks.items()}
    until(lambda: {each: node("status", each) for each in tasks} == ends)
    until(lambda: all(status == "failed" for _, status in node("open_jobs").values()))
    assert sorted(node("has_run")) == sorted(each for each, (_, is_saved) in tasks.items() if not is_saved)
    assert len(set(tasks.values())) == 4


def check_listed(node: Any, tasks: dict[str, tuple[bool, bool]]) -> None:
    statuses = {each: "FAILED" if fails else "SUCCESSFUL" for each, (fails, _) in tasks.items()}
    until(lambda: node("listed") == statuses)
    assert {name for name, _ in node("open_jobs").values()} == {"tests.support.upgrade.tasks_node.work"}


@pytest.mark.parametrize(
    ("python", "commits_count"),
    [
        pytest.param(PYTHON_0_3, COMMITS_OF_0_3, id="0.3.0", marks=needs_0_3),
        pytest.param(PYTHON_0_4, COMMITS, id="0.4.0", marks=needs_0_4),
        pytest.param(PYTHON_0_5, COMMITS, id="0.5.0", marks=needs_0_5),
        pytest.param(PYTHON_0_6, COMMITS, id="0.6.0", marks=needs_0_6),
        pytest.param(PYTHON_0_7, COMMITS, id="0.7.0", marks=needs_0_7),
        pytest.param(PYTHON_0_8, COMMITS, id="0.8.0", marks=needs_0_8),
        pytest.param(PYTHON_0_9, COMMITS, id="0.9.0", marks=needs_0_9),
    ],
)
@pytest.mark.parametrize("start", ["sqlite"], indirect=True)
def test_tasks_of_an_earlier_release_are_finished(start: Any, tmp_path: Path, python: str, commits_count: int) -> None:
    (tmp_path / "broken").touch()
    with start(python, free_name("old"), program="tasks_node") as old:
        tasks = leave_after_each_commit(old, commits_count)
    with start(NEW, free_name("new"), program="tasks_node") as new:
        finish(new, tasks)
        check_listed(new, tasks)


@needs_release
@pytest.mark.parametrize("start", ["sqlite"], indirect=True)
def test_each_release_finishes_the_tasks_that_the_other_has_left(start: Any, tmp_path: Path) -> None:
    run = partial(start, program="tasks_node")
    old_name, new_name = free_name("old"), free_name("new")
    (tmp_path / "broken").touch()
    with run(OLD, old_name) as old:
        of_old = leave_after_each_commit(old, COMMITS)
    with run(NEW, new_name) as new:
        finish(new, of_old)
        check_listed(new, of_old)
        of_new = leave_after_each_commit(new, COMMITS)
    with run(OLD, old_name) as old:
        finish(old, of_new)
        (tmp_path / "broken").unlink()
        with run(NEW, new_name, old_name) as new:
            until(lambda: old("members") == new("members") == 2)
            earlier = old("has_run")
            mixed = [node("enqueue") for node in (old, new) * 25]
            until(lambda: all(old("status", each) == ["SUCCESSFUL"] for each in mixed))
            assert sorted(old("has_run") + new("has_run")) == sorted(earlier + mixed)
            assert new("has_run") and old("has_run") != earlier
