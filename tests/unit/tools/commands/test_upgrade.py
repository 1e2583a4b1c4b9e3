"""The command ``upgrade``."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.unit.stores.test_sqlite_files import OLD_TABLES
from zmqcluster.__main__ import main
from zmqcluster.stores.migrations import MIGRATIONS


@pytest.fixture
def run_dir() -> Iterator[str]:
    with TemporaryDirectory(dir="/tmp") as folder:  # a short path, as sockets need
        yield folder


def create(file: Path) -> None:
    with closing(sqlite3.connect(file)) as old:
        old.executescript(OLD_TABLES)


def dump(file: Path) -> list[str]:
    with closing(sqlite3.connect(file)) as database:
        return list(database.iterdump())


def test_the_upgrade_applies_all_migrations_and_can_be_repeated(tmp_path: Path, capsys) -> None:
    create(tmp_path / "state.db")
    for options in ([], [], ["--check"]):
        assert main(["upgrade", "--store", str(tmp_path / "state.db"), *options]) == 0
        last = capsys.readouterr().out.splitlines()[-1]
        assert last.startswith("stage: upgraded") and "format 2" in last
        assert f"{len(MIGRATIONS)} of {len(MIGRATIONS)} migrations" in last


@pytest.mark.parametrize("command", ["upgrade --check", "upgrade --sql", "states donors", "mail", "backup copy.db"])
def test_a_command_that_only_reads_changes_no_file(command: str, tmp_path: Path, run_dir: str, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", run_dir)
    create(tmp_path / "old.db")
    (tmp_path / "empty.db").touch()
    before = dump(tmp_path / "old.db")
    main([*command.split(), "--store", "old.db"])
    assert dump(tmp_path / "old.db") == before
    assert main([*command.split(), "--store", "empty.db"]) == 2
    assert not any("zmqcluster" in line for line in dump(tmp_path / "empty.db"))


@pytest.mark.parametrize(("store", "problem"), [("copies", "needs no upgrade"), ("missing.db", "there is no file")])
def test_a_store_that_cannot_be_upgraded_is_named(store: str, problem: str, tmp_path, monkeypatch, capsys) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["upgrade", "--store", store]) == 2
    assert problem in capsys.readouterr().err and not list(tmp_path.iterdir())
