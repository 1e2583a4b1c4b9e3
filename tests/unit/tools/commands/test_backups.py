"""``backup`` and ``restore`` copy all rows as of one commit, and refuse what would lose states."""

import asyncio
import gzip
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.postgres_server import new_database
from zmqcluster.__main__ import main
from zmqcluster.errors import ConfigError
from zmqcluster.stores.backup import BackupRow
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.postgres import backup as postgres_backup
from zmqcluster.stores.sqlite import backup as sqlite_backup
from zmqcluster.stores.store import Change, Key

ROWS = [
    *((Key("donors", f"é {number}"), 1, b"\0\xff%d" % number, None) for number in range(250)),
    (Key("bells", "due"), 3, bytes(100_000), 500),
    (Key("zc.repeats", "bells"), 1, b"note", None),
]


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@pytest.fixture(params=["sqlite", "postgres"])
def store(request: pytest.FixtureRequest) -> str:
    return "state.db" if request.param == "sqlite" else new_database()


def fill(name: str, state: bytes | None = None) -> None:
    async def save() -> None:
        store = open_store(name)
        assert store is not None
        changes = [Change(key, "a", 0, version, state or own, wake_ms) for key, version, own, wake_ms in ROWS]
        assert all(await store.save([*changes, Change(Key("donors", "forgotten"), "a", 0, 1, None)]))
        await store.close()

    asyncio.run(save())


def rows_of(name: str) -> Iterator[BackupRow]:
    items = sqlite_backup.read_rows(Path(name)) if name.endswith(".db") else postgres_backup.read_rows(name)
    return (item for item in items if type(item) is tuple)


def content(rows: Iterator[BackupRow] | list[BackupRow]) -> list[object]:
    return sorted((Key(kind, name), *rest) for kind, name, _, *rest in rows)


def test_all_kinds_alarms_and_notes_come_back(store: str, capsys: pytest.CaptureFixture[str]) -> None:
    fill(store)
    assert main(["backup", "monday.db", "--store", store]) == 0
    assert capsys.readouterr().out == "monday.db has 251 states: 1 bells, 250 donors\n"
    assert [(file.name, file.stat().st_mode & 0o777) for file in Path().glob("monday*")] == [("monday.db", 0o600)]
    fill(store, b"later")
    latest = max(revision for _, _, revision, *_ in rows_of(store))
    assert main(["restore", "monday.db", "--store", store]) == 2
    assert "251 server(s)" in capsys.readouterr().err
    assert {row[4] for row in rows_of(store)} == {b"later"}
    assert main(["restore", "monday.db", "--store", store, "--replace"]) == 0
    assert content(rows_of(store)) == sorted(ROWS)
    assert min(revision for _, _, revision, *_ in rows_of(store)) > latest


def test_a_backup_does_not_see_a_commit_that_is_made_meanwhile(store: str) -> None:
    fill(store)
    rows = rows_of(store)
    first = next(rows)
    fill(store, b"later")
    assert content([first, *rows]) == sorted(ROWS)


def test_a_restore_that_fails_halfway_changes_nothing(store: str) -> None:
    def rows() -> Iterator[BackupRow]:
        yield from ((*key, 1, 1, b"restored", None) for key, *_ in ROWS)
        raise ConfigError("damaged")

    fill(store)
    with pytest.raises(ConfigError, match="damaged"):
        if store.endswith(".db"):
            sqlite_backup.restore_rows(Path(store), rows(), may_replace=True)
        else:
            postgres_backup.restore_rows(store, rows(), may_replace=True)
    assert content(rows_of(store)) == sorted(ROWS)


def test_a_store_that_was_never_used_gives_no_empty_backup(store: str) -> None:
    assert main(["backup", "monday.db", "--store", store]) == 2
    assert not list(Path().iterdir())


@pytest.mark.parametrize(
    ("change", "told"),
    [
        (gzip.compress, "compressed"),
        (lambda _: b"", "empty"),
        (lambda _: b"PGDMP\1", "pg_restore"),
        (lambda _: b'{"kind": "donors"}', "states --import"),
        (lambda whole: whole[:-10], "incomplete"),
        (lambda whole: whole[:-8192], "incomplete"),
        (lambda whole: whole[:8192] + b"\xff" * 8192 + whole[16384:], "damaged"),
    ],
)
def test_a_file_that_is_no_whole_backup_is_refused(
    change: Callable[[bytes], bytes], told: str, capsys: pytest.CaptureFixture[str]
) -> None:
    fill("good.db")
    Path("bad.db").write_bytes(change(Path("good.db").read_bytes()))
    assert main(["restore", "bad.db", "--store", "state.db"]) == 2
    assert told in capsys.readouterr().err
    assert not Path("state.db").exists()


@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        ("backup other.db --store state.db", "overwrites nothing"),
        ("backup missing/monday.db --store state.db", "no folder"),
        ("backup monday.db", "which store?"),
        ("backup monday.db --store copies", "states KIND --all --node"),
        ("backup postgresql://app:secret@db/shop", "name a file"),
        ("restore state.db --store state.db --replace", "the store itself"),
        ("restore other.db --store state.db --replace", "no tables of zmqcluster"),
        ("restore monday.db --store state.db --replace", "no file"),
    ],
)
def test_a_mistake_is_named_and_changes_nothing(arguments: str, told: str, capsys: pytest.CaptureFixture[str]) -> None:
    fill("state.db")
    with closing(sqlite3.connect("other.db")) as other:
        other.execute("CREATE TABLE own (number)")
    assert main(arguments.split()) == 2
    error = capsys.readouterr().err
    assert told in error and "secret" not in error
    assert content(rows_of("state.db")) == sorted(ROWS)


def test_a_password_among_unknown_arguments_is_not_shown(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["backup", "monday.db", "--url", "postgresql://app:secret@db/shop"])
    assert "unrecognized arguments: --url postgresql://app@db/shop" in capsys.readouterr().err
