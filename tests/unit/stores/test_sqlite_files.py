"""What people and other programs do to the files of a SQLite store: they read, copy, overwrite and delete them."""

import asyncio
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.unit.stores.test_sqlite import small_disk
from zmqcluster.errors import ConfigError
from zmqcluster.stores.sqlite import executor
from zmqcluster.stores.sqlite import pin as sqlite_pin
from zmqcluster.stores.sqlite.file import SqliteFile
from zmqcluster.stores.sqlite.store import SqliteStore
from zmqcluster.stores.store import Change, Key, RevisionsWentBack

KEY = Key("donors", "aisha")
QUERY = "import sqlite3, sys; d = sqlite3.connect(sys.argv[1]); print(*d.execute(sys.argv[2]).fetchone()); d.close()"
STATE = "SELECT CAST(state AS TEXT) FROM zmqcluster_state WHERE name = 'aisha'"
OLD_TABLES = """
PRAGMA journal_mode=WAL;
CREATE TABLE zmqcluster_store (id TEXT NOT NULL, format INTEGER NOT NULL);
INSERT INTO zmqcluster_store VALUES ('old', 1);
CREATE TABLE zmqcluster_state (
    kind TEXT NOT NULL, name TEXT NOT NULL, revision INTEGER NOT NULL, writer TEXT NOT NULL, version INTEGER NOT NULL,
    state BLOB, wake_ms INTEGER, PRIMARY KEY (kind, name)
) WITHOUT ROWID;
CREATE INDEX zmqcluster_alarms ON zmqcluster_state (kind, wake_ms) WHERE wake_ms IS NOT NULL;
INSERT INTO zmqcluster_state VALUES ('donors', 'aisha', 7, 'a', 1, CAST('1' AS BLOB), 500);
INSERT INTO zmqcluster_state VALUES ('donors', 'large', 7, 'a', 1, zeroblob(2000000), NULL);
"""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "data").mkdir()
    return tmp_path / "data" / "s.db"


@pytest.fixture(autouse=True)
def never_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(executor, "IDLE_S", 3600.0)


def elsewhere(path: Path, query: str = STATE) -> str:
    """Return the answer of another process, which opens and closes the file."""
    return subprocess.check_output([sys.executable, "-Sc", QUERY, path, query], text=True).strip()


async def save(store: SqliteStore, state: bytes, key: Key = KEY) -> None:
    assert await store.save([Change(key, "a", 0, 1, state)]) == [True]


def use(path: Path, state: bytes | None = None) -> bytes | None:
    """Open the store, save a state if one is given, and return what it has."""

    async def main() -> bytes | None:
        store = SqliteStore(path)
        try:
            if state is not None:
                await save(store, state)
            return (await store.load([KEY]))[0].state
        finally:
            await store.close()

    return asyncio.run(main())


def write_and_be_killed(path: Path, state: str, then: str = "") -> None:
    program = f"""
import os, pathlib, sqlite3, sys
from zmqcluster.stores.sqlite.file import SqliteFile
file = SqliteFile(pathlib.Path(sys.argv[1]))
with file.transaction() as database:
    database.execute("UPDATE zmqcluster_state SET state = ?", (b"{state}",))
{then}
os.kill(os.getpid(), 9)
"""
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == -signal.SIGKILL


