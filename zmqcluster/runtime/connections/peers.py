"""Records of other nodes: the session with each, and its connections.

    name, source ──> PeerRecord ──> Session           the protocol: which state, what to do next
                               ├──> Dial              the connection that this node dialled
                               ├──> PeerConnection    the core's side of the session, waiting or up
                               └──> waiters           futures of ``connect``

Invariant: a peer that never made a valid offer leaves no record, so it costs no memory. Nor does a client or a command
that ended more than a minute ago, because its name is never used again. The newest of those names are kept, so that
such a peer does not seem to be an unreached one. If it only dialled, a message to it also still fails at once.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Container
from itertools import count
from operator import attrgetter

from zmqcluster.core import PeerConnection, Scheduler
from zmqcluster.network.node_identity import is_client_name, is_command_name
from zmqcluster.network.protocol.session.handshake import RELAYED
from zmqcluster.network.protocol.session.session import Session, State
from zmqcluster.network.transport.interface import Dial
from zmqcluster.runtime.connections.relay.outbox import RelayOutbox
from zmqcluster.support.constants import ACCEPTED

PEERS_MAX = 10_000  # records; beyond this, the oldest without a session is evicted
REMOVED_MAX = 1_000  # names of removed records that are kept, besides those of peers that only dialled
ENDED_MS = 60_000  # other nodes may name a peer as running for a while after its end, and its record contradicts them


class PeerRecord:
    """The record of one other node."""

    def __init__(self, name: str, session: Session, number: int) -> None:
        self.name = name
        self.number = number  # greater than those of older records
        self.session = session
        self.connection: PeerConnection | None = None
        self.dial: Dial | None = None
        self.dial_number = 0  # events of earlier dials are ignored
        self.source = b""  # the inbound connection of its frames
        self.unsent: list[bytes] = []  # control frames that the full connection did not take
        self.outbox: RelayOutbox | None = None  # while its session is up
        self.waiters: list[asyncio.Future[bool]] = []
        self.resolving: asyncio.Task[None] | None = None
        self.is_transient = False  # whether its last session was with a tool or a client, whose name does not return
        self.only_dials = False  # whether that session was duplex or in a tunnel, so it may be unreachable
        self.left_ms = 0  # when its last session ended; 0: none has
        self.awaited_ms: int | None = None  # when messages began to wait for it; None: it was never lost
        self.unanswered_until_ms = 0  # until then messages to it are dropped at once
        self.refusal: str | None = None  # why an endpoint refused this attempt, or why the host name is not found

    @property
    def is_idle(self) -> bool:
        """Whether there is no session, and no attempt at one."""
        return self.session.state is State.IDLE and self.resolving is None

    @property
    def is_relayed(self) -> bool:
        return self.dial is not None and self.dial.endpoint == RELAYED

    # --- the attempt

    def open_dial(self, open_numbered: Callable[[int], Dial]) -> None:
        """Dial with ``open_numbered(dial_number)``, and raise what that raises."""
        self.dial_number += 1
        self.dial = open_numbered(self.dial_number)

    def take_dial(self) -> Dial | None:
        """Give up the dial and the frames that wait for it. The caller closes it."""
        dial, self.dial = self.dial, None
        self.dial_number += 1
        self.unsent.clear()
        self.outbox = None
        return dial

    def take_refusal(self) -> str | None:
        """The attempt has failed. Return its refusal, which says nothing about the next one."""
        refusal, self.refusal = self.refusal, None
        return refusal

    def settle_waiters(self, is_up: bool) -> None:
        """Give all waiting ``connect`` their result."""
        waiters, self.waiters = self.waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(is_up)

    # --- the messages that wait for a session

    def keep_messages(self, scheduler: Scheduler, now_ms: int, *, has_failed: bool) -> None:
        """Open the connection in which they wait. ``has_failed``: the last attempt did."""
        self.connection = scheduler.open_connection(self.name)
        self.awaited_ms = now_ms if has_failed or self.session.offers.connected is not None else None

    def take_connection(self) -> PeerConnection | None:
        """Give up the connection. The caller ends it."""
        connection, self.connection = self.connection, None
        return connection

    # --- the session

    def on_opening(self, scheduler: Scheduler) -> PeerConnection:
        """A session begins on the dial. Return its connection: that in which messages wait, or a new one."""
        assert self.dial is not None
        self.outbox = RelayOutbox(self.dial)
        if self.connection is None:
            self.connection = scheduler.open_connection(self.name)
        return self.connection

    def on_up(self, *, is_transient: bool) -> None:
        self.is_transient = is_transient
        self.refusal = None
        self.unanswered_until_ms = 0

    def remember_route(self) -> None:
        """Note whether the session is duplex or in a tunnel. That still matters when it has ended."""
        self.only_dials = self.dial is not None and self.dial.endpoint in (ACCEPTED, RELAYED)


class PeerRecords:
    """The records, by the name of the node and by its inbound connection.

    Args:
        make_session: creates the session for a new record.
    """

    def __init__(self, make_session: Callable[[str], Session]) -> None:
        self._make_session = make_session
        self._by_name: dict[str, PeerRecord] = {}
        self._by_source: dict[bytes, PeerRecord] = {}
        self._active: set[PeerRecord] = set()  # all that are not idle, and some that have just become so
        self._ended: deque[tuple[int, str]] = deque(maxlen=PEERS_MAX)  # time and name, the earliest first
        self._removed: dict[str, None] = {}  # the names of removed records, the earliest first
        self._only_dialled: dict[str, None] = {}  # the same, of those with ``only_dials``
        self._numbers = count()

    def __len__(self) -> int:
        return len(self._by_name)

    def all(self) -> list[PeerRecord]:
        """Return all records, the oldest first."""
        return list(self._by_name.values())

    def activate(self, peer: PeerRecord) -> None:
        """Note that ``peer`` may have stopped being idle."""
        self._active.add(peer)

    def active_except(self, names: Container[str]) -> list[PeerRecord]:
        """Return the other records that are not idle, the oldest first. Most idle ones are of scripts that ended."""
        found = [peer for peer in self._active if peer.name not in names]
        self._active.difference_update([peer for peer in found if peer.is_idle])
        return sorted(self._active.intersection(found), key=attrgetter("number"))

    def get(self, name: str) -> PeerRecord | None:
        """Return the record of a node."""
        return self._by_name.get(name)

    def by_source(self, source: bytes) -> PeerRecord | None:
        """Return the peer whose frames come on the inbound connection ``source``."""
        return self._by_source.get(source)

    def get_or_add(self, name: str) -> PeerRecord:
        """Return the record of a node; create it if there is none."""
        peer = self._by_name.get(name)
        if peer is None:
            self._make_room()
            peer = self._by_name[name] = PeerRecord(name, self._make_session(name), next(self._numbers))
            peer.only_dials = name in self._only_dialled
        return peer

    def _make_room(self) -> None:
        if len(self._by_name) >= PEERS_MAX:
            idle = next((name for name, peer in self._by_name.items() if peer.is_idle), None)
            if idle is not None:
                del self._by_name[idle]

    def on_ended(self, name: str, now_ms: int) -> None:
        """A peer has said goodbye, or has died."""
        if is_client_name(name) or is_command_name(name):
            self._ended.append((now_ms, name))

    def remove_ended(self, now_ms: int) -> None:
        """Remove the records of the clients and commands that ended ``ENDED_MS`` ago."""
        while self._ended and now_ms - self._ended[0][0] >= ENDED_MS:
            ended_ms, name = self._ended.popleft()
            peer = self._by_name.get(name)
            if peer is None or not peer.is_transient:  # an ordinary node may have a similar name
                continue
            if peer.is_idle and peer.left_ms <= ended_ms:  # otherwise it only seemed to have died
                del self._by_name[name]
                _note_name(self._removed, name, REMOVED_MAX)
                if peer.only_dials:
                    _note_name(self._only_dialled, name, PEERS_MAX)

    def was_removed(self, name: str) -> bool:
        """Return whether ``name`` is one of the newest peers that ``remove_ended`` has removed."""
        return name in self._removed or name in self._only_dialled

    def bind(self, peer: PeerRecord, source: bytes) -> None:
        """From now on the peer's frames come on ``source`` only."""
        self._by_source.pop(peer.source, None)
        self._by_source[source] = peer
        peer.source = source

    def unbind(self, peer: PeerRecord) -> None:
        """From now on no frame is accepted as the peer's."""
        self._by_source.pop(peer.source, None)

    def remove_if_unknown(self, peer: PeerRecord) -> None:
        """Remove a record that contains nothing: no session, no attempt, and no valid offer so far."""
        if peer.is_idle and peer.session.offers.last is None and self._by_name.get(peer.name) is peer:
            del self._by_name[peer.name]


def _note_name(names: dict[str, None], name: str, count_max: int) -> None:
    names[name] = None
    if len(names) > count_max:
        del names[next(iter(names))]
