"""The views of ``zc.states`` read as a Log and a Table do, and notice what happens to their rows meanwhile."""

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.rows.scripted import Chat, run, running
from zmqcluster.durable.rows import log, table
from zmqcluster.stores.store import Key

KEY = Key("test scripted rows", "ada")


def fill(self: Chat) -> None:
    self.turns.extend(range(12))
    self.turns.trim(keep=10)
    self.pairs.update({(user, number): number for user in "ab" for number in range(5)})


@pytest.fixture
async def chat(node: zc.Node, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Chat]:
    for module in (log, table):
        monkeypatch.setattr(module, "PAGE_ROWS", 3)
    async with running() as chat:
        await run(chat, fill)
        yield chat


async def listed(items: Any) -> list[Any]:
    return [each async for each in items]


async def saved() -> Any:
    ((_, state),) = await listed(zc.states(KEY.kind))
    return SimpleNamespace(**state)


READS = {
    "loop over a log": (lambda of: listed(of.turns), [*range(2, 12)]),
    "slice": (lambda of: of.turns.slice(0, 7), [2, 3, 4, 5, 6]),
    "last": (lambda of: of.turns.last(2), [10, 11]),
    "trimmed item": (lambda of: of.turns.get(1, "gone"), "gone"),
    "get": (lambda of: of.pairs.get(("b", 3)), 3),
    "contains": (lambda of: of.pairs.contains(("a", 0)), True),
    "lacks": (lambda of: of.pairs.contains(("c", 0)), False),
    "count": (lambda of: of.pairs.count(prefix=("a",)), 5),
    "loop over a table": (lambda of: listed(of.pairs), [(user, number) for user in "ab" for number in range(5)]),
    "keys": (lambda of: listed(of.pairs.keys(start=("a", 4), stop=("b", 1))), [("a", 4), ("b", 0)]),
    "values": (lambda of: listed(of.pairs.values(prefix=("a",), reverse=True)), [4, 3, 2, 1, 0]),
    "items": (lambda of: listed(of.pairs.items(start=("b", 4))), [(("b", 4), 4)]),
    "empty": (lambda of: listed(of.notes.items()), []),
}
WRITES = {
    "append": lambda of: of.turns.append(1),
    "trim": lambda of: of.turns.trim(keep=0),
    "put": lambda of: of.notes.update({"a": 1}),
    "delete": lambda of: of.notes.__delitem__("a"),
    "clear": lambda of: of.pairs.clear(),
    "take_old_value": lambda of: of.turns.take_old_value(),
}


@pytest.mark.parametrize(("read", "expected"), READS.values(), ids=READS)
async def test_view_reads_what_the_server_reads(chat: Chat, read: Any, expected: Any) -> None:
    assert await read(await saved()) == await run(chat, read) == expected


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
async def test_view_refuses_a_write(chat: Chat, write: Any) -> None:
    with pytest.raises(zc.UsageError, match="read-only"):
        write(await saved())


async def test_each_value_of_a_state_can_be_tested_and_compared(chat: Chat) -> None:
    values = vars(await saved())
    assert {name for name, value in values.items() if value and value != "x"} == {"turns", "notes", "pairs"}


async def test_loop_skips_trimmed_items_and_ends_where_its_state_does(chat: Chat) -> None:
    turns = (await saved()).turns
    items = aiter(turns)
    assert await anext(items) == 2
    await run(chat, lambda self: (self.turns.append(12), self.turns.trim(keep=4)))
    assert await listed(items) == [3, 4, 9, 10, 11]
    await run(chat, lambda self: self.turns.trim(keep=0))
    assert (await turns.slice(), turns.start, turns.end, len(turns)) == ([], 2, 12, 10)


@pytest.mark.parametrize(("name", "event"), [("turns", "forget"), ("pairs", "forget"), ("pairs", "clear")])
async def test_removal_during_a_loop_is_not_taken_for_its_end(chat: Chat, name: str, event: str) -> None:
    items = aiter(getattr(await saved(), name))
    await anext(items)
    await (zc.forget(*KEY) if event == "forget" else run(chat, WRITES["clear"]))
    with pytest.raises(zc.UsageError, match="cleared, forgotten or replaced"):
        await listed(items)


async def test_view_notices_that_its_log_has_become_shorter(
    chat: Chat, node: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = await node.store.load([KEY])

    async def load_restored(keys: list[Key]) -> Any:
        return backup

    await run(chat, WRITES["append"])
    turns = (await saved()).turns
    with monkeypatch.context() as patch, pytest.raises(zc.UsageError, match="replaced"):
        patch.setattr(node.store, "load", load_restored)
        await turns.last(1)


async def test_view_reports_items_that_the_store_lacks(chat: Chat, node: Any) -> None:
    ((_, life),) = await listed(node.store.lives(*KEY))
    await node.store.remove_life(KEY, life, 100)
    with pytest.raises(zc.DecodeError, match="lacks items"):
        await (await saved()).turns.slice()