@pytest.mark.parametrize("has_lasting_locks", [True, False])
def test_a_program_that_zips_its_folder_loses_nothing(
    path: Path, has_lasting_locks: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_lasting_locks:
        monkeypatch.setattr(sqlite_pin, "HAS_LASTING_LOCKS", False)  # as on macOS

    async def main() -> None:
        store = SqliteStore(path)
        for number in range(3):
            await save(store, b"%d" % number)
            shutil.make_archive(str(path.parent.with_name("backup")), "zip", path.parent)
            assert elsewhere(path) == str(number)
        await store.close()

    asyncio.run(main())


def test_a_connection_of_the_program_keeps_its_locks_when_the_store_is_closed(path: Path) -> None:
    use(path, b"1")
    with closing(sqlite3.connect(path, isolation_level=None)) as own:
        own.execute("CREATE TABLE own (number)")
        use(path, b"2")
        assert elsewhere(path) == "2"
        own.execute("INSERT INTO own VALUES (5)")
        assert elsewhere(path, "SELECT count(*) FROM own") == "1"


def test_a_log_that_is_deleted_under_two_nodes_loses_nothing(path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        one, other = SqliteStore(path), SqliteStore(path)
        await save(other, b"0", Key("donors", "omar"))
        await save(one, b"1")
        Path(f"{path}-wal").unlink()
        await save(one, b"2")
        await save(other, b"3")
        assert elsewhere(path, "SELECT group_concat(CAST(state AS TEXT)) FROM zmqcluster_state") == "0,3"
        await other.close()
        await save(one, b"4", Key("donors", "omar"))
        for suffix in ("-wal", "-shm"):
            Path(f"{path}{suffix}").unlink()
        await save(one, b"5")
        assert elsewhere(path, "SELECT group_concat(CAST(state AS TEXT)) FROM zmqcluster_state") == "4,5"
        await one.close()

    asyncio.run(main())
    assert "s.db-wal was deleted" in caplog.text


def test_the_file_of_an_idle_store_is_complete(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(executor, "IDLE_S", 0.02)

    async def main() -> None:
        store = SqliteStore(path)
        for state in ("1", "2"):
            await save(store, state.encode())
            async with asyncio.timeout(30):
                while Path(f"{path}-wal").stat().st_size:
                    await asyncio.sleep(0.01)
            assert elsewhere(shutil.copy(path, path.with_name(f"copy{state}.db"))) == state
        await store.close()

    asyncio.run(main())


def test_a_reader_does_not_make_writers_wait_for_the_idle_checkpoint(path: Path) -> None:
    with closing(SqliteFile(path)) as file, closing(sqlite3.connect(path, isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM zmqcluster_store").fetchall()
        with file.transaction() as database:
            database.execute("UPDATE zmqcluster_store SET id = 'new'")
        assert not file.complete_if_idle(0)
        reader.execute("COMMIT")
        assert file.complete_if_idle(0)


def test_neither_a_query_nor_the_idle_checkpoint_waits_for_a_writer_that_is_stopped(path: Path) -> None:
    with closing(SqliteFile(path)) as file, closing(SqliteFile(path)) as other:
        for name in ("in the file", "in the log"):
            assert other.complete_if_idle(0)
            with other.transaction() as database:
                database.execute("UPDATE zmqcluster_store SET id = ?", (name,))
        with other.transaction():
            assert not file.complete_if_idle(0)
            assert file.reader().execute("SELECT id FROM zmqcluster_store").fetchall() == [("in the log",)]


def test_a_file_without_room_for_its_migration_still_works() -> None:
    with small_disk() as folder:
        path = folder / "s.db"
        with closing(sqlite3.connect(path)) as old:
            old.executescript(OLD_TABLES.replace("2000000", "400000"))
        with pytest.raises(ConfigError, match="free bytes"):
            migrate(path)
        assert use(path) == b"1" and use(path, b"2") == b"2"


def test_an_old_log_is_not_applied_to_a_backup_that_was_copied_over_the_file(path: Path) -> None:
    use(path, b"good")
    backup = shutil.copy(path, path.with_name("backup.db"))
    write_and_be_killed(path, "mistake")
    shutil.copy(backup, path)
    for _ in range(2):
        with pytest.raises(ConfigError, match=r"was overwritten.* delete s\.db-wal to continue from the new file"):
            use(path)
    Path(f"{path}-wal").unlink()
    assert use(path) == b"good"


def test_a_file_whose_time_has_changed_is_used_after_the_other_advice(path: Path) -> None:
    use(path, b"1")
    write_and_be_killed(path, "2")
    os.utime(path, (1, 1))
    with pytest.raises(ConfigError, match=r"s\.db-lock if only the time"):
        use(path)
    Path(f"{path}-lock").unlink()
    assert use(path) == b"2"


@pytest.mark.parametrize("then", ["", "sqlite3.connect(sys.argv[1]).execute('PRAGMA wal_checkpoint')"])
def test_the_log_of_a_killed_node_counts_also_in_copies_of_its_folder(path: Path, then: str) -> None:
    """With ``then`` the file was changed by a checkpoint without a note, as those of earlier releases."""
    use(path, b"1")
    write_and_be_killed(path, "2", then)
    for copy in (shutil.copy, shutil.copy2):
        folder = shutil.copytree(path.parent, path.parent.with_name(copy.__name__), copy_function=copy)
        assert use(folder / path.name) == b"2"
    assert use(path) == b"2"


def test_a_file_that_is_overwritten_under_a_node_is_neither_used_nor_damaged(path: Path) -> None:
    use(path, b"good")
    backup = shutil.copy(path, path.with_name("backup.db"))

    async def main() -> None:
        store = SqliteStore(path)
        await save(store, b"mistake")
        path.write_bytes(backup.read_bytes())
        os.utime(path, (1, 1))  # as cp -p does; the clock of files may not have advanced
        for request in (save(store, b"next"), store.load([KEY])):
            with pytest.raises(OSError, match="was overwritten"):
                await request
        await store.close()

    asyncio.run(main())
    assert path.read_bytes() == backup.read_bytes()


def test_a_restore_is_noticed_after_the_mark_of_a_start_has_come_and_gone(path: Path) -> None:
    async def main() -> None:
        store = SqliteStore(path)
        await save(store, b"good")
        with closing(sqlite3.connect(path)) as live, closing(sqlite3.connect(":memory:")) as backup:
            live.backup(backup)
            await save(store, b"mistake")
            for mark in (b"begun", None):
                assert await store.save([Change(Key("zc.starts", "1"), "start", 0, 1, mark)]) == [True]
            backup.backup(live)
        with pytest.raises(RevisionsWentBack):
            await save(store, b"undone")
        await store.close()

    asyncio.run(main())


@pytest.mark.parametrize("request_name", ["save", "check"])
@pytest.mark.parametrize("last", [KEY, Key("donors", "new")])
def test_a_restore_with_the_tools_of_sqlite_is_noticed_once(path: Path, last: Key, request_name: str) -> None:
    async def main() -> None:
        store = SqliteStore(path)
        await save(store, b"good")
        with closing(sqlite3.connect(path)) as live, closing(sqlite3.connect(":memory:")) as backup:
            live.backup(backup)
            await save(store, b"mistake", last)
            backup.backup(live)
        assert await store.save([Change(Key("donors", "other"), "forget", 0, 1, None)]) == [True]
        with pytest.raises(RevisionsWentBack, match=last.name):
            await getattr(store, request_name)([Change(KEY, "a", 0, 1, b"undone")])
        assert (await store.load([KEY]))[0].state == b"good"
        await save(store, b"next")
        await store.close()

    asyncio.run(main())


def migrate(path: Path) -> None:
    async def main() -> None:
        store = SqliteStore(path)
        try:
            await store.migrate()
        finally:
            await store.close()

    asyncio.run(main())


def test_a_file_of_an_earlier_release_is_migrated_under_its_open_connection(path: Path) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as old:
        old.executescript(OLD_TABLES)
        old.executescript(
            "CREATE VIEW own AS SELECT name FROM zmqcluster_state; CREATE INDEX w ON zmqcluster_state (writer)"
        )
        rows = old.execute("SELECT * FROM zmqcluster_state ORDER BY name").fetchall()
        migrate(path)
        assert use(path) == b"1"
        assert old.execute("SELECT * FROM zmqcluster_state ORDER BY name").fetchall() == rows
        assert old.execute("SELECT count(rowid) FROM zmqcluster_state").fetchone() == (2,)
        assert old.execute("SELECT id, format FROM zmqcluster_store").fetchall() == [("old", 2)]
        assert old.execute("SELECT count(*) FROM own").fetchone() == (2,)
        names = {name for (name,) in old.execute("SELECT name FROM sqlite_master WHERE sql GLOB '*_state*'")}
        assert names == {"zmqcluster_state", "zmqcluster_alarms", "own", "w"}


@pytest.mark.skipif(not Path("/proc/self/io").exists(), reason="it takes Linux to count the bytes that are read")
@pytest.mark.parametrize("is_migrated", [False, True])
def test_a_change_does_not_read_a_large_state_beside_it(path: Path, is_migrated: bool) -> None:
    def read_bytes() -> int:
        return int(Path("/proc/self/io").read_text().split()[1])

    async def main() -> None:
        store = SqliteStore(path)
        await save(store, bytes(10_000_000), Key("donors", "large"))
        await save(store, b"1")
        before = read_bytes()
        for name in ("aisha", "kim", "zed"):
            await save(store, b"2", Key("donors", name))
        assert read_bytes() - before < 1_000_000
        await store.close()

    if is_migrated:
        with closing(sqlite3.connect(path)) as old:
            old.executescript(OLD_TABLES)
        migrate(path)
    asyncio.run(main())


@pytest.mark.parametrize(("umask", "mode"), [(0o022, 0o600), (0o027, 0o600), (0o002, 0o660), (0o000, 0o666)])
def test_new_store_can_be_read_only_by_those_who_may_write(path: Path, umask: int, mode: int) -> None:
    before = os.umask(umask)
    try:
        with closing(SqliteFile(path)):
            modes = [Path(f"{path}{ending}").stat().st_mode & 0o777 for ending in ("", "-wal", "-shm")]
    finally:
        os.umask(before)
    assert modes == [mode] * 3


def test_existing_store_keeps_its_mode(path: Path) -> None:
    path.touch()
    path.chmod(0o644)
    SqliteFile(path).close()
    assert path.stat().st_mode & 0o777 == 0o644
