"""The broadcasts of a client that is still connecting to the nodes, such as a script that has just started.

A distant or busy node may need seconds for its handshake. The client does not wait for that. Its broadcasts wait
instead, with its other messages to that node, and are sent when the session is up.

The client is *joining* from its start until its topologies have answered, its peers have named the other nodes, and no
first attempt to connect is under way. So a node that is down does not prolong this.
"""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.constants import BUSY_BYTES
from zmqcluster.core import PeerConnection, Scheduler
from zmqcluster.runtime.broadcasts.delivery import Fanout
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.remote.service import node_pid

__all__ = ["Joining"]

WAITING_BYTES_MAX = BUSY_BYTES // 2  # for one node. At BUSY_BYTES it would pause the publishers


class Joining:
    """The first connections of one client. ``is_searching`` returns whether a topology has not answered yet."""

    def __init__(self, scheduler: Scheduler, connections: PeerConnections, is_searching: Callable[[], bool]) -> None:
        self._scheduler = scheduler
        self._connections = connections
        self._is_searching = is_searching
        self._count = 0  # of the broadcasts to all nodes
        self._waiting: dict[str, tuple[PeerConnection | None, int]] = {}  # by node: where, and how many of those
        self.is_over = False

    @property
    def has_broadcasts(self) -> bool:
        return self._count > 0 or bool(self._waiting)

    @property
    def owed(self) -> list[str]:
        """The nodes for which there were broadcasts, and which have not connected."""
        return list(self._waiting)

    def review(self) -> None:
        """End the joining if no node is awaited. From then on, only nodes that are known to run are owed anything."""
        if self.is_over or self._is_searching() or self._connections.awaited_nodes():
            return
        if all(map(self._has_named_its_peers, self._connections.up)):
            self.is_over = True
            named = self._connections.relay.named_nodes()
            self._waiting = {node: (None, 0) for node in self._waiting if node in named}

    def _has_named_its_peers(self, node: str) -> bool:
        """A node does so before it sends or acknowledges any data."""
        connection = self._scheduler.connection_to(node)
        return connection is None or connection.received_bytes > 0 or connection.acked_bytes > 0

    def send(self, fanout: Fanout, only_to: str | None) -> bool:
        """Queue a broadcast for the nodes that are awaited, or ``only_to`` one; return whether there were any."""
        awaited = self._connections.awaited_nodes()
        if only_to is not None:
            awaited = [node for node in awaited if node == only_to]
        for node in awaited:
            self._queue(node, fanout, is_counted=only_to is None)
        if only_to is None:
            self._count += 1
            for node in self._connections.relay.named_nodes():
                if node not in self._connections.up:
                    self._waiting.setdefault(node, (None, 0))
        return bool(awaited)

    def _queue(self, node: str, fanout: Fanout, *, is_counted: bool) -> None:
        connection, count = self._waiting.setdefault(node, (None, 0))
        if connection is not None and (connection.state == "down" or connection.buffered_bytes > WAITING_BYTES_MAX):
            self._waiting[node] = (connection, -1)  # it has missed one, and gets no later one before it is told
        elif count >= 0:
            self._scheduler.deliver_unpaused(node_pid(node), fanout)
            self._waiting[node] = (self._scheduler.connection_to(node), count + is_counted)

    def on_up(self, connection: PeerConnection) -> bool:
        """Return whether the node of this first session has missed a broadcast."""
        waiting = self._waiting.pop(connection.node, None)
        if self.is_over:
            return waiting is not None
        return self._count > 0 if waiting is None else waiting != (connection, self._count)
