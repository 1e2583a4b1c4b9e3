"""Nodes on the memory network, in virtual time: drivers and core together."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

from zmqcluster.ids import Pid
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.memory.network import MemoryNetwork
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive
from zmqcluster.testing.virtual_loop import VirtualLoop

A, B, C = "a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"


TIMING = Timing.local()


class MemoryCluster:
    """A loop, a network, and nodes that are stopped at the end."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.network = MemoryNetwork(self.loop)
        self.nodes: list[Node] = []
        self.inboxes: dict[str, list[Any]] = {}

    def node(self, name: str, **options: Any) -> Node:
        transport = self.network.transport(name, cookie=options.pop("cookie", b""))
        options.setdefault("incarnation", len(self.nodes) + 1)
        return self.start(Node(name, transport=transport, timing=TIMING, seed=1, **options))

    def start(self, node: Node) -> Node:
        self.nodes.append(node)
        self.loop.run(node.start())
        return node

    def run(self, main: Coroutine[Any, Any, Any]) -> Any:
        return self.loop.run(main)

    def inbox(self, node: Node) -> tuple[Pid, list[Any]]:
        """A process that collects its messages."""
        inbox: list[Any] = []

        async def collect() -> None:
            while True:
                inbox.append(await receive())

        return node.scheduler.spawn(collect(), name="inbox" if node.scheduler.whereis("inbox") is None else None), inbox

    def joined(self, one: Node, other: Node) -> None:
        assert other.name and self.run(one.connect(other.name))
        self.loop.run_ms(5)
        assert other.name in one.nodes() and one.name in other.nodes()

    def close(self) -> None:
        for node in self.nodes:
            self.run(node.stop())
        for node in self.nodes:
            if node._scheduler:
                node.scheduler.close()
        self.loop.run_ms(1)
        assert asyncio.all_tasks(self.loop) == set()
        self.loop.close()


@pytest.fixture
def cluster() -> Iterator[MemoryCluster]:
    cluster = MemoryCluster()
    yield cluster
    cluster.close()


@pytest.fixture
def pair(cluster: MemoryCluster) -> tuple[Node, Node]:
    one, other = cluster.node(A), cluster.node(B)
    cluster.joined(one, other)
    return one, other


def as_process(node: Node, function: Callable[[], Any]) -> Any:
    """Do something as a process of the node."""
    return node.scheduler.context.copy().run(function)
