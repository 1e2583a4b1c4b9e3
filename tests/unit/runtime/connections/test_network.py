"""A node connects to the peers of its peers."""

import pytest

from tests.support.nodes.memory_cluster import A, B, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from zmqcluster.network.protocol.session.handshake import Neighbour
from zmqcluster.runtime.connections import network as network_module


def test_many_neighbours_then_only_so_many_are_dialled_at_a_time(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network_module, "NEIGHBOUR_DIALS_MAX", 5)
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    assert one.links and one._network
    on_neighbours = one._network.on_neighbours
    attempts = next(one.links._attempts)

    async def receive_twice() -> None:
        neighbours = [Neighbour(f"n@10.1.0.{number}:7100", 1, ("tcp://10.1.0.1:7100",)) for number in range(20)]
        on_neighbours(neighbours)
        on_neighbours(neighbours)

    cluster.run(receive_twice())
    assert next(one.links._attempts) == attempts + 6
    cluster.loop.run_ms(10_000)
    assert one._network.dialled_neighbours == set() and one.nodes() == [B]
