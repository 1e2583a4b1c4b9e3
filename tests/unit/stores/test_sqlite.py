"""SQLite files on bad days: the disk is full, the file is read-only, corrupted, removed, or of another release."""

import asyncio
import fcntl
import os
import shutil
import sqlite3
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.stores.sqlite import file as sqlite_file
from zmqcluster.stores.sqlite import lock as sqlite_lock
from zmqcluster.stores.sqlite.store import SqliteStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.support.system.files import file_system
from zmqcluster.testing.store_contract import KEY, change


async def load(path: Path) -> None:
    store = SqliteStore(path)
    try:
        await store.load([KEY])
    finally:
        await store.close()


@contextmanager
def small_disk() -> Iterator[Path]:
    """A file system of 1 MiB; skips the test where none can be mounted."""
    folder = tempfile.mkdtemp()
    command = ["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", folder]
    try:
        if subprocess.run(command, stderr=subprocess.DEVNULL, check=False).returncode:
            pytest.skip("it takes root on Linux to mount a small disk")
        try:
            yield Path(folder)
        finally:
            subprocess.run(["umount", "-l", folder], check=True)
    finally:
        os.rmdir(folder)


@contextmanager
def other_user() -> Iterator[Path]:
    """A folder in which this process is no root for a while: root may write anywhere."""
    folder = Path(tempfile.mkdtemp(dir="/tmp"))
    is_root = os.geteuid() == 0
    if is_root:
        shutil.chown(folder, "nobody")
        os.seteuid(folder.stat().st_uid)
    try:
        yield folder
    finally:
        if is_root:
            os.seteuid(0)
        shutil.rmtree(folder)


def test_two_nodes_of_a_host_share_a_file_and_it_is_read_again_later(tmp_path: Path) -> None:
    async def main() -> None:
        one, other = SqliteStore(tmp_path / "s.db"), SqliteStore(tmp_path / "s.db")
        names = [Key("k", str(number)) for number in range(50)]
        writers = {"one": one, "other": other}
        saving = [store.save([change(name, 0, b"x", key)]) for key in names for name, store in writers.items()]
        accepted = [each for (each,) in await asyncio.gather(*saving)]
        assert accepted.count(True) == len(names)
        await one.close()
        await other.close()
        again = SqliteStore(tmp_path / "s.db")
        assert {saved.state for saved in await again.load(names)} == {b"x"}
        await again.close()

    asyncio.run(main())


def test_a_file_that_cannot_be_used_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"no folder .*missing; create it"):
        asyncio.run(load(tmp_path / "missing" / "s.db"))
    with pytest.raises(ConfigError, match="is a folder"):
        asyncio.run(load(tmp_path))
    (tmp_path / "text.db").write_text("no database, " * 100)
    with pytest.raises(ConfigError, match=r"text\.db is corrupted"):
        asyncio.run(load(tmp_path / "text.db"))
    with closing(sqlite3.connect(tmp_path / "newer.db", isolation_level=None)) as newer:
        newer.execute("CREATE TABLE zmqcluster_store (id TEXT, format INTEGER)")
        newer.execute("INSERT INTO zmqcluster_store VALUES ('x', 99)")
    with pytest.raises(ConfigError, match="later release"):
        asyncio.run(load(tmp_path / "newer.db"))


def test_a_file_of_the_program_keeps_its_own_version(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "app.db")) as database:
        database.execute("PRAGMA user_version=7")

    async def save() -> None:
        store = SqliteStore(tmp_path / "app.db")
        assert await store.save([change("a", 0, b"1")]) == [True]
        await store.close()

    asyncio.run(save())
    with closing(sqlite3.connect(tmp_path / "app.db")) as database:
        assert database.execute("PRAGMA user_version").fetchone() == (7,)


def test_a_full_disk_delays_changes_until_there_is_room() -> None:
    async def main(folder: Path) -> None:
        store = SqliteStore(folder / "s.db")
        assert await store.save([change("a", 0, b"1")]) == [True]
        filler = folder / "filler"
        with pytest.raises(OSError, match="No space"), filler.open("wb", buffering=0) as file:
            while True:
                file.write(bytes(4096))
        many = [change("a", 0, bytes(1000), Key("donors", str(number))) for number in range(100)]
        for _ in range(3):
            with pytest.raises(OSError, match=r"s\.db: .*(full|I/O)"):
                await store.save(many)
        assert (await store.load([KEY]))[0].state == b"1"
        filler.unlink()
        assert all(await store.save(many))
        await store.close()

    with small_disk() as folder:
        asyncio.run(main(folder))


def test_the_log_beside_the_file_stays_small_whatever_the_size_of_the_states(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sqlite_file, "LOG_BYTES_MAX", 100_000)

    async def main() -> None:
        store = SqliteStore(tmp_path / "s.db")
        for _ in range(20):
            assert await store.save([change("a", 0, bytes(50_000))]) == [True]
        assert (tmp_path / "s.db-wal").stat().st_size < 200_000
        await store.close()

    asyncio.run(main())


def test_a_file_that_becomes_read_only_delays_changes(tmp_path: Path) -> None:
    async def main() -> None:
        store = SqliteStore(tmp_path / "s.db")
        assert await store.save([change("a", 0, b"1")]) == [True]
        store._executor.reader().execute("PRAGMA query_only = 1")  # as when the kernel remounts a disk with errors
        with pytest.raises(OSError, match="readonly"):
            await store.save([change("a", 0, b"2")])
        store._executor.reader().execute("PRAGMA query_only = 0")
        assert await store.save([change("a", 0, b"2")]) == [True]
        await store.close()

    asyncio.run(main())


