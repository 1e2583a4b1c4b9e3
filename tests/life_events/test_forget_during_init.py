"""``forget`` while a worker's ``init`` runs: the message that waits for it has not run, and gets the new state."""

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.testing import SimulatedStore, Simulation

KIND = "slowly starting notes"
limit = zc.Limit("slow-starts", running=0)


class Notes(zc.GenServer, durable=KIND):
    sleep_after_s = 1
    count: int = 0
    starts: int = 0
    lines: zc.Table[int, str]
    init_s, then = 1, "returns"

    async def init(self):
        self.starts += 1
        await asyncio.sleep(self.init_s)
        if self.then == "reads":
            await self.lines.get(0)
        elif self.then == "saves":
            await zc.saved()

    @zc.call
    def add(self):
        self.lines[self.count] = "line"
        self.count += 1
        return self.count

    @zc.job(limit=limit)
    async def print(notes):
        pass


@pytest.fixture(params=[(1, None), (3, None), (3, 4)], ids=["one node", "three nodes", "shards"])
def notes(request):
    nodes_count, shards = request.param
    workers = zc.Workers(Notes, shards=shards)
    with Simulation(nodes=nodes_count, store=SimulatedStore(latency_s=0.005)) as cluster:
        for name in cluster.names:
            cluster.start(name, type("Program", (zc.Supervisor,), {"children": [limit, workers]}))
        cluster.run_ms(5_000)
        cluster.run_on("a", lambda: workers["n"].add())
        yield cluster, workers


@pytest.mark.parametrize("then", ["returns", "reads", "saves"])
def test_waiting_call_runs_on_the_new_state(notes, then, monkeypatch):
    async def call_and_forget():
        call = asyncio.create_task(workers["n"].add())
        await asyncio.sleep(0.5)
        assert await zc.forget(KIND, "n")
        return await call

    cluster, workers = notes
    monkeypatch.setattr(Notes, "then", then)
    cluster.run_ms(10_000)
    assert cluster.run_on("a", call_and_forget) == 1


@pytest.mark.parametrize(("init_s", "then"), [(1, "returns"), (4, "returns"), (4, "reads"), (8, "saves")])
def test_start_for_a_grant_is_not_repeated(notes, init_s, then, monkeypatch):
    async def grant_and_forget():
        await limit.set(running=1)
        await asyncio.sleep(0.5)
        await zc.forget(KIND, "n")
        await asyncio.sleep(25)
        return [key async for key, _ in zc.states(KIND)], (await limit.status()).holders

    cluster, workers = notes
    cluster.run_on("a", lambda: workers["n"].print.start())
    cluster.run_ms(10_000)
    monkeypatch.setattr(Notes, "init_s", init_s)
    monkeypatch.setattr(Notes, "then", then)
    assert cluster.run_on("a", grant_and_forget, within_ms=60_000) == ([], 0)
