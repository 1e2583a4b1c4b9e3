"""Streams of workers: what the generator sees, what it may change, and when its items leave."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of

pytestmark = both_layouts

CHANGES = {
    "assign": lambda self: setattr(self, "total", 1),
    "delete": lambda self: delattr(self, "total"),
    "in place": lambda self: self.notes.append("x"),
    "append": lambda self: self.turns.append(1),
    "trim": lambda self: self.turns.trim(keep=0),
    "put": lambda self: self.table.update({"k": 1}),
    "clear": lambda self: self.table.clear(),
}


class Meter(zc.GenServer, durable="streamed_meters"):
    total: int = 0
    notes: list[str] = []
    turns: zc.Log[int]
    table: zc.Table[str, int]
    sleep_after_s = 5

    def init(self):
        self.news = asyncio.Queue()

    @zc.call
    async def add(self, amount: int, pause_s: float = 0.0) -> None:
        self.total += amount
        self.turns.append(amount)
        self.table[str(amount)] = amount
        await asyncio.sleep(pause_s)
        self.news.put_nowait(self.total)

    @zc.call
    async def read(self):
        return self.total, self.notes, await self.turns.last(9), await self.table.count()

    @zc.stream
    async def watch(self):
        while True:
            yield self.total, [turn async for turn in self.turns], await self.table.count()
            await asyncio.sleep(1)

    @zc.stream
    async def entries(self):
        async for entry in self.table.items():
            yield entry

    @zc.stream
    async def totals(self):
        yield zc.own_key()
        while True:
            yield await self.news.get()

    @zc.stream
    async def change(self, how: str, yields: bool):
        CHANGES[how](self)
        if yields:
            yield self.notes

    @zc.stream
    async def change_old_copy(self):
        notes = self.notes
        await self.add(1)
        yield self.notes
        notes.append("x")

    @zc.stream
    async def save_at_the_end(self):
        try:
            while True:
                yield 0
        finally:
            await self.add(7)


meters = zc.Workers(Meter)


@pytest.fixture
async def meter(node):
    await zc.Supervisor.start_link([meters])
    yield meters["m"]


async def test_a_stream_starts_its_worker_and_keeps_it_awake(meter):
    stream = meter.totals()
    assert await anext(stream) == "m"
    pid = meters.names.via("m").whereis()
    await asyncio.sleep(100)
    assert zc.is_alive(pid)
    await stream.aclose()
    await asyncio.sleep(30)
    assert not zc.is_alive(pid)


async def test_a_stream_never_sees_half_of_a_handler(meter):
    await meter.add(1)
    stream = meter.watch()
    assert await anext(stream) == (1, [1], 1)
    adding = asyncio.create_task(meter.add(2, pause_s=2.5))
    assert [await anext(stream) for _ in range(3)] == [(1, [1], 1), (1, [1], 1), (3, [1, 2], 2)]
    await adding


async def test_a_stream_iterates_over_a_table(meter):
    await meter.add(1)
    await meter.add(2)
    assert [entry async for entry in meter.entries()] == [("1", 1), ("2", 2)]


async def test_an_item_waits_for_the_commit_that_it_shows(meter, node):
    stream = meter.totals()
    await anext(stream)
    node.store._delay_s = 1.0
    adding, read = asyncio.create_task(meter.add(5)), asyncio.ensure_future(anext(stream))
    await asyncio.sleep(0.5)
    assert not read.done()
    assert await read == 5
    assert adding.done()


async def test_an_item_of_a_refused_change_is_never_sent(meter, node, monkeypatch):
    async def refuse(changes):
        await asyncio.sleep(0.1)
        return [False] * len(changes)

    stream = meter.totals()
    await anext(stream)
    monkeypatch.setattr(node.store, "save", refuse)
    adding = asyncio.create_task(meter.add.within(0.5)(5))
    with pytest.raises(zc.ServerExited, match="Superseded"):
        await anext(stream)
    monkeypatch.undo()
    await asyncio.gather(adding, return_exceptions=True)


@pytest.mark.parametrize("yields", [True, False])
@pytest.mark.parametrize("how", CHANGES)
async def test_a_change_of_durable_state_is_an_error(meter, how, yields):
    await meter.add(4)
    with pytest.raises(zc.ServerExited, match=r"Meter.change runs beside its server.*await self.that_method"):
        await anext(meter.change(how, yields))
    assert await meter.read() == (4, [], [4], 1)


async def test_a_change_of_an_earlier_value_is_an_error(meter):
    with pytest.raises(zc.ServerExited, match=r"cannot change self\.notes"):
        assert [item async for item in meter.change_old_copy()]


async def test_the_cleanup_can_save_through_a_call(meter):
    async for _ in meter.save_at_the_end():
        break
    await asyncio.sleep(1)
    assert (await meter.read())[0] == 7


@pytest.mark.parametrize("fault", ["crash", "stop"])
async def test_readers_are_told_when_workers_move_and_can_start_again(cluster, fault):
    async def program():
        await zc.Supervisor.start_link([meters])
        await zc.forever()

    for name in "bc":
        cluster.spawn(name, program)
    await zc.Supervisor.start_link([meters])
    await asyncio.sleep(2)
    for key in map(str, range(12)):
        await meters[key].add(1)
    key = next(key for key in map(str, range(12)) if node_of(meters, key) == cluster.full_name("b"))
    stream = meters[key].totals()
    assert [await anext(stream), await anext(stream)] == [key, 1]
    read = asyncio.ensure_future(anext(stream))
    await asyncio.sleep(0.1)
    began_s = asyncio.get_running_loop().time()
    getattr(cluster, fault)("b")
    assert asyncio.get_running_loop().time() - began_s < 2, "a stream delays no shutdown"
    with pytest.raises(zc.ServerExited if fault == "stop" else zc.NoConnectionError):
        await read
    assert await anext(meters[key].watch.within(20)()) == (1, [1], 1)
    cluster.stop("c")
