"""The command ``upgrade`` while no node runs. With nodes: tests/cluster/test_upgrade.py."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from zmqcluster.__main__ import main
from zmqcluster.stores.sqlite.store import SqliteStore


@pytest.fixture
def run_dir() -> Iterator[str]:
    with TemporaryDirectory(dir="/tmp") as folder:  # a short path, as sockets need
        yield folder


async def create(file: Path) -> None:
    store = SqliteStore(file)
    await store.identity()
    await store.close()


def test_check_changes_nothing_and_the_upgrade_can_be_repeated(tmp_path: Path, run_dir: str, capsys) -> None:
    asyncio.run(create(tmp_path / "state.db"))
    command = ["upgrade", "--store", str(tmp_path / "state.db"), "--run-dir", run_dir]
    for options, stages in [(["--check"], ["new"]), ([], ["new", "upgraded"]), ([], ["upgraded"])]:
        assert main([*command, *options]) == 0
        lines = capsys.readouterr().out.splitlines()
        assert [line.split()[1] for line in lines if line.startswith("stage:")] == stages
    assert "no rollback" in lines[-1]


@pytest.mark.parametrize(("store", "problem"), [("copies", "needs no upgrade"), ("missing.db", "there is no file")])
def test_a_store_that_cannot_be_upgraded_is_named(store: str, problem: str, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["upgrade", "--store", store]) == 2
    assert problem in capsys.readouterr().err and not list(tmp_path.iterdir())
