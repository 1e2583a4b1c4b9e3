"""Wake-ups: hints that a stored queue has work. A lost wake-up costs at most the time until the next heartbeat.

A node *searches* for one idle consumer: it asks its own consumers, and then its peers one by one, until a consumer
accepts. That consumer passes the wake-up on if it leaves work behind: see planner.py. If a peer does not answer
promptly, all remaining peers are woken, so a frozen program delays nothing for long.

A consumer that connects on need knows only the nearest consumers of its host. If they all decline, the wake-up goes
round the *ring* of that host's consumers, in the order of their names, until one accepts.

Each node with stored queues has a process of one name, which takes these messages from those of its peers:

    ("members", node, store, scopes, queues, is_first)    the queues that have a consumer there. The first is answered
    ("wake", node, queue, first_number, serial)           messages from that number on may be new
    ("woken", queue, serial, is_accepted)                 the answer
    ("ring", origin, queue, first_number)                 a wake-up that goes on if nobody accepts it
    ("work", queues)                                      wakes all consumers of these queues
"""

import asyncio
import logging
from collections.abc import Collection, Hashable, Iterable
from dataclasses import dataclass
from typing import Protocol

from zmqcluster.exits import Shutdown
from zmqcluster.network.discovery.meetings import MEETINGS, join_pool, leave_pool, need, refill_pools
from zmqcluster.network.discovery.protocol.dial_plan import NEAREST_COUNT
from zmqcluster.network.discovery.protocol.needs import SEND, TAKE, path_of
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import receive
from zmqcluster.stores.queues.records import QueueDefinition
from zmqcluster.stores.queues.store import QueueStore, is_open_in_program

log = logging.getLogger("zmqcluster.bus")

NAME = "zmqcluster.stored_queues"
ANSWER_S = 0.05
NO_ANSWER = 0  # as a serial
OTHER_STORE = (
    "Bus(%r): %s uses another store than %r, so neither program can consume what the other enqueues. Give all "
    "programs the same store: a relative path depends on the working directory, and a file serves only one host"
)


class Wakeable(Hashable, Protocol):
    """A consumer."""

    definition: QueueDefinition

    def wake(self, first_number: int) -> bool:
        """Return whether it is idle, and answers for the new work."""
        ...

    def on_peer_down(self) -> None: ...


@dataclass(slots=True)
class ConsumerSearch:
    """The search for an idle consumer of one queue.

    Attributes:
        peers: Those that have not declined. The first is being asked, with the number ``serial``.
        next_number: The first message number of the wake-ups that have come meanwhile, and share the next search.
    """

    first_number: int
    peers: list[str]
    serial: int = NO_ANSWER
    timer: asyncio.TimerHandle | None = None
    next_number: int | None = None


