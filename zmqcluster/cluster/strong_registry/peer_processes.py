"""OS processes of the peers on this host: the proof that a peer has died, and not only lost its connection.

    NodeUp   ──> the lock file of the peer's name shows which process runs it
    NodeDown ──> has that process ended?   yes ──> ``on_death``
                                           no  ──> poll for half a second

A peer on another host has no such proof: its names are free when its lease expires.
"""

from collections.abc import Callable

from zmqcluster.network.transport.name_lock import NameHolder
from zmqcluster.runtime.node import Node

RETRY_S = 0.02
TRIES = 25  # the kernel closes the connections of a process before it has ended


class PeerProcesses:
    """The processes that run the connected peers, as far as they are on this host.

    Args:
        on_death: called with each peer that is down and whose process has certainly ended.
    """

    def __init__(self, node: Node, on_death: Callable[[str], None]) -> None:
        self._node = node
        self._on_death = on_death
        self._holders: dict[str, NameHolder] = {}

    def pid_of(self, peer: str) -> int | None:
        """Return the process that runs ``peer``; None: it is on another host, or down for long."""
        holder = self._holders.get(peer)
        return None if holder is None else holder.pid

    def on_node_up(self, peer: str) -> None:
        self._forget(peer)
        if (holder := self._node.process_of(peer)) is not None:
            self._holders[peer] = holder

    def on_node_down(self, peer: str) -> None:
        if peer in self._holders:
            self._poll_for_death(peer, self._holders[peer], TRIES)

    def close(self) -> None:
        """Stop watching; ``on_death`` is not called again."""
        for peer in list(self._holders):
            self._forget(peer)

    def _poll_for_death(self, peer: str, holder: NameHolder, tries: int) -> None:
        if self._holders.get(peer) is not holder:
            return  # it is connected again, or ``close`` was called
        if holder.has_ended():
            self._on_death(peer)
            self._forget(peer)
        elif tries > 1:
            self._node.scheduler.loop.call_later(RETRY_S, self._poll_for_death, peer, holder, tries - 1)
        else:
            self._forget(peer)

    def _forget(self, peer: str) -> None:
        if (holder := self._holders.pop(peer, None)) is not None:
            holder.close()
