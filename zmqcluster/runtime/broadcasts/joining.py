"""The broadcasts of a client that is still connecting to the nodes, such as a script that has just started.

A distant or busy node may need seconds for its handshake. The client does not wait for that. Its broadcasts wait
instead, with its other messages to that node, and are sent when the session is up.

The client is *joining* from its start until its topologies have answered, its peers have named the other nodes, and no
first attempt to connect is under way. So a node that is down does not prolong this.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from zmqcluster.constants import BUSY_BYTES
from zmqcluster.core import PeerConnection, Scheduler
from zmqcluster.runtime.broadcasts.delivery import Fanout
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.remote.service import node_pid

__all__ = ["Joining", "Waiting"]

WAITING_BYTES_MAX = BUSY_BYTES // 2  # for one node. At BUSY_BYTES it would pause the publishers


@dataclass(slots=True)
class Waiting:
    """The broadcasts that wait in the pending connection to one node."""

    connection: PeerConnection | None = None
    count: int = 0  # of those that are meant for the whole cluster
    has_gap: bool = False  # then it gets no later one before it is told


class Joining:
    """The first connections of one client. ``is_searching`` returns whether a topology has not answered yet."""

    def __init__(self, scheduler: Scheduler, connections: PeerConnections, is_searching: Callable[[], bool]) -> None:
        self._scheduler = scheduler
        self._connections = connections
        self._is_searching = is_searching
        self._is_over = False
        self.waiting: dict[str, Waiting] = {}  # by node, until its session is up

    def is_over(self) -> bool:
        """Return whether the client knows all nodes, and has tried each. Once true, it stays so."""
        if not self._is_over and not self._is_searching() and not self._connections.awaited_nodes():
            self._is_over = all(map(self._has_named_its_peers, self._connections.up))
        return self._is_over

    def _has_named_its_peers(self, node: str) -> bool:
        """A node does so before it sends or acknowledges any data."""
        connection = self._scheduler.connection_to(node)
        return connection is None or connection.received_bytes > 0 or connection.acked_bytes > 0

    def send(self, fanout: Fanout, only_to: str | None = None) -> bool:
        """Queue a broadcast for the nodes that are awaited, or ``only_to`` one; return whether there were any."""
        if self.is_over():
            return False
        awaited = [node for node in self._connections.awaited_nodes() if only_to in (None, node)]
        for node in awaited:
            waiting = self.waiting.setdefault(node, Waiting())
            if (connection := waiting.connection) is not None:
                waiting.has_gap |= connection.state == "down" or connection.buffered_bytes > WAITING_BYTES_MAX
            if not waiting.has_gap:
                self._scheduler.deliver_unpaused(node_pid(node), fanout)
                waiting.connection = self._scheduler.connection_to(node)
                waiting.count += only_to is None
        return bool(awaited)
