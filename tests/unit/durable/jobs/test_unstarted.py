"""Jobs whose start is still a letter: reading them, and cancelling them."""

import asyncio

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.durable.jobs.unstarted import count_unstarted, unstarted_work
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.memory import MemoryStore

KIND = "unstarted hooks"
HOUR_S = 3_600


class Hook(zc.GenServer, durable=KIND):
    max_delivery_attempts = 1

    @zc.job
    async def send(hook, text):
        return text

    @zc.call
    def explode(self):
        raise ValueError("no")


hooks = zc.Workers(Hook)


async def read(name=None):
    return [work async for work in unstarted_work(zc.node().store, KIND, wall_clock().unix_ms(), name)]


def test_each_letter_is_read_with_its_status_and_its_reason(monkeypatch):
    store = MemoryStore()

    async def enqueue():
        await hooks["a"].send.start.enqueue("first")
        await hooks["a"].send.start.enqueue("second")
        await hooks["b"].send.start.enqueue.after(HOUR_S)("later")
        await hooks["c"].explode.enqueue()
        return await read(), wall_clock().unix_ms()

    found, now_ms = run(enqueue, store=store)
    assert [(work.key.name, work.job_name, work.status) for work in found] == [
        ("a", "send", "pending"), ("a", "send", "pending"), ("b", "send", "delayed"), ("c", "", "pending"),
    ]
    assert abs(found[2].due_ms - now_ms - HOUR_S * 1000) < 1000
    assert len({work.job_id for work in found}) == 4

    async def serve():
        await zc.Supervisor.start([hooks])
        await asyncio.sleep(20)
        counted = [await count_unstarted(store, KIND, wall_clock().unix_ms(), read_max) for read_max in (4, 3)]
        return await read(), await read("b"), counted

    monkeypatch.delattr(Hook, "send.start")
    (first, second, _, parked), of_one, (whole, cut) = run(serve, store=store)
    assert (first.status, second.status, parked.status) == ("waiting", "waiting", "parked")
    assert "NoSuchMethod" in first.problem and "behind" in second.problem and "ValueError" in parked.problem
    assert [work.key.name for work in of_one] == ["b"]
    assert whole.counts == {("send.start", "waiting"): 2, ("send.start", "delayed"): 1, ("explode", "parked"): 1}
    assert (whole.is_complete, cut.is_complete, cut.counts.total()) == (True, False, 3)
