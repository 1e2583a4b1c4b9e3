"""Both sides of a partition reach the store: a live rival may finish its work, and a dead one delays it little."""

import asyncio
from contextlib import contextmanager
from itertools import pairwise

import pytest

import zmqcluster as zc
from tests.simulation.durable.test_agenda import layouts, running
from zmqcluster.stores.store import Key

KEY = Key("contested archives", "x")
KINDS = ["job", "limit", "alarm", "letter"]
BEGUN = []  # the time and the node of each run of the work
slots = zc.Limit("rival-slots", running=1)


async def work(seconds):
    BEGUN.append((asyncio.get_running_loop().time(), zc.node().name[0]))
    await asyncio.sleep(seconds)


class Archive(zc.GenServer, durable="contested archives"):
    seconds: int = 0
    begun_count: int = 0
    done_count: int = 0

    @zc.call
    def begin(self, kind, seconds):
        self.seconds = seconds
        if kind == "alarm":
            zc.set_alarm("pack", 0)
        elif kind != "letter":
            self.run.start(seconds, kind == "limit")

    @zc.call
    async def pack(self):
        await self._pack()

    async def _pack(self):
        self.begun_count += 1
        zc.set_alarm("later", 86_400)
        await work(self.seconds)
        self.done_count += 1

    async def handle_info(self, alarm):
        await self._pack()

    @zc.call
    def finish(self):
        self.done_count += 1

    @zc.job
    async def run(archive, seconds, is_limited):
        await zc.step("pack", work, seconds, limit=slots if is_limited else None)
        await archive.finish()


@contextmanager
def partitioned(kind, shards, seconds):
    BEGUN.clear()
    archives = zc.Workers(Archive, shards=shards)
    with running(archives, slots, nodes=2) as cluster:
        cluster.run_on("a", lambda: archives["x"].begin(kind, seconds))
        if kind == "letter":
            cluster.run_on("a", archives["x"].pack.enqueue)
        cluster.eventually(lambda: BEGUN, 2_000)
        cluster.cut(["a"], ["b"])
        yield cluster


def stored(cluster):
    (saved,) = cluster.run_on(cluster.running[0], lambda: cluster.store.load([KEY]))
    return zc.decode(saved.state)


@layouts
@pytest.mark.parametrize("kind", KINDS)
def test_work_of_five_minutes_ends_in_a_lasting_partition(kind, shards):
    with partitioned(kind, shards, 300) as cluster:
        cluster.run_ms(200_000)
        state = stored(cluster)
        assert state["begun_count"] == 0 and "later" not in state.get("zc.alarms", ()), "half a handler is committed"
        cluster.eventually(lambda: stored(cluster)["done_count"], 450_000, step_ms=5_000)
        cluster.run_ms(20_000)
        state = stored(cluster)
    assert state["done_count"] == 1 and "zc.alive" not in state
    assert len(BEGUN) <= 4


@pytest.mark.parametrize(
    ("kind", "cut_s", "shards"),
    [
        *((kind, cut_s, None) for kind in KINDS for cut_s in (12, 140)),
        *[("limit", 70, 8), ("alarm", 70, 8), ("letter", 12, 8), ("letter", 70, 8)],
    ],
)
def test_a_dead_rival_delays_work_by_at_most_20_s(kind, cut_s, shards):
    with partitioned(kind, shards, 3_000) as cluster:
        cluster.run_ms(cut_s * 1000)
        dead = BEGUN[-1][1]
        cluster.crash(dead)
        cluster.eventually(lambda: BEGUN[-1][1] != dead, 20_000, step_ms=500)


def test_a_node_whose_signs_come_late_yields_for_a_minute(monkeypatch):
    monkeypatch.setattr("zmqcluster.durable.state.rivals.SIGN_EVERY_S", 12.0)  # as if the work blocked the loop
    with partitioned("job", None, 3_000) as cluster:
        cluster.run_ms(200_000)
    gaps_s = [later[0] - earlier[0] for earlier, later in pairwise(BEGUN)]
    assert any(55 <= each <= 75 for each in gaps_s), gaps_s


def test_a_sign_from_a_clock_that_is_ahead_does_not_prolong_the_wait():
    with partitioned("job", None, 3_000) as cluster:
        cluster.run_ms(60_000)
        owner = BEGUN[-1][1]
        cluster.set_clock(owner, 600)
        cluster.run_ms(20_000)
        cluster.crash(owner)
        cluster.eventually(lambda: BEGUN[-1][1] != owner, 20_000)
