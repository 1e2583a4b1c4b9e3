"""Named clients: those that a peer has listed in its greeting, and that have yet to dial this node.

    a peer ──Greeting(clients)──> this node expects them ──> each dials it, or the peer sends ClientEnded

A node cannot dial a client to learn whether it lives. So it relies on a *witness*: a peer that has named the client,
and will report its end. A peer that has ended is no longer a witness.
A lost session is no end, because a pause causes that too.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.ledger import LOST_NODES_MAX, forget_oldest
from zmqcluster.runtime.broadcasts.protocol.notices import ClientEnded

__all__ = ["NamedClients"]


class ExpectedClient(NamedTuple):
    due_s: float  # a healthy client has dialled by then
    witnesses: set[str]


class NamedClients:
    """The clients that peers have named to one node, and those that it has named to them."""

    def __init__(self) -> None:
        self.expected: dict[str, ExpectedClient] = {}  # the oldest first
        self._told: dict[Link, set[str]] = {}

    def on_greeting_sent(self, link: Link, clients: tuple[str, ...]) -> None:
        if clients:
            self._told[link] = set(clients)

    def on_greeting(self, link: Link, clients: Iterable[str], due_s: float) -> None:
        """It replaces the peer's earlier greeting, because ends between two sessions are not reported."""
        self._remove_witness(link.node)
        for client in clients:
            expected = self.expected.setdefault(client, ExpectedClient(due_s, set()))
            expected.witnesses.add(link.node)
            forget_oldest(self.expected, LOST_NODES_MAX)

    def on_client_ended(self, link: Link, client: str) -> None:
        """Another witness may know better, as after a restart of the client under the same name."""
        if client in self.expected:
            self.expected[client].witnesses.discard(link.node)
            if not self.expected[client].witnesses:
                del self.expected[client]

    def on_up(self, node: str) -> None:
        self.expected.pop(node, None)

    def on_down(self, link: Link) -> None:
        self._told.pop(link, None)

    def on_peer_ended(self, node: str) -> None:
        self._remove_witness(node)
        for link in list(self._told):
            if node in self._told.get(link, ()):  # an earlier notice may have found a connection broken
                self._told[link].remove(node)
                link.notify(ClientEnded(node))

    def _remove_witness(self, node: str) -> None:
        for each in self.expected.values():
            each.witnesses.discard(node)
