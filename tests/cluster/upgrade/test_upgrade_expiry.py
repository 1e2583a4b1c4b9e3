"""Expiry on SQLite and PostgreSQL, beside a node of the last release, and in a store of 0.2.0. See test_upgrade.py."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.cookie import COOKIE
from tests.support.durable.quick_expiry import LAST
from tests.support.node_process import ROOT, free_name
from tests.support.postgres_server import new_database_for_all_releases
from tests.support.releases import NEW, OLD, PYTHON_0_2, needs_0_2, needs_release

pytestmark = pytest.mark.cluster

MANY, WITHIN_S = 5 * LAST, 60


@pytest.fixture(params=["sqlite", "postgres"])
def start(request: pytest.FixtureRequest, tmp_path: Path) -> Any:
    store = new_database_for_all_releases() if request.param == "postgres" else str(tmp_path / "state.db")
    (tmp_path / "tests").symlink_to(ROOT / "tests")  # in ROOT, an earlier release would import this one

    @contextmanager
    def start(python: str, *names: str, program: str = "expiry_node") -> Iterator[Callable[..., Any]]:
        def ask(*request: object) -> Any:
            print(json.dumps(request), file=node.stdin, flush=True)
            return json.loads(node.stdout.readline())

        command = [python, "-c", f"from tests.support.upgrade.{program} import main; main()", store, *names]
        pipe, environment = subprocess.PIPE, os.environ | {"ZMQCLUSTER_COOKIE": COOKIE}
        with subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=pipe, stdout=pipe, text=True) as node:
            try:
                yield ask
                node.stdin.close()
                assert node.wait(WITHIN_S) == 0
            finally:
                node.kill()

    return start


def until(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + WITHIN_S
    while not condition():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


def has_expired(rows: dict[str, int]) -> bool:
    return rows.keys() == {"zc.replies"} and LAST <= rows["zc.replies"] <= 2 * LAST


def check_last_replies(node: Callable[..., Any], name: str, count: int) -> None:
    """They answer without running, and the next call runs."""
    assert node("add", name, count - LAST, count + 1) == list(range(count - LAST + 1, count + 2))


def test_rows_of_awake_and_sleeping_workers_expire(start: Any) -> None:
    with start(NEW, free_name("new")) as node:
        for name in ("awake", "asleep"):
            node("add", name, 0, MANY)
            node("run_job", name)
        node("close", "asleep")
        for name in ("awake", "asleep"):
            until(lambda name=name: has_expired(node("rows", name)))
            check_last_replies(node, name, MANY)


@needs_release
def test_rows_expire_beside_the_last_release_and_after_a_rollback(start: Any) -> None:
    old_name, new_name = free_name("old"), free_name("new")
    with start(OLD, old_name) as old:
        old("rows", "x")  # it creates the store
        with start(NEW, new_name, old_name) as new:
            until(lambda: new("peers"))
            for name, node in zip("wxyz", (old, new) * 2, strict=True):
                node("add", name, 0, MANY)
                node("run_job", name)
            for name in "wxyz":
                until(lambda name=name: has_expired(new("rows", name)))
        for name in "wxyz":
            check_last_replies(old, name, MANY)


@needs_0_2
def test_rows_that_0_2_has_written_expire(start: Any) -> None:
    with start(PYTHON_0_2, free_name("old")) as old:
        old("add", "old", 0, MANY)
        old("run_job", "old")
    with start(NEW, free_name("new")) as new:
        until(lambda: "zc.jobs.ended" not in new("rows", "old"))
        check_last_replies(new, "old", MANY)
        new("add", "old", MANY, 2 * MANY)
        new("close", "old")
        until(lambda: has_expired(new("rows", "old")))
        check_last_replies(new, "old", 2 * MANY)
