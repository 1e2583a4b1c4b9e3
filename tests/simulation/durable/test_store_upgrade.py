"""What nodes do to an older store: the step to format 2, the refusal beside old nodes, and stalled alarms."""

from __future__ import annotations

import asyncio
from typing import ClassVar

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.state.state_format import decode_entries
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing import Simulation

pytestmark = both_layouts

KIND, KEYS = "test upgraded meters", list("abcde")
NOTE = Key("zc.repeats", KIND)
rung: set[str] = set()


class Meter(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 3.0
    total: int = 0

    @zc.call
    def add(self) -> int:
        self.total += 1
        return self.total

    @zc.call
    def subscribe(self) -> None:
        zc.set_alarm("fee", every_s=20.0)

    def handle_info(self, alarm: zc.Alarm) -> None:
        rung.add(zc.own_key())


meters = zc.Workers(Meter)


async def member() -> None:
    await zc.Supervisor.start_link([meters])
    await zc.forever()


@pytest.mark.parametrize("stage", [Stage.NEW, Stage.SHARED, Stage.UPGRADED])
def test_the_first_reply_is_only_a_row_whatever_stage_the_store_had(stage: Stage) -> None:
    store = MemoryStore()
    store.present_stage = stage
    with Simulation(seed=1, nodes=3, store=store) as cluster:
        for name in cluster.names:
            cluster.start(name, member)
        cluster.run_ms(200)
        for name in cluster.names:
            assert cluster.run_on(name, lambda: meters["a"].add.once("first")()) == 1
    assert store.present_stage is Stage.UPGRADED
    assert "zc.replies" not in decode_entries(store.rows[Key(KIND, "a")][1].state)


def test_stalled_alarms_ring_again_and_a_search_is_repeated_until_it_has_ended(monkeypatch) -> None:
    store, searches = MemoryStore(), []
    states = store.states

    async def search(kind: str, after: str = ""):
        searches.append(kind)
        async for name, saved in states(kind, after):
            if name == "c" and searches.count(KIND) == 1:
                await zc.forever()  # the node is killed here
            yield name, saved

    with Simulation(seed=1, nodes=1, store=store) as cluster:
        cluster.start("a", member)
        cluster.run_on("a", lambda: asyncio.sleep(1))
        for key in KEYS:
            cluster.run_on("a", meters[key].subscribe)
        cluster.stop("a")
        store.rows[NOTE] = ("0.2.0", Saved(1, 1, zc.encode({})))
        for key in (Key(KIND, name) for name in KEYS):  # as release 0.1.0 leaves an alarm that has rung
            saved = store.rows[key][1]
            state = {entry: value for entry, value in zc.decode(saved.state).items() if entry != "zc.alarms"}
            assert store._save(Change(key, "0.1.0", saved.revision, 1, zc.encode(state)))
        cluster.run_ms(30_000)
        rung.clear()
        monkeypatch.setattr(store, "states", search)
        for expected in (KEYS[:2], KEYS, KEYS):
            cluster.restart("a")
            cluster.run_ms(30_000)
            assert sorted(rung) == expected
            cluster.crash("a")
    assert searches.count(KIND) == 2
