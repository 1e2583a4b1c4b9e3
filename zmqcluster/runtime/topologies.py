"""Topologies, which find other nodes and connect to them, and the list of those that a node has started."""

import contextlib
from collections.abc import Iterable
from typing import Any, Protocol

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.isolation import Isolation


class Topology(Protocol):
    """The interface of the objects in a node's ``topologies``, which connect it to other nodes. To write your own,
    subclass ``Discovery``.
    """

    any_port: bool

    async def start(self, node: Any) -> None:
        """Start discovering other nodes, and connecting to them.

        Args:
            node: The ``Node`` to connect.
        """

    async def stop(self) -> None:
        """Stop discovering other nodes."""


def check_topologies(topologies: Iterable[object]) -> None:
    """Raise ConfigError unless each item is a topology."""
    for each in topologies:
        if isinstance(each, type):
            raise ConfigError(f"topologies takes objects: write {each.__name__}(...), not {each.__name__}")
        if not hasattr(each, "any_port"):
            raise ConfigError(f"topologies takes objects, such as Static(['shop@10.0.0.5']), not {each!r}")


class StartedTopologies:
    """The topologies that a node has to stop. ``isolation`` measures while one of them expects peers."""

    def __init__(self, isolation: Isolation) -> None:
        self._isolation = isolation
        self._started: list[Topology] = []

    def __contains__(self, topology: object) -> bool:
        return topology in self._started

    async def start_all(self, topologies: Iterable[Topology], node: object) -> None:
        """Start the topologies of a starting node. If one fails, ``stop_all`` stops that one too."""
        for topology in topologies:
            self._started.append(topology)
            await topology.start(node)
        self._on_change()

    async def start(self, topology: Topology, node: object) -> None:
        """Start one more topology. If that fails, it is not added."""
        check_topologies([topology])
        await topology.start(node)
        self._started.append(topology)
        self._on_change()

    async def stop(self, topology: Topology) -> None:
        self._started.remove(topology)
        self._on_change()
        await topology.stop()

    async def stop_all(self) -> None:
        started, self._started = self._started, []
        self._on_change()
        for topology in reversed(started):
            with contextlib.suppress(OSError):
                await topology.stop()

    def _on_change(self) -> None:
        self._isolation.set_searching(any(getattr(each, "expects_peers", False) for each in self._started))