class Wakeups:
    """Those of one node. All of it runs on that node's loop.

    Attributes:
        of_other_stores: The peers that consume from another store, each with that store's identity and its scopes.
    """

    def __init__(self, node: Node, store: QueueStore) -> None:
        self.of_other_stores: dict[str, tuple[str, list[str]]] = {}
        self._node = node
        self._scheduler = node.scheduler
        self._store = store
        self._scopes: set[str] = set()
        self._consumers: dict[int, list[Wakeable]] = {}  # by queue
        self._peers: dict[str, frozenset[int]] = {}  # with the queues of their consumers, in the order of asking
        self._searches: dict[int, ConsumerSearch] = {}  # by queue
        self._serial = NO_ANSWER
        self._woken: set[int] = set()  # the queues that it has ever woken
        self._warned_scopes: set[str] = set()
        self._is_closed = False
        self._pid = self._scheduler.spawn(self._listen(), label="the wake-ups of stored queues")
        self._scheduler.register(NAME, self._pid)
        self._unwatch = node.watch_sessions(self._on_node_event)

    def close(self) -> None:
        self._is_closed = True
        for queue in list(self._searches):
            self._wake_remaining(queue)
        self._unwatch()
        if self._scheduler.whereis(NAME) == self._pid:
            self._scheduler.unregister(NAME)
            self._scheduler.exit(self._pid, self._pid, Shutdown("the bus is closed"))

    def add_scope(self, scope: str) -> None:
        """Call this once the store is open."""
        if scope not in self._scopes:
            self._scopes.add(scope)
            self._announce(self._node.connected_nodes(), is_first=True)

    def seek_consumers(self, scope: str) -> None:
        """Call this before an enqueue or a command. A consumer that connects after the wake-up is woken then."""
        need(self._scheduler, SEND, NAME, scope)

    def add_consumer(self, consumer: Wakeable) -> None:
        need(self._scheduler, TAKE, NAME, consumer.definition.scope)
        join_pool(self._scheduler, consumer, NAME, str(consumer.definition.id))
        consumers = self._consumers.setdefault(consumer.definition.id, [])
        consumers.append(consumer)
        if len(consumers) == 1:
            self._announce(self._node.connected_nodes(), is_first=True)

    def remove_consumer(self, consumer: Wakeable) -> None:
        consumers = self._consumers[consumer.definition.id]
        consumers.remove(consumer)
        leave_pool(self._scheduler, consumer)
        if not consumers:
            del self._consumers[consumer.definition.id]
            self._announce(list(self._peers), is_first=False)

    def has_other_consumer(self, queue: int) -> bool:
        """In any thread: return whether a consumer of this node shares its queue, here or with a peer."""
        return len(self._consumers.get(queue, ())) > 1 or any(queue in each for each in self._peers.copy().values())

    def consumer_of_other_store(self, scope: str) -> str | None:
        """In any thread: return such a peer. A program that has opened both stores, as to move its work, has none."""
        for peer, (store, scopes) in self.of_other_stores.copy().items():
            if scope in scopes and not is_open_in_program(store):
                return peer
        return None

    # --- waking

    def wake(self, queues: Collection[int], first_number: int = 0) -> None:
        """Wake a consumer of each queue. Messages from ``first_number`` on are new. 0 means any change."""
        self._woken.update(queues)
        for queue in queues:
            if (search := self._searches.get(queue)) is None:
                self._search(queue, first_number)
            elif not self._wake_one_here(queue, first_number):
                earlier = search.next_number
                search.next_number = first_number if earlier is None else min(earlier, first_number)

    def _search(self, queue: int, first_number: int) -> None:
        if self._wake_one_here(queue, first_number):
            return
        if peers := self._peers_to_ask(queue):
            self._searches[queue] = ConsumerSearch(first_number, peers)
            if self._is_closed:
                self._wake_remaining(queue)
            else:
                self._ask_next(queue)

    def _peers_to_ask(self, queue: int) -> list[str]:
        return [peer for peer, queues in self._peers.items() if queue in queues]

    def _ask_next(self, queue: int) -> None:
        search = self._searches[queue]
        self._serial += 1
        search.serial = self._serial
        self._ask(search.peers[0], queue, search.first_number, search.serial)
        search.timer = self._scheduler.loop.call_later(ANSWER_S, self._wake_remaining, queue)

    def _ask(self, peer: str, queue: int, first_number: int, serial: int) -> None:
        self._scheduler.offer_internal((NAME, peer), ("wake", self._scheduler.node, queue, first_number, serial))

    def _on_answer(self, queue: int, serial: int, is_accepted: bool) -> None:
        search = self._searches.get(queue)
        if search is None or search.serial != serial:
            return
        if search.timer is not None:
            search.timer.cancel()
        if not is_accepted:
            self._ask_last(search.peers.pop(0))
            if search.peers:
                self._ask_next(queue)
                return
            self._begin_ring(queue, search.first_number)
        del self._searches[queue]
        if search.next_number is not None:
            self._search(queue, search.next_number)

    def _begin_ring(self, queue: int, first_number: int) -> None:
        meetings = self._scheduler.node_local.get(MEETINGS)
        if meetings is None or len(self._peers_to_ask(queue)) < 2 * NEAREST_COUNT:
            return
        sent = meetings.plan.needs.paths[SEND]
        if not all(sent.covers(path_of(NAME, scope)) for scope in self._scopes):  # an enqueuer knows all consumers
            self._pass_round(self._scheduler.node, queue, first_number)

    def _pass_round(self, origin: str, queue: int, first_number: int) -> None:
        """Pass a wake-up to the next consumer of the ring, unless it has come full circle."""
        meetings = self._scheduler.node_local.get(MEETINGS)
        own = self._scheduler.node
        ring = sorted({origin, *self._peers_to_ask(queue)} - {own}, key=lambda node: (node < own, node))
        for peer in ring if origin == own else ring[: ring.index(origin)]:
            if meetings is not None and meetings.decides_on(peer) and self._node.state(peer) == "up":
                self._scheduler.offer_internal((NAME, peer), ("ring", origin, queue, first_number))
                return

    def _wake_remaining(self, queue: int) -> None:
        """End a search without waiting for further answers."""
        search = self._searches.pop(queue)
        if search.timer is not None:
            search.timer.cancel()
        self._ask_last(search.peers[0])
        first_number, peers = search.first_number, search.peers
        if search.next_number is not None:
            first_number, peers = min(first_number, search.next_number), self._peers_to_ask(queue)
        for peer in peers:
            self._ask(peer, queue, first_number, NO_ANSWER)

    def _ask_last(self, peer: str) -> None:
        if peer in self._peers:
            self._peers[peer] = self._peers.pop(peer)

    def _wake_one_here(self, queue: int, first_number: int) -> bool:
        return any(consumer.wake(first_number) for consumer in self._consumers.get(queue, ()))

    def _wake_all_here(self, queues: Iterable[int]) -> None:
        for queue in queues:
            for consumer in self._consumers.get(queue, ()):
                consumer.wake(0)

    def _wake_all_of_peer(self, peer: str, queues: Collection[int]) -> None:
        if queues:
            self._scheduler.offer_internal((NAME, peer), ("work", sorted(queues)))

    # --- peers

    async def _listen(self) -> None:
        while True:
            match await receive():
                case ("wake", str(peer), int(queue), int(first_number), int(serial)):
                    is_accepted = self._wake_one_here(queue, first_number)
                    if serial != NO_ANSWER and self._node.state(peer) != "down":
                        self._scheduler.offer_internal((NAME, peer), ("woken", queue, serial, is_accepted))
                case ("woken", int(queue), int(serial), bool(is_accepted)):
                    self._on_answer(queue, serial, is_accepted)
                case ("ring", str(origin), int(queue), int(first_number)):
                    if not self._wake_one_here(queue, first_number):
                        self._pass_round(origin, queue, first_number)
                case ("work", list(queues)):
                    self._wake_all_here(queues)
                case ("members", str(peer), str(store), list(scopes), list(queues), bool(is_first)):
                    if is_first:
                        self._announce([peer], is_first=False)
                    self._compare_store(peer, store, scopes, has_consumers=bool(queues))
                    self._on_consumers(peer, frozenset(queues) if store == self._store.identity else frozenset())

    def _announce(self, peers: Iterable[str], *, is_first: bool) -> None:
        own = (self._scheduler.node, self._store.identity, sorted(self._scopes), sorted(self._consumers))
        for peer in peers:
            if self._scopes and self._node.state(peer) != "down":
                self._scheduler.deliver_internal(self._pid, (NAME, peer), ("members", *own, is_first))

    def _on_node_event(self, event: NodeUp | NodeDown) -> None:
        if isinstance(event, NodeUp):
            self._announce([event.node], is_first=True)
            return
        self.of_other_stores.pop(event.node, None)
        if self._peers.pop(event.node, None) is not None:
            for consumer in [each for consumers in self._consumers.values() for each in consumers]:
                consumer.on_peer_down()

    def _on_consumers(self, peer: str, queues: frozenset[int]) -> None:
        if self._node.state(peer) == "down":  # a short script
            self._wake_all_here(self._consumers)
            return
        before = self._peers.get(peer, frozenset())
        self._peers[peer] = queues
        self._wake_all_of_peer(peer, (queues - before) & self._woken)
        if not (before - queues).isdisjoint(self._consumers):
            refill_pools(self._scheduler)

    def _compare_store(self, peer: str, store: str, scopes: list[str], *, has_consumers: bool) -> None:
        if store == self._store.identity:
            return
        if has_consumers and self._store.identity and self._node.state(peer) != "down":
            self.of_other_stores[peer] = (store, scopes)
        else:
            self.of_other_stores.pop(peer, None)
        for scope in sorted(self._scopes.intersection(scopes) - self._warned_scopes):
            self._warned_scopes.add(scope)
            log.warning(OTHER_STORE, scope, peer, self._store)
