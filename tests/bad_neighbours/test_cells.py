"""Everything that is shared, against every bad neighbour. README.md explains what a cell asserts."""

import asyncio
import logging
from itertools import count, pairwise

import pytest

import zmqcluster as zc
from tests.bad_neighbours.neighbours import NEIGHBOURS, noise
from tests.bad_neighbours.shared import ROWS
from tests.support.nodes.slow_links import SlowLinks

PAUSE_S = 0.02
DELAY_S_MAX = 1.1  # a second, and the time that an item takes anyway
NOTICEABLE_S = 0.5

CELLS = [
    pytest.param(row, neighbour, id=f"{row.__name__}-{name}")
    for row in ROWS
    for name, neighbour in NEIGHBOURS.items()
    if row.reaches_clients or neighbour.node != "web"
]


class Cell:
    def __init__(self, cluster, shared):
        self.cluster, self.shared = cluster, shared
        self.produced_s = []
        self.is_producing = True
        self.downs = []

    async def program(self):
        await zc.Supervisor.start_link([*self.shared.parts, noise])
        if not zc.node().name.startswith("a@"):
            zc.spawn(self.shared.observe)
        zc.monitor_nodes()
        while True:
            if isinstance(event := await zc.receive(), zc.NodeDown):
                self.downs.append((zc.node().name, event))

    async def produce(self):
        for number in count():
            if self.is_producing:
                self.produced_s.append(self.cluster.loop.time())
                await self.shared.produce(number)
            await (asyncio.sleep(PAUSE_S) if self.is_producing else zc.forever())

    def is_complete_on(self, name):
        return self.cluster.at(name, lambda: self.shared.is_complete(name, len(self.produced_s)))


@pytest.mark.parametrize(("row", "neighbour"), CELLS)
def test_cell(row, neighbour, monkeypatch, caplog):
    caplog.set_level(logging.INFO, "zmqcluster")
    links, shared = SlowLinks(monkeypatch), row()
    nodes, clients = (["a", "b"], ["web"]) if neighbour.node == "web" else (["a", "b", "x"], [])
    with shared.simulation(nodes, clients, monkeypatch) as cluster:
        cell = Cell(cluster, shared)
        for name in cluster.names:
            cluster.start(name, cell.program)
        cluster.run_ms(shared.start_ms)
        producer = cluster.spawn("a", cell.produce)
        cluster.run_ms(500)
        caplog.clear()
        neighbour.misbehave(cluster, links)
        cluster.run_ms(500)
        cell.is_producing = False
        assert cluster.at("a", lambda: zc.is_alive(producer))
        cluster.run_ms(DELAY_S_MAX * 1000)

        seen_s = shared.seen["b"]
        assert sorted(seen_s) == list(range(len(cell.produced_s)))
        assert max(seen_s[number] - produced_s for number, produced_s in enumerate(cell.produced_s)) <= DELAY_S_MAX
        waits_s = sorted(later - earlier for earlier, later in pairwise(sorted(seen_s.values())))
        assert waits_s[-1] <= DELAY_S_MAX and waits_s[-2] <= NOTICEABLE_S
        assert "b" not in shared.told

        cluster.eventually(lambda: cell.is_complete_on(neighbour.node), 40_000, step_ms=500)
        assert neighbour.ends_sessions or not cell.downs

        if neighbour.is_logged and shared.waits_for_neighbours:
            assert cluster.full_name(neighbour.node) in caplog.text
