"""Topologies, which find other nodes and connect to them, and the list of those that a node has started."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable
from typing import Any, Protocol

from zmqcluster.errors import ConfigError
from zmqcluster.support.node_log import log_fields

log = logging.getLogger("zmqcluster.node")

WARNING_S = 30.0  # until an isolated node warns: name servers of Kubernetes may cache an answer for this long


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


class Isolation:
    """Measures how long a node has looked for peers without ever being connected to one.

    Such a node is ready, because it may be the first. But with a misconfigured topology every node is alone, and each
    runs all workers (split brain). The node therefore logs one warning, and exports ``duration_s`` as a metric. A node
    that has lost its peers does not count as isolated, because NodeDown reports that.

    Args:
        node: the name of the node.
        reasons: returns why nodes are missing, as text.
        has_company: returns whether other programs run, which this node has had no need to connect to.
    """

    def __init__(self, node: str, reasons: Callable[[], list[str]], has_company: Callable[[], bool] = bool) -> None:
        self._node, self._reasons = node, reasons
        self._has_company = has_company
        self._has_had_peer = False
        self._search: tuple[Callable[[], float], float, asyncio.TimerHandle] | None = None  # clock, start, warning

    @property
    def duration_s(self) -> float:
        """Seconds since the search began; 0 without a search, and from the first peer on. Any thread may read it."""
        if (search := self._search) is None:
            return 0.0
        clock, began_s, _ = search
        return clock() - began_s

    def set_searching(self, is_searching: bool) -> None:
        """Note whether the node has a topology that expects peers."""
        if is_searching and self._search is None and not self._has_had_peer:
            loop = asyncio.get_running_loop()
            self._search = loop.time, loop.time(), loop.call_later(WARNING_S, self._warn)
        elif not is_searching and self._search is not None:
            self._search[-1].cancel()
            self._search = None

    def on_peer(self, event: object) -> None:
        """End the isolation permanently: a visible node is or was connected."""
        self._has_had_peer = True
        self.set_searching(False)

    def expect_no_peer(self) -> None:
        """End the isolation permanently, because running alone is usual for this program."""
        self.on_peer(None)

    def _warn(self) -> None:
        if self._has_company():
            self.expect_no_peer()
            return
        reasons = self._reasons()
        text = "%s has not found a peer in the %.0f s since it began to look, and runs alone%s"
        fields = log_fields("node.alone", node=self._node, reasons=reasons)
        log.warning(text, self._node, WARNING_S, "".join(f"; {reason}" for reason in reasons), extra=fields)
