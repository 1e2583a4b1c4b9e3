"""Log and Table behave as a list and a dict, with a crash or a lost answer between any two steps."""

import asyncio
import copy
import logging
import random
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.rows import collection, log, table
from zmqcluster.stores import memory

KEYS = [(owner, number) for owner in ("", "a", "a\0", "ab") for number in (-300, -1, 0, 1, 256)]
Step = tuple[Any, ...]


@dataclass
class Model:
    """What the server must have: ``items`` includes the trimmed ones."""

    changes: int = 0
    start: int = 0
    items: list[int] = field(default_factory=list)
    entries: dict[tuple[str, int], int] = field(default_factory=dict)


class Modelled(zc.GenServer, durable="test modelled rows"):
    changes: int = 0
    items: zc.Log[int]
    entries: zc.Table[tuple[str, int], int]

    @zc.call
    async def run(self, steps: list[Step]) -> None:
        """Take each step here and in the last of ``history``, to which each possible commit adds a copy."""
        for step in steps:
            model = history[-1]
            self.changes = model.changes = model.changes + 1
            try:
                await take_step(self, model, step)
            except AssertionError as error:
                mistakes.append(error)
        history.append(copy.deepcopy(history[-1]))

    @zc.call(read_only=True)
    async def dump(self) -> tuple[int, int, list[int], list[Any]]:
        return self.changes, self.items.start, await self.items.slice(), [each async for each in self.entries.items()]


history: list[Model] = []
mistakes: list[AssertionError] = []


async def take_step(server: Modelled, model: Model, step: Step) -> None:
    match step:
        case "append", values:
            for value in values:
                assert server.items.append(value) == len(model.items)
                model.items.append(value)
        case "trim", keep:
            server.items.trim(keep=keep)
            model.start = max(model.start, len(model.items) - keep)
        case "set", entries:
            server.entries.update(entries)
            model.entries.update(entries)
        case "delete", key:
            del server.entries[key]
            model.entries.pop(key, None)
        case ("clear",):
            server.entries.clear()
            model.entries.clear()
        case ("saved",):
            await save(model)
        case ("raise",):
            raise ZeroDivisionError
        case "read log", start, stop:
            assert len(server.items) == len(model.items) - model.start
            assert await server.items.slice(start, stop) == model.items[max(start, model.start) : stop]
            assert await server.items.last(start) == (model.items[model.start :][-start:] if start else [])
            assert await server.items.get(stop) == (
                model.items[stop] if model.start <= stop < len(model.items) else None
            )
            assert [item async for item in server.items] == model.items[model.start :]
        case "read table", key, reverse:
            of_owner = sorted((each for each in model.entries.items() if each[0][0] == key[0]), reverse=reverse)
            assert await server.entries.get(key) == model.entries.get(key)
            assert await server.entries.contains(key) == (key in model.entries)
            assert await server.entries.count() == len(model.entries)
            assert await server.entries.count(prefix=key[:1]) == len(of_owner)
            assert [each async for each in server.entries.items(prefix=key[:1], reverse=reverse)] == of_owner
            later = sorted((each for each in model.entries if each >= key), reverse=reverse)
            assert [each async for each in server.entries.keys(start=key, reverse=reverse)] == later
        case "iterate", reverse, inner:
            await iterate_with_writes(server, model, reverse, list(inner))


async def save(model: Model) -> None:
    history.insert(-1, copy.deepcopy(model))
    await zc.saved()


async def iterate_with_writes(server: Modelled, model: Model, reverse: bool, inner: list[Step]) -> None:
    """Each entry comes once, in order, as it is at that time; none that is there all the time is left out."""
    lasting, seen = set(model.entries), []
    async for key, value in server.entries.items(reverse=reverse):
        assert model.entries.get(key) == value
        seen.append(key)
        if inner:
            await take_step(server, model, inner.pop())
            lasting &= model.entries.keys()
    assert seen == sorted(set(seen), reverse=reverse)
    assert lasting <= set(seen)


def draw_step(draw: random.Random, count: int, *, is_inner: bool = False) -> Step:
    of_table: list[Step] = [
        ("set", [(key, draw.randrange(1000)) for key in draw.sample(KEYS, draw.randrange(10))]),
        ("delete", draw.choice(KEYS)),
        draw.choice([("saved",), ("saved",), ("clear",), ("delete", draw.choice(KEYS))]),
    ]
    if is_inner:
        return draw.choice(of_table)
    return draw.choice(
        [
            *of_table,
            ("append", [draw.randrange(1000) for _ in range(draw.randrange(12))]),
            ("append", [draw.randrange(1000)]),
            ("trim", draw.randrange(20)),
            ("read log", draw.randrange(count + 2), draw.randrange(count + 12)),
            ("read table", draw.choice(KEYS), draw.random() < 0.5),
            ("iterate", draw.random() < 0.5, [draw_step(draw, 0, is_inner=True) for _ in range(4)]),
            ("raise",) if draw.random() < 0.3 else ("trim", 30),
        ]
    )


async def restart() -> Modelled:
    """Start the server, and go back to the model of the commit that it has found."""
    server = await Modelled.start(name="m")
    changes, start, items, entries = await server.dump()
    found = [
        model
        for model in history[:-1]
        if (model.changes, model.start, model.items[model.start :]) == (changes, start, items)
        and sorted(model.entries.items()) == entries
    ]
    assert found, "the state is not that of any commit since the last reply"
    history[:] = [found[-1], copy.deepcopy(found[-1])]
    return server


@pytest.mark.parametrize("seed", range(25))
async def test_log_and_table_agree_with_a_list_and_a_dict(
    node: zc.Node, seed: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    for module in (log, table):
        monkeypatch.setattr(module, "PAGE_ROWS", 4)
    for module in (log, collection):
        monkeypatch.setattr(module, "DELETED_ROWS_MAX", 3)
    monkeypatch.setattr(memory, "PAGE_BYTES_MAX", 7 if seed % 2 else 1000)
    caplog.set_level(logging.CRITICAL, "zmqcluster")
    store = node.store = SlowStore()
    draw = random.Random(seed)
    history[:], mistakes[:] = [Model(), Model()], []
    server = await restart()
    for _ in range(25):
        store.lost_answers_count = draw.random() < 0.2
        batches = [[draw_step(draw, len(history[-1].items)) for _ in range(3)] for _ in range(draw.randint(1, 3))]
        calls = asyncio.gather(*(server.run(steps) for steps in batches), return_exceptions=True)
        if is_killed := draw.random() < 0.25:
            await asyncio.sleep(draw.random() * draw.choice([0.03, 0.3]))
            zc.exit(server.pid, zc.Kill())
        errors = [error for error in await calls if error is not None]
        assert mistakes == []
        assert all(isinstance(error, zc.ServerExited | zc.NoProcessError) for error in errors)
        if not errors:
            del history[:-2]
        if errors or is_killed:
            with suppress(zc.ClusterError):
                await zc.stop(server)
            server = await restart()
    await asyncio.sleep(30)
    await zc.stop(server)
    await zc.stop(await restart())
    model = history[-1]
    stored = [row for key, life in store.row_table.lives() for row in store.row_table.rows_of(key, life)]
    assert len(stored) == len(model.items) - model.start + len(model.entries)
