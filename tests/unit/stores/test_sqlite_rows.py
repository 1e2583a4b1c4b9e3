"""Rows and mail in SQLite, beyond the contract: cost, stages beside release 0.1.0, and backups."""

import asyncio
import random
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from tests.unit.stores.test_sqlite_files import OLD_TABLES
from zmqcluster.errors import ConfigError
from zmqcluster.stores import sql_rows
from zmqcluster.stores.row_store import InboxRange, Stage, StoredRow
from zmqcluster.stores.sqlite import SqliteStore, backup, row_sql
from zmqcluster.stores.store import Key
from zmqcluster.testing.row_store_contract import LIFE, all_of, inbox, letter, put, row_change, stored, whole
from zmqcluster.testing.store_contract import KEY, OTHER_KEY, change, load

OLD_SAVE = """
INSERT INTO zmqcluster_state (kind, name, writer, revision, version) VALUES ('donors', 'aisha', 'old', 1, 1)
ON CONFLICT (kind, name) DO UPDATE SET revision = revision + 1
"""
DUE_MS = {"immediate": 0, "delayed": 9, "due": 1, "parked": None}  # by kind, at the time 5


def using(path: Path, action: Callable[[SqliteStore], Awaitable[Any]]) -> Any:
    async def main() -> Any:
        store = SqliteStore(path)
        try:
            return await action(store)
        finally:
            await store.close()

    return asyncio.run(main())


async def steps_among(count: int, store: SqliteStore) -> dict[str, int]:
    """Return how many instructions SQLite runs for each request, with ``count`` rows and such inboxes."""
    keys = [b"%08d" % number for number in range(count)]
    sent = [letter(key, Key(kind, "x"), due_ms) for kind, due_ms in DUE_MS.items() for key in keys]
    await store.save([row_change(1, written=put(*keys), sent=sent)])
    trim = row_change(2, deleted=[("log", b"", keys[3])], written=put(b"z") + put(keys[5], value=None))
    requests: dict[str, Awaitable[object]] = {
        "read": store.read_rows([whole()._replace(count_max=9, is_reversed=each) for each in (False, True)]),
        "count": store.count_rows([whole()._replace(start=keys[-9])]),
        "trim": store.save([trim]),
        "consume": store.save([row_change(1, key=Key("immediate", "x"), consumed=[keys[-1]])]),
        "lives": all_of(store.lives(KEY.kind)),
        "remove": store.remove_life(KEY, LIFE, 9, 2**62),
        "list rows": store._executor.read(row_sql.rows_of, KEY, LIFE, StoredRow("log", keys[-9], b"")),
        "list mail": store._executor.read(row_sql.letters, None, None, sent[-9]),
        **{f"inboxes {kind}": all_of(store.inboxes(kind, 5)) for kind in ("delayed", "parked")},
        **{f"mail {kind}": store.read_mail([InboxRange(Key(kind, "x"), 5, 9, keys[-90])]) for kind in DUE_MS},
    }
    steps = dict.fromkeys(requests, 0)
    for name, request in requests.items():
        store._executor.reader().set_progress_handler(lambda name=name: steps.update({name: steps[name] + 1}), 1)
        await request
    return steps


def test_requests_cost_the_same_among_many_rows_and_letters(tmp_path: Path) -> None:
    few, many = (using(tmp_path / f"{n}.db", lambda store, n=n: steps_among(n, store)) for n in (600, 3_000))
    assert {name: (few[name], many[name]) for name in few if not 0 < many[name] < 1.2 * few[name]} == {}


def test_statements_are_few_and_a_plain_batch_uses_no_new_table(tmp_path: Path) -> None:
    async def main(store: SqliteStore) -> None:
        keys, statements = [Key("donors", str(number)) for number in range(64)], []
        store._executor.reader().set_trace_callback(statements.append)
        await store.save([change("a", 0, b"1", key) for key in keys])
        assert [each for each in statements if "zmqcluster_" in each.replace("zmqcluster_state", "")] == []
        await store.save([row_change(1, key=key, written=put(b"k"), sent=[letter(b"1", key)]) for key in keys])
        await store.read_rows([whole(key) for key in keys])
        await store.read_mail([InboxRange(key, 0, 100) for key in keys])
        await store.save([row_change(2, key=key, consumed=[b"1"]) for key in keys])
        assert len(statements) < 40

    using(tmp_path / "s.db", main)


