"""Durable servers whose replies are deferred, and those that end in the middle of something."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore, saved_fields
from zmqcluster.native.wire_names import wire_name
from zmqcluster.stores.store import Change, Key

KIND = "test tills that reply later"


class Till(zc.GenServer, durable=KIND):
    total: int = 0

    def init(self) -> None:
        self.waiting = list[zc.Call]()

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        if amount < 0:
            raise ValueError("a bug, after the change")
        return self.total

    @zc.call
    def add_and_wait(self) -> Any:
        self.total += 1
        self.waiting.append(zc.caller())
        return zc.NoReply()

    @zc.cast
    def add_and_answer(self) -> None:
        self.total += 1
        zc.reply(self.waiting.pop(), self.total)

    @zc.call
    def add_and_delegate(self) -> Any:
        self.total += 1
        zc.spawn(zc.reply, zc.caller(), self.total)
        return zc.NoReply()

    @zc.call
    def add_and_fail(self) -> Any:
        self.total += 1
        zc.caller().fail(ValueError(self.total))
        return zc.NoReply()

    @zc.cast
    def note(self, amount: int) -> None:
        self.total += amount

    @zc.cast
    async def hang(self) -> None:
        self.total = -1
        await asyncio.Event().wait()

    def terminate(self, reason: object) -> None:
        for caller in self.waiting:
            zc.reply(caller, "closed")


def saved_total(store: SlowStore) -> object:
    return saved_fields(store, KIND, "x")["total"]


async def test_another_process_replies_then_the_change_of_the_handler_is_saved(store: SlowStore) -> None:
    till = await Till.start_link(name="x")
    assert await till.add_and_delegate() == saved_total(store) == 1


async def test_caller_is_failed_manually_then_the_change_is_saved(store: SlowStore) -> None:
    till = await Till.start_link(name="x")
    with pytest.raises(ValueError, match="1"):
        await till.add_and_fail()
    assert saved_total(store) == 1


async def test_partly_committed_call_does_not_get_not_saved(store: SlowStore) -> None:
    till = await Till.start(name="x")
    half_saved = till.add_and_wait()
    await till.add(0)
    await store.save([Change(Key(KIND, "x"), "another program", 1, 1, None)])
    till.add_and_answer()
    errors = await asyncio.gather(half_saved, till.add(1), return_exceptions=True)
    assert [type(error) for error in errors] == [zc.ServerExited, zc.NotSaved]


async def test_terminate_replies_after_a_crash_then_the_last_good_state_stays(store: SlowStore) -> None:
    till = await Till.start(name="x")
    waiting = till.add_and_wait()
    with pytest.raises(zc.ServerExited):
        await till.add(-999)
    assert await waiting == "closed" and saved_total(store) == 1


async def test_exit_in_an_async_handler_commits_earlier_changes_first(store: SlowStore) -> None:
    till = await Till.start(name="x")
    await till.add(1)
    till.note(5)
    till.hang()
    await asyncio.sleep(0)
    zc.monitor(till.pid)
    zc.exit(till.pid, zc.Shutdown())
    assert (await zc.receive(zc.Down)).reason == zc.Shutdown()
    assert saved_total(store) == 6


async def test_code_is_changed_to_a_class_that_knows_a_saved_field_then_it_has_its_value(store: SlowStore) -> None:
    def release(**defaults: object) -> Any:
        annotations = {name: type(value) for name, value in defaults.items()}
        members = {"__module__": __name__, "__annotations__": annotations, **defaults}
        return type("Patron", (zc.GenServer,), members, durable="test patrons")

    older, newer = release(count=0), release(count=0, mail="")
    state = zc.encode({"count": 0, "mail": "aisha@example.org"})
    await store.save([Change(Key("test patrons", "x"), "a newer release", 0, 1, state)])
    patron = await older.start(name="x")
    await zc.sys.suspend(patron)
    await zc.sys.change_code(patron, wire_name(newer))
    await zc.sys.resume(patron)
    await zc.stop(patron)
    assert saved_fields(store, "test patrons", "x")["mail"] == "aisha@example.org"
