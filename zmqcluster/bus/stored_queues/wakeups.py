"""Wake-ups: hints that a stored queue has work. One that is lost costs at most the time until the next poll.

Each node with stored queues has a process of one name, which takes two messages from those of its peers:

    ("members", node, store, scopes, queues, is_first)    the queues that have a member there. The first is answered
    ("work", queues)

A node without that process, such as one of release 0.6, ignores them.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from typing import Protocol

from zmqcluster.exits import Shutdown
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive
from zmqcluster.stores.queues.records import QueueDefinition
from zmqcluster.stores.queues.store import QueueStore

__all__ = ["Wakeups"]

log = logging.getLogger("zmqcluster.bus")

NAME = "zmqcluster.stored_queues"
OTHER_STORE = (
    "Bus(%r): %s uses another store than %r, so neither program can consume what the other enqueues. Give all "
    "programs the same store: a relative path depends on the working directory, and a file serves only one host"
)


class Wakeable(Protocol):
    """A member."""

    definition: QueueDefinition

    def wake(self) -> None: ...

    def on_peer_down(self) -> None: ...


class Wakeups:
    """Those of one node. All of it runs on that node's loop."""

    def __init__(self, node: Node, store: QueueStore) -> None:
        self._node = node
        self._scheduler = node.scheduler
        self._store = store
        self._scopes: set[str] = set()
        self._members: dict[int, list[Wakeable]] = {}  # by queue
        self._peers: dict[str, frozenset[int]] = {}  # with the queues of their members
        self._woken: set[int] = set()  # the queues that it has ever woken
        self._warned_scopes: set[str] = set()
        self._pid = self._scheduler.spawn(self._listen(), label="the wake-ups of stored queues")
        self._scheduler.register(NAME, self._pid)
        self._unwatch = node.watch(self._on_node_event)

    def close(self) -> None:
        self._unwatch()
        if self._scheduler.whereis(NAME) == self._pid:
            self._scheduler.unregister(NAME)
            self._scheduler.exit(self._pid, self._pid, Shutdown("the bus is closed"))

    def add_scope(self, scope: str) -> None:
        """Call this once the store is open."""
        if scope not in self._scopes:
            self._scopes.add(scope)
            self._announce(self._node.nodes(), is_first=True)

    def add_member(self, member: Wakeable) -> None:
        members = self._members.setdefault(member.definition.id, [])
        members.append(member)
        if len(members) == 1:
            self._announce(self._node.nodes(), is_first=True)

    def remove_member(self, member: Wakeable) -> None:
        members = self._members[member.definition.id]
        members.remove(member)
        if not members:
            del self._members[member.definition.id]
            self._announce(list(self._peers), is_first=False)

    def wake(self, queues: Collection[int]) -> None:
        """Wake the members of these queues on all nodes."""
        self._woken.update(queues)
        for peer, wanted in list(self._peers.items()):
            self._wake_peer(peer, wanted.intersection(queues))
        self._wake_here(queues)

    def _wake_peer(self, peer: str, queues: Collection[int]) -> None:
        if queues:
            self._scheduler.offer_internal((NAME, peer), ("work", sorted(queues)))

    def _wake_here(self, queues: Iterable[int]) -> None:
        for queue in queues:
            for member in self._members.get(queue, ()):
                member.wake()

    def _announce(self, peers: Iterable[str], *, is_first: bool) -> None:
        own = (self._scheduler.node, self._store.identity, sorted(self._scopes), sorted(self._members))
        for peer in peers:
            if self._scopes and self._node.state(peer) != "down":
                self._scheduler.deliver_internal(self._pid, (NAME, peer), ("members", *own, is_first))

    def _all_members(self) -> list[Wakeable]:
        return [member for members in self._members.values() for member in members]

    def _on_node_event(self, event: NodeUp | NodeDown) -> None:
        if isinstance(event, NodeUp):
            self._announce([event.node], is_first=True)
        elif self._peers.pop(event.node, None) is not None:
            for member in self._all_members():
                member.on_peer_down()

    async def _listen(self) -> None:
        while True:
            match await receive():
                case ("work", list(queues)):
                    self._wake_here(queues)
                case ("members", str(peer), str(store), list(scopes), list(queues), bool(is_first)):
                    if is_first:
                        self._announce([peer], is_first=False)
                    self._compare_store(peer, store, scopes)
                    self._on_members(peer, frozenset(queues))

    def _on_members(self, peer: str, queues: frozenset[int]) -> None:
        if self._node.state(peer) == "down":  # a short script
            self._wake_here(self._members)
            return
        new = queues.difference(self._peers.get(peer, ()))
        self._peers[peer] = queues
        self._wake_peer(peer, new & self._woken)

    def _compare_store(self, peer: str, store: str, scopes: list[str]) -> None:
        if store == self._store.identity:
            return
        for scope in sorted(self._scopes.intersection(scopes) - self._warned_scopes):
            self._warned_scopes.add(scope)
            log.warning(OTHER_STORE, scope, peer, self._store)