def test_batch_that_is_rolled_back_keeps_its_earlier_part_and_writes_once(tmp_path: Path) -> None:
    async def main(store: SqliteStore) -> None:
        third = Key("donors", "third")
        batch = [
            row_change(1, written=put(b"a"), sent=[letter(b"1")]),
            row_change(1, writer="stale", written=put(b"b")),  # its key begins a second part
            row_change(1, key=OTHER_KEY, consumed=[b"1", b"1"], written=put(b"c")),
            change("a", 0, b"plain", third),
        ]
        assert await store.save(batch) == [True, False, True, True]
        assert ([*await stored(store)], [*await stored(store, OTHER_KEY)]) == ([b"a"], [b"c"])
        assert await store.read_mail([InboxRange(OTHER_KEY, 0, 9)]) == [([], False)]
        assert [saved.state for saved in await store.load([KEY, third])] == [b"a1", b"plain"]

    using(tmp_path / "s.db", main)


def test_many_delayed_letters_that_are_due_are_read_by_id(tmp_path: Path) -> None:
    """They are too many to sort, so the query takes its other branch."""

    async def main(store: SqliteStore) -> None:
        times = [3, 1, 0, None, 9, 2]
        sent = [letter(b"%04d" % n, due_ms=times[n % 6], sender=Key("k", f"\0{n % 5}")) for n in range(1_200)]
        await store.save([row_change(1, sent=sent)])
        (page,) = await store.read_mail([InboxRange(OTHER_KEY, 5, 50, b"0100", [Key("k", "\0" + "1")])])
        due = [each for each in sent[101:] if each.due_ms not in (None, 9) and each.sender.name != "\0" + "1"]
        assert page == (due[:50], True)

    using(tmp_path / "s.db", main)


def test_file_of_the_program_in_utf_16_has_rows_and_mail(tmp_path: Path) -> None:
    with closing(sqlite3.connect(tmp_path / "s.db")) as database:
        database.executescript("PRAGMA encoding='UTF-16le'; CREATE TABLE own (x)")

    async def main(store: SqliteStore) -> None:
        sent = [letter(b"1"), letter(b"2", sender=OTHER_KEY)]
        await store.save([row_change(1, written=put(b"k"), sent=sent)])
        assert await store.read_mail([InboxRange(OTHER_KEY, 0, 9, skipped=[KEY])]) == [(sent[1:], False)]
        assert await stored(store) == {b"k": b"v"}

    using(tmp_path / "s.db", main)


def test_number_of_a_forgotten_server_goes_with_its_tombstone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main(store: SqliteStore) -> None:
        await store.save([change("a", 0, b"1", key) for key in (KEY, OTHER_KEY)])
        as_in_0_2 = "INSERT INTO zmqcluster_numbers VALUES (?, ?, 'a', 1)"
        store._executor.reader().executemany(as_in_0_2, [KEY, OTHER_KEY])
        monkeypatch.setattr(sql_rows, "TOMBSTONE_MS", -1)
        await store.save([change("tool", 0, None)])
        assert store._executor.reader().execute("SELECT name FROM zmqcluster_numbers").fetchall() == [(OTHER_KEY.name,)]

    using(tmp_path / "s.db", main)


def test_writer_is_known_with_and_without_its_number(tmp_path: Path) -> None:
    async def main(store: SqliteStore) -> None:
        own, others = change("a", 0, b"plain"), ["", "aa", "a#", "b"]
        for each in (own, row_change(9), row_change(10), own, row_change(16), row_change(256)):
            assert (await store.save([each]), (await load(store)).state) == ([True], each.state)
            stale = [change(other, 0, b"stale") for other in others]
            assert await store.check([own, *stale]) == [True, False, False, False, False]
            assert not any(await store.save([*stale, *(row_change(300, writer=other) for other in others)]))
        assert await store.save([own, change("b", 0, b"stale")]) == [True, False]
        assert (await store.save([row_change(256)]), (await load(store)).state) == ([True], b"plain")

    using(tmp_path / "s.db", main)


