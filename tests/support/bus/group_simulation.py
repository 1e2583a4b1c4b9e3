"""Simulated nodes that run replicas, such as those of Groups or Presence, on a reliable network.

with nodes(2, groups) as simulation:
    pid = member(simulation, "a", messages := [])      # a process of node a, which collects its messages
    simulation.at("a", lambda: groups.join("g", pid))
    simulation.run_ms(PUSH_MS)                         # now all nodes know it
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from zmqcluster.ids import Pid
from zmqcluster.otp.child_spec import Child
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import forever, receive
from zmqcluster.testing.checkers import full_mesh
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

PUSH_MS = 30  # until all nodes know a change
HEAL_MS = 10_000
RELIABLE = Conditions(gossip_loss=0.0, gives_up=0.0)


@contextmanager
def nodes(count: int, *children: Child, seed: int = 1) -> Iterator[Simulation]:
    """Start connected nodes, each with a supervisor of ``children``."""

    async def main() -> None:
        await Supervisor.start_link(list(children), strategy="rest_for_one")
        await forever()

    with Simulation(seed, count, conditions=RELIABLE) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        settle(simulation)
        yield simulation


def is_whole(simulation: Simulation) -> bool:
    """Whether all running nodes are connected to each other."""
    return not full_mesh(simulation.peers())


def settle(simulation: Simulation) -> None:
    """Wait until the nodes are connected and their replicas have converged."""
    simulation.eventually(lambda: is_whole(simulation), HEAL_MS)
    simulation.run_ms(10 * PUSH_MS)


def member(simulation: Simulation, name: str, messages: list[Any] | None = None) -> Pid:
    """Start a process on the node ``name`` that adds all messages it receives to ``messages``."""

    async def listen() -> None:
        while True:
            message = await receive()
            if messages is not None:
                messages.append(message)

    return simulation.spawn(name, listen)


def end(simulation: Simulation, pid: Pid, reason: Any) -> None:
    """Send an exit signal to a process from its own node."""
    name = pid.node.partition("@")[0]
    simulation.node(name).scheduler.exit(pid, pid, reason)
