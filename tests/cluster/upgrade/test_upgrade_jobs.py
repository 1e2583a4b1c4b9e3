"""The jobs of an unchanged program beside a node of the last release, and after a rollback. See test_upgrade.py."""

from __future__ import annotations

import subprocess
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.upgrade import test_upgrade_expiry
from tests.cluster.upgrade.test_upgrade_expiry import until
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, needs_release

pytestmark = [pytest.mark.cluster, needs_release]

start = test_upgrade_expiry.start
SIZES, SORTS = {"inline": 0, "rows": 500}, ("failed", "retrying", "held", "raced")


@pytest.fixture
def run(start: Any, tmp_path: Path) -> Any:
    for name in ("failed is down", "retrying is down", "effects"):
        (tmp_path / name).touch()
    return partial(start, program="jobs_node")


def test_jobs_survive_a_rollback_and_the_next_upgrade(run: Any, tmp_path: Path) -> None:
    def effects() -> Counter[str]:
        return Counter(line.split()[1] for line in (tmp_path / "effects").read_text().splitlines())

    def ask(node: Any, command: str, sort: str) -> set[object]:
        return {node("command", key, command, ids[key, sort]) for key in SIZES}

    def statuses(node: Any, sort: str) -> set[str | None]:
        return {node("statuses", key).get(ids[key, sort]) for key in SIZES}

    old_name, new_name = free_name("old"), free_name("new")
    with run(NEW, new_name) as new:
        ids = {(key, sort): new("begin", key, sort, size) for key, size in SIZES.items() for sort in SORTS}
        until(lambda: effects()["last"] == 4 and statuses(new, "retrying") == {"retrying"})
        assert ask(new, "result", "failed") == {"JobFailed"}
    (tmp_path / "reworded").touch()
    with run(NEW, new_name) as new:
        until(lambda: statuses(new, "held") == {"waiting"})
    for name in ("reworded", "failed is down", "retrying is down"):
        (tmp_path / name).unlink()
    (tmp_path / "open").touch()
    with run(OLD, old_name) as old:
        assert [ask(old, "result", sort) for sort in SORTS] == [{"JobFailed"}, {"retrying"}, {"held"}, {"raced"}]
        assert [old("statuses", key) for key in SIZES] == [{}, {}]
    assert not effects()["failed"]
    with run(NEW, new_name) as new:
        assert new("listed") == {ids[key, "failed"]: "failed" for key in SIZES}
        assert ask(new, "retry", "failed") == {True}
        assert [ask(new, "result", sort) for sort in SORTS] == [{sort} for sort in SORTS]
    assert [effects()[name] for name in ("first", *SORTS)] == [8, 2, 2, 2, 2]


def test_each_release_lists_cancels_and_awaits_the_jobs_of_the_other(run: Any, tmp_path: Path) -> None:
    old_name, new_name = free_name("old"), free_name("new")
    with run(OLD, old_name) as old:
        old("host", "first")  # it creates the store
        with run(NEW, new_name, old_name) as new:
            until(lambda: old("members") == new("members") == 2)
            keys = {new("host", str(number)): str(number) for number in range(30)}
            for caller, key in ((new, keys[old_name]), (old, keys[new_name])):
                failed, cancelled = (caller("begin", key, sort) for sort in SORTS[:2])
                until(partial(has_statuses, caller, key, {cancelled: "retrying"}))
                assert new("listed")[cancelled] == old("listed")[cancelled] == "retrying"
                assert caller("command", key, "cancel", cancelled) is None
                assert caller("command", key, "result", cancelled) == "JobCancelled"
                assert caller("command", key, "result", failed) == "JobFailed"
            moved = old("begin", key, "retrying")
            until(partial(has_statuses, old, key, {moved: "retrying"}))
        (tmp_path / "retrying is down").unlink()
        (tmp_path / "open").touch()
        (tmp_path / "failed is down").unlink()
        assert old("command", key, "retry", failed) is True
        assert [old("command", key, "result", each) for each in (moved, failed)] == ["retrying", "failed"]


@pytest.mark.parametrize("phases", [["begin"], ["begin", "continue"]])
def test_the_last_release_finishes_jobs_with_all_optional_fields(phases: list[str], tmp_path: Path) -> None:
    """They have excused losses, a full fingerprint and declined grants, and then tickets that keep an earlier place."""
    def effects_of(python: str, phase: str) -> list[str]:
        program = Path(__file__).parents[2] / "support" / "upgrade" / "troubled_jobs.py"
        return subprocess.check_output([python, program, phase], cwd=tmp_path, text=True, timeout=60).split()

    before = [effect for phase in phases for effect in effects_of(NEW, phase)]
    after = effects_of(OLD, "finish")
    assert "after-bound" in after
    assert sorted(before + after) == ["1", "2", "3", "4", "after-bound", "bound"]


def has_statuses(node: Any, key: str, expected: dict[str, str]) -> bool:
    return node("statuses", key) == expected
