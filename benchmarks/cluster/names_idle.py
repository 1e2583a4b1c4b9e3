"""The row ``names.idle_bytes``: what one of three nodes sends a second for its 10,000 names, which do not change.

The digests of an idle registry are minutes apart, so the nodes are simulated, and idle for ten virtual minutes.
"""

from __future__ import annotations

from typing import Any

import zmqcluster as zc
from benchmarks.harness.contender import scaled
from zmqcluster.core import message_bytes
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.process import forever
from zmqcluster.testing import Conditions, Simulation

NODES = ["a", "b", "c"]
REPLICA = "zmqcluster.registry:idle"
SETTLING_MS = 2_000  # for the connections, and for the repairs of the last changes
IDLE_MS = 600_000

names = zc.ClusterRegistry("idle")
sent_sizes: list[int] = []


async def main() -> None:
    await zc.Supervisor.start_link([names])
    await forever()


async def hold_names() -> None:
    count_sent()
    for number in range(scaled(10_000)):
        await names.register(f"name {number}")
    await forever()


def count_sent() -> None:
    """From now on, note the size of each message of this node about the names, once for each peer that gets it."""
    node: Any = zc.node()
    replica = node.scheduler.server_of(zc.whereis(REPLICA))
    send = replica._send

    def count_in_session(peer: str, message: Any) -> None:
        sent_sizes.append(len(REPLICA) + message_bytes(message))
        send(peer, message)

    def count_in_gossip(frame: bytes) -> None:
        if REPLICA.encode() in frame:
            sent_sizes.append(len(frame) * len(node.nodes()))

    replica._send = count_in_session
    node.gossip.publishers.append(count_in_gossip)


async def names_count() -> int:
    return names.count()


def idle_bytes_per_s() -> float:
    with Simulation(seed=1, nodes=NODES, conditions=Conditions(gossip_loss=0.0), timing=Timing.lan()) as simulation:
        for name in NODES:
            simulation.start(name, main)
        simulation.run_ms(SETTLING_MS)
        simulation.spawn(NODES[0], hold_names)
        simulation.run_ms(SETTLING_MS)
        assert simulation.run_on(NODES[-1], names_count) == scaled(10_000)
        sent_sizes.clear()
        simulation.run_ms(IDLE_MS)
        assert sent_sizes, "no digest was counted"
        return sum(sent_sizes) / (IDLE_MS / 1000)


if __name__ == "__main__":
    print(idle_bytes_per_s())