def test_a_file_or_folder_that_cannot_be_written_is_named_at_the_start() -> None:
    with other_user() as folder:
        asyncio.run(load(folder / "s.db"))
        (folder / "s.db-lock").chmod(0o444)
        with pytest.raises(ConfigError, match=r"cannot write to .*s\.db-lock"):
            asyncio.run(load(folder / "s.db"))
        (folder / "s.db").chmod(0o444)
        with pytest.raises(ConfigError, match=r"cannot write to .*s\.db"):
            asyncio.run(load(folder / "s.db"))
        folder.chmod(0o555)
        with pytest.raises(ConfigError, match="cannot write to"):
            asyncio.run(load(folder / "s.db"))
        folder.chmod(0o755)


def test_a_file_that_was_removed_takes_no_changes_until_it_is_back(tmp_path: Path) -> None:
    async def main() -> None:
        store = SqliteStore(tmp_path / "s.db")
        assert await store.save([change("a", 0, b"1")]) == [True]
        (tmp_path / "s.db").rename(tmp_path / "moved.db")
        with pytest.raises(OSError, match="removed or replaced"):
            await store.save([change("a", 0, b"2")])
        (tmp_path / "moved.db").rename(tmp_path / "s.db")
        assert await store.save([change("a", 0, b"2")]) == [True]
        await store.close()

    asyncio.run(main())


def test_a_lock_that_another_process_keeps_is_named_and_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        store = SqliteStore(tmp_path / "s.db")
        assert await store.save([change("a", 0, b"1")]) == [True]
        monkeypatch.setattr(sqlite_lock, "LOCK_S_MAX", 0.002)
        with (tmp_path / "s.db-lock").open("ab") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            with pytest.raises(TimeoutError, match=r"held the lock of .*s\.db-lock .* is it stopped"):
                await store.save([change("a", 0, b"2")])
        assert await store.save([change("a", 0, b"2")]) == [True]
        await store.close()

    asyncio.run(main())


def test_a_network_file_system_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        f"22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n40 22 0:35 / {tmp_path} rw - nfs4 server:/export rw\n"
    )
    assert file_system(Path("/s.db"), mounts) == "ext4"
    assert file_system(tmp_path / "s.db", mounts) == "nfs4"
    assert file_system(tmp_path / "s.db", tmp_path / "no Linux") == ""
    monkeypatch.setattr(sqlite_file, "file_system", lambda _: "nfs4")
    with pytest.raises(ConfigError, match=r"network file system \(nfs4\).*PostgreSQL"):
        asyncio.run(SqliteStore(tmp_path / "s.db").load([KEY]))


def test_a_corrupted_file_says_how_to_recover(tmp_path: Path) -> None:
    async def main() -> None:
        store = SqliteStore(tmp_path / "s.db")
        await store.save([change("a", 0, bytes(3000), Key("donors", str(number))) for number in range(100)])
        await store.close()
        with (tmp_path / "s.db").open("r+b") as file:
            file.seek(5 * 4096)
            file.write(b"\xff" * 50 * 4096)
        store = SqliteStore(tmp_path / "s.db")
        with pytest.raises(ConfigError, match=r"corrupted.*backup"):
            await store.load([Key("donors", str(number)) for number in range(100)])
        await store.close()

    asyncio.run(main())


def test_names_that_json_writes_in_another_way_are_loaded_of_several_kinds_at_once(tmp_path: Path) -> None:
    names = ["a", "a\0b", 'a"\\', "\n\x01", "é😀", "7", "07", "null", ""]
    keys = [Key(kind, name) for name in names for kind in ("donors", "orders")]

    async def main() -> list[bytes | None]:
        store = SqliteStore(tmp_path / "s.db")
        await store.save([Change(key, "writer", 0, 1, repr(key).encode()) for key in keys[1:]])
        found = await store.load(keys)
        await store.close()
        return [saved.state for saved in found]

    assert asyncio.run(main()) == [None, *(repr(key).encode() for key in keys[1:])]


def test_revisions_of_such_names_are_checked_of_several_kinds_at_once(tmp_path: Path) -> None:
    names = ["a", "a\0b", 'a"\\', "\n\x01", "é😀", "7", "07", "null", ""]
    keys = [Key(kind, name) for name in names for kind in ("donors", "orders", "a\0")]

    async def main() -> list[bool]:
        store = SqliteStore(tmp_path / "s.db")
        await store.save([Change(key, repr(key), 0, 1, b"state") for key in keys[1:]])
        answers = await store.check([Change(key, by, 0, 1, b"state") for key in keys for by in (repr(key), "other")])
        await store.close()
        return answers

    assert asyncio.run(main()) == [True, True, *[True, False] * (len(keys) - 1)]


def test_an_old_sqlite_is_refused_at_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 22, 0))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.22.0")
    with pytest.raises(ConfigError, match=r"needs SQLite 3\.24\.0 or later .* has 3\.22\.0"):
        SqliteStore(tmp_path / "s.db")


def test_empty_deleted_and_large_states_are_loaded_among_small_ones(tmp_path: Path) -> None:
    states = [b"", b",-", None, b"\0", b"x" * 3_000, b"last"]
    keys = [Key("donors", str(number)) for number in range(len(states))]

    async def main() -> list[bytes | None]:
        store = SqliteStore(tmp_path / "s.db")
        await store.save([Change(key, "writer", 0, 1, state) for key, state in zip(keys, states, strict=True)])
        found = await store.load(keys)
        await store.close()
        return [saved.state for saved in found]

    assert asyncio.run(main()) == states


def test_a_commit_flushes_the_cache_of_the_drive_on_macos(tmp_path: Path) -> None:
    with closing(sqlite_file.SqliteFile(tmp_path / "s.db")) as file:
        assert [file.reader().execute(f"PRAGMA {name}").fetchone() for name in ("fullfsync", "synchronous")] == [
            (1,),
            (2,),
        ]
