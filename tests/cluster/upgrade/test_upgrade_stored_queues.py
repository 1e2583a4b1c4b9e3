"""The first ``enqueue`` migrates a store, also one of 0.6, which has no stored queues."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.postgres_server import new_database, pgbouncer
from tests.support.readme import ROOT
from tests.support.releases import NEW, PYTHON_0_6, needs_0_6
from tests.support.stores.either_store import execute

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

PROGRAM = ROOT / "tests/support/upgrade/queues_program.py"
PROGRAMS_COUNT = 3


@pytest.fixture(params=["sqlite", "postgres", "pgbouncer"])
def store(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    monkeypatch.chdir(tmp_path)
    direct = "docs.db" if request.param == "sqlite" else new_database()
    through = pgbouncer if request.param == "pgbouncer" else nullcontext
    with TemporaryDirectory(dir="/tmp") as run_dir, through(direct) as address:
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", run_dir)
        yield address


@contextmanager
def programs(python: str, action: str, store: str, count: int = 1) -> Iterator[list[str]]:
    """They are ready in the block, and get their line at its end. The list then has the words that they print."""
    arguments = [python, "-I", PROGRAM, action, store]
    with ExitStack() as stack:
        processes = []
        for _ in range(count):
            process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        assert [process.stdout.readline() for process in processes] == ["ready\n"] * count
        words: list[str] = []
        yield words
        for process in processes:
            print(file=process.stdin, flush=True)
        for process in processes:
            words += process.stdout.read().split()
            assert process.wait() == 0


def enqueue_together(store: str) -> None:
    with programs(NEW, "enqueue", store, PROGRAMS_COUNT):
        pass
    counts = [execute(store, f"SELECT count(*) FROM zmqcluster_{each}")[0][0] for each in ("messages", "tasks")]
    assert counts == [PROGRAMS_COUNT, 0]


def test_programs_that_start_together_create_one_store(store: str) -> None:
    enqueue_together(store)
    assert execute(store, "SELECT count(*) FROM zmqcluster_store") == [(1,)]


@needs_0_6
def test_a_store_of_0_6_gets_stored_queues_and_keeps_its_workers(store: str) -> None:
    with programs(PYTHON_0_6, "donate", store) as before:
        assert execute(store, "SELECT migrations FROM zmqcluster_store") == [(6,)]
    enqueue_together(store)
    with programs(NEW, "donate", store) as after:
        pass
    assert int(after[0]) == int(before[-1]) + 1
