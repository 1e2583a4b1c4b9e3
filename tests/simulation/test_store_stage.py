"""The stage of a store in a cluster that a node of 0.1.0 joins. That node is one without the capability RECEIPTS."""

from __future__ import annotations

import asyncio

import pytest

import zmqcluster as zc
from zmqcluster.protocol.session.handshake import MESH
from zmqcluster.stores.row_store import Stage
from zmqcluster.testing import Simulation


class Meter(zc.GenServer, durable="test staged meters"):
    total: int = 0

    @zc.call
    def add(self) -> None:
        self.total += 1


async def start_and_call(name: str, count: int) -> None:
    meter = await Meter.start(name=name)
    await asyncio.gather(*(meter.add.once(str(number))() for number in range(count)))
    await zc.stop(meter)


def join_as_first_release(cluster: Simulation, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.stop("c")
    monkeypatch.setattr("zmqcluster.runtime.node_identity.RECEIPTS", MESH)
    cluster.restart("c")
    cluster.run_ms(2_000)


@pytest.mark.parametrize("is_store_open", [True, False])
def test_an_old_peer_keeps_a_new_store_from_upgrading_itself(cluster: Simulation, monkeypatch, is_store_open) -> None:
    if is_store_open:
        cluster.run_on("a", lambda: start_and_call("x", 1))
    join_as_first_release(cluster, monkeypatch)
    if not is_store_open:
        cluster.run_on("a", lambda: start_and_call("x", 1))
    cluster.stop("c")
    cluster.run_on("b", lambda: start_and_call("y", 100))
    cluster.run_ms(1_000)
    assert cluster.store.present_stage is Stage.SHARED


def test_an_old_peer_of_an_upgraded_store_is_reported(cluster: Simulation, monkeypatch, caplog) -> None:
    cluster.run_on("a", lambda: start_and_call("x", 100))
    join_as_first_release(cluster, monkeypatch)
    assert cluster.store.present_stage is Stage.UPGRADED and "runs zmqcluster 0.1.0" in caplog.text