def test_an_upgrade_sets_the_format_and_a_later_format_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "s.db"
    with closing(sqlite3.connect(path, isolation_level=None)) as own:
        own.executescript(OLD_TABLES)
        assert using(path, lambda store: store.stage()) is Stage.SHARED
        assert using(path, lambda store: store.change_stage(Stage.SHARED, Stage.UPGRADED)) is Stage.UPGRADED
        assert own.execute("SELECT * FROM zmqcluster_store").fetchall() == [("old", 2)]
        assert own.execute(OLD_SAVE).rowcount == 1  # a user's own INSERT still works
        own.execute("UPDATE zmqcluster_store SET format = 3")
    with pytest.raises(ConfigError, match="later release of zmqcluster: its format is 3"):
        using(path, lambda store: store.stage())


@pytest.mark.parametrize("stage", [Stage.SHARED, Stage.UPGRADED])
def test_restore_replaces_rows_and_mail_and_brings_the_stage(tmp_path: Path, stage: Stage) -> None:
    source, file, target = (tmp_path / name for name in ("source.db", "backup.db", "target.db"))
    sent = [letter(b"1"), letter(b"2", due_ms=None)]
    for path in (source, target):
        with closing(sqlite3.connect(path)) as old:
            old.executescript(f"{OLD_TABLES} DELETE FROM zmqcluster_state")
    using(source, lambda store: store.save([row_change(1, written=put(b"", b"k", value=b""), sent=sent)]))
    using(source, lambda store: store.change_stage(Stage.SHARED, stage))
    using(target, lambda store: store.save([row_change(1, written=put(b"later"), sent=[letter(b"later")])]))
    backup.write_backup(file, backup.read_rows(source))
    backup.restore_rows(target, backup.read_rows(file), may_replace=True)

    async def check(store: SqliteStore) -> None:
        assert (await stored(store), await all_of(store.letters())) == ({b"": b"", b"k": b""}, sent)
        assert (await store.stage(), await store.save([row_change(2)])) == (stage, [False])

    using(target, check)


def test_restore_keeps_mail_unless_it_may_replace(tmp_path: Path) -> None:
    path = tmp_path / "s.db"
    using(path, lambda store: store.save([row_change(1, key=Key("zc.node", "a"), sent=[letter(b"1")])]))
    with pytest.raises(ConfigError, match="1 undelivered"):
        backup.restore_rows(path, [], may_replace=False)
    assert using(path, inbox) == [b"1"]


def test_life_that_a_restore_has_brought_back_is_not_removed(tmp_path: Path) -> None:
    path, file = tmp_path / "s.db", tmp_path / "backup.db"
    using(path, lambda store: store.save([row_change(1, written=put(b"k"))]))
    backup.write_backup(file, backup.read_rows(path))
    using(path, lambda store: store.save([change("tool", 0, None)]))
    forgotten = using(path, load).revision
    backup.restore_rows(path, backup.read_rows(file), may_replace=True)
    assert using(path, lambda store: store.remove_life(KEY, LIFE, 9, forgotten)) == 0
    assert using(path, stored) == {b"k": b"v"}


def test_file_of_the_release_is_a_backup_and_a_target_of_a_restore(tmp_path: Path) -> None:
    for name in ("backup.db", "old.db"):
        with closing(sqlite3.connect(tmp_path / name)) as old:
            old.executescript(OLD_TABLES)
    for name, stage in (("old.db", Stage.SHARED), ("new.db", Stage.UPGRADED)):
        backup.restore_rows(tmp_path / name, backup.read_rows(tmp_path / "backup.db"), may_replace=True)
        assert using(tmp_path / name, lambda store: store.stage()) is stage
        assert using(tmp_path / name, load).state == b"1"


def test_short_inboxes_equal_those_of_the_general_query(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    draw = random.Random(1)
    keys = [Key(draw.choice("ab"), f"é {number}") for number in range(1_100)]  # more than one statement has
    ids = [bytes([number]) * draw.randint(1, 2) for number in range(0, 256, 15)]
    sent = [letter(each, key, draw.choice([*DUE_MS.values()])) for key in keys for each in draw.sample(ids, 2)]
    ranges = [InboxRange(key, 5, draw.randint(1, 3), draw.choice([b"", *ids[:4]])) for key in [*keys, KEY, keys[0]]]

    async def main(store: SqliteStore) -> None:
        await store.save([row_change(1, sent=sent)])
        assert any(row_sql.read_short_inboxes(store._executor.reader(), ranges))
        pages = await store.read_mail(ranges)
        monkeypatch.setattr(row_sql, "read_short_inboxes", lambda *_: None)
        assert pages == await store.read_mail(ranges)

    using(tmp_path / "state.db", main)
