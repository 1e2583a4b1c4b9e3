"""``forget`` and the sweep remove the rows of lives that have ended, and no others."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.cleanup.row_sweep import FIRST_SWEEP_S, REMOVED_MAX, SWEEP_S, VISITED_MAX
from zmqcluster.durable.cleanup.sweeper import QUIET_S
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.state.saved_state import own_state
from zmqcluster.durable.state.state_format import IMPORTING
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import Letter, RowChange, RowWrites
from zmqcluster.stores.store import Change, Key, Saved

KIND = "forgetting.diaries"
pytestmark = [both_layouts, pytest.mark.zmqcluster(within_s=5 * SWEEP_S)]


class Diary(zc.GenServer, durable=KIND):
    pages: int = 0

    @zc.call
    def write(self, count: int) -> None:
        for _ in range(count):
            self.pages += 1
            own_state("write").pending_rows().writes().put("pages", self.pages.to_bytes(8), b"\x01")

    @zc.call
    async def burn(self) -> bool:
        return await zc.forget(KIND, zc.own_key())


def counts(store: SlowStore) -> list[tuple[str, int]]:
    return [(key.name, len(store.row_table.rows_of(key, life))) for key, life in store.row_table.lives()]


async def save(store: SlowStore, name: str, life: int, state: dict[str, object]) -> None:
    change = Change(Key(KIND, name), "test", 0, 1, zc.encode(state))
    assert await store.save([RowChange.of(change, RowWrites(life, life, written=[("pages", b"", b"\x01")]))]) == [True]


async def test_forget_removes_rows_in_steps_and_keeps_mail(store: SlowStore, monkeypatch: pytest.MonkeyPatch) -> None:
    ada, bob = await Diary.start(name="ada"), await Diary.start(name="bob")
    await ada.write(2 * REMOVED_MAX + 1)
    await bob.write(2)
    letter = Letter(Key(KIND, "ada"), b"1", Key(KIND, "bob"), None, b"")
    store.mail_table.write(letter.to, [], [letter])
    steps, remove = [], store.row_table.remove_life
    monkeypatch.setattr(store.row_table, "remove_life", lambda *step: steps.append(remove(*step)) or steps[-1])
    assert await zc.forget(KIND, "ada")
    assert steps == [REMOVED_MAX, REMOVED_MAX, 1]
    assert counts(store) == [("bob", 2)] and store.mail_table.letters() == [letter]
    await zc.stop(bob)


async def test_a_server_that_forgets_itself_replies_before_its_rows_are_removed(store: SlowStore) -> None:
    ada = await Diary.start(name="ada")
    await ada.write(3 * REMOVED_MAX)
    assert await ada.burn() and counts(store)
    await asyncio.sleep(1)
    assert not counts(store)


async def test_a_second_forget_completes_one_that_was_interrupted(store: SlowStore) -> None:
    await save(store, "ada", 7, {LIFE: 7})
    await store.save([Change(Key(KIND, "ada"), "forget", 1, 1, None)])
    assert not await zc.forget(KIND, "ada") and not counts(store)


async def test_forget_removes_the_rows_of_an_unfinished_import(store: SlowStore) -> None:
    await save(store, "ada", 7, {IMPORTING: [7, wall_clock().unix_ms()]})
    await zc.forget(KIND, "ada")
    assert not counts(store)


async def test_the_sweep_removes_ended_lives_only(store: SlowStore) -> None:
    living, deleted = await Diary.start(name="living"), await Diary.start(name="deleted with SQL")
    await living.write(3)
    await deleted.write(2)
    await zc.stop(living)
    del store.rows[Key(KIND, "deleted with SQL")]
    for number in range(VISITED_MAX + 1):  # each ``forget`` was killed after its tombstone
        await save(store, f"forgotten {number}", 7, {LIFE: 7})
        await store.save([Change(Key(KIND, f"forgotten {number}"), "forget", 1, 1, None)])
    await save(store, "reborn", 7, {LIFE: 7})
    await save(store, "reborn", 8, {LIFE: 8})
    await save(store, "importing", 7, {IMPORTING: [7, wall_clock().unix_ms()]})
    await save(store, "damaged", 7, {LIFE: 7})
    store.rows[Key(KIND, "damaged")] = "test", Saved(1, 1, zc.encode({LIFE: 7})[:-1])
    for _ in range(int(3 * FIRST_SWEEP_S / QUIET_S) * 2):  # a test's node checks quiet servers rarely
        await deleted.write(0)
        await asyncio.sleep(QUIET_S / 2)
    kept = [("damaged", 1), ("deleted with SQL", 2), ("importing", 1), ("living", 3), ("reborn", 1)]
    assert counts(store) == kept and (Key(KIND, "reborn"), 8) in store.row_table.lives()
    await zc.stop(deleted)
    await asyncio.sleep(4 * SWEEP_S)
    assert counts(store) == [each for each in kept if each[0] not in ("importing", "deleted with SQL")]


async def test_workers_are_swept_without_reading_those_that_have_no_rows(
    store: SlowStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    await store.save([Change(Key(KIND, f"plain {number}"), "test", 0, 1, zc.encode({})) for number in range(50)])
    await save(store, "ended", 7, {})
    loaded, load = set[Key](), store.load
    monkeypatch.setattr(store, "load", lambda keys: loaded.update(keys) or load(keys))
    supervisor = await zc.Supervisor.start([zc.Workers(Diary)])
    await asyncio.sleep(3 * FIRST_SWEEP_S)
    assert not counts(store) and {key.name for key in loaded if key.kind == KIND} == {"ended"}
    await zc.stop(supervisor)
