"""Session with a peer: a state machine without I/O, from the first dial to the last frame.

              ConnectRequested                 Hello: dial back
       +--------------------- IDLE ----------------------------+
       v                       ^                               v
    DIALING ---- Hello ------- | -------------------------> DIALING_BACK
       | DialConnected:        | failed, or ended              | DialConnected:
       v send Hello            |                               v send Welcome
    HELLO_SENT - Hello: send Welcome -------------------->  WELCOME_SENT
       |                       |                               |
       | Welcome: send Ready   |        Ready, or Welcome      |
       +-------------------> [ UP ] <--------------------------+
                               | LeaveRequested: send Goodbye
                               v
                            LEAVING

Invariants: SessionUp and SessionDown alternate, SessionUp first. Between the two, one epoch, one inbound connection
(``source``) and one dialled connection belong to the session; none of them ever belongs to another session.

If both nodes connect at the same time, they get one session: each node answers the other's Hello on the connection
that it has already dialled, and both compute the same epoch.

If a node ends the session but can't notify the peer, because its dialled connection broke, the peer keeps repeating
Ready. The node then reconnects, and its Hello ends the old session on the peer.

Rules: ``TABLE`` lists the inputs that each state handles; any other input is ignored. A handler sets the state and
returns the actions. CloseDial comes before SessionDown, and SessionDown before the next OpenDial.
"""

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Any

from zmqcluster.network.protocol.session import handshake, nodedown_reasons
from zmqcluster.network.protocol.session.handshake import (
    Goodbye,
    GoodbyeAck,
    Hello,
    Neighbours,
    NodeDescription,
    PeerOffers,
    Ready,
    Refused,
    Welcome,
    common_version,
    other_address,
)
from zmqcluster.network.protocol.session.session_events import (
    Action,
    CloseDial,
    ConnectFailed,
    ConnectRequested,
    DialConnected,
    DialLost,
    EndRequested,
    LeaveRequested,
    LogRefusal,
    NeighboursReceived,
    OpenDial,
    SendBack,
    SendControl,
    SessionDown,
    SessionUp,
)
from zmqcluster.support.constants import ACCEPTED

NO_ANSWER = "no answer in time"


class ConnectAttempt:
    """One attempt to set up a session: our half of the epoch, and the endpoints still to dial until ``ends_ms``.

        start ──share──> dial 1 ──share──> dial 2 ──share──> dial 1 again ──> ... ──> ends_ms

    A share is the time left / endpoints left, at most ``dial_ms``. TCP doubles the time between two retransmissions, so
    after a partition a new connection is established sooner than the old one recovers.
    """

    def __init__(self, half: int, number: int, endpoints: Iterable[str], ends_ms: int, dial_ms: int) -> None:
        self.half = half
        self.number = number
        self.endpoints = list(endpoints)
        self.ends_ms = ends_ms
        self.dial_ends_ms = ends_ms
        self._dial_ms = dial_ms
        self._dialled: list[str] = []  # the endpoint that was dialled last, if any

    def add(self, endpoints: Iterable[str]) -> None:
        """Dial these endpoints after the others."""
        self.endpoints += [endpoint for endpoint in endpoints if endpoint not in self.endpoints]

    def next_dial(self, now_ms: int) -> OpenDial | None:
        """Return the dial of the next endpoint and set its time limit; None: no endpoint or no time is left."""
        if not self.endpoints or now_ms >= self.ends_ms:
            return None
        self.dial_ends_ms = now_ms + min(self._dial_ms, (self.ends_ms - now_ms) // len(self.endpoints))
        self._dialled = [self.endpoints.pop(0)]
        return OpenDial(*self._dialled)

    def repeat_dial(self, now_ms: int) -> None:
        """Dial the last endpoint again after the others, while there is time: it has neither connected nor refused."""
        if now_ms < self.ends_ms:
            self.add(self._dialled)

    def renew(self, number: int, ends_ms: int) -> None:
        """Become the next attempt, with the same half and on the same connection."""
        self.number = number
        self.ends_ms = ends_ms


class State(Enum):
    IDLE = auto()
    DIALING = auto()
    HELLO_SENT = auto()
    DIALING_BACK = auto()
    WELCOME_SENT = auto()
    UP = auto()
    LEAVING = auto()


class Session:
    """The sessions of this node with one peer, one after the other.

    Args:
        own: the description of this node.
        peer: the full name of the peer.
        draw: returns 64 random bits.
        next_attempt: returns a number greater than all before, for any peer.
        setup_ms: the time limit of an attempt.
        dial_ms: the time limit of one dial; the endpoint is dialled again within ``setup_ms``.
        verify_ms: the interval at which Ready is repeated, to find out whether the peer has lost the session.
        has_heartbeat: whether the peer's incarnation that has the session has just sent a heartbeat.
    """

    def __init__(
        self,
        own: NodeDescription,
        peer: str,
        *,
        draw: Callable[[], int],
        next_attempt: Callable[[], int],
        setup_ms: int,
        dial_ms: int,
        verify_ms: int,
        has_heartbeat: Callable[[], bool],
    ) -> None:
        self.own = own
        self.peer = peer
        self.state = State.IDLE
        self.has_left = False
        self.has_broken = False  # whether the last session ended because its connection closed without notice
        self._has_hung = False  # whether the last session ended with HUNG
        self.offer: Hello | Welcome | None = None  # the peer's, in the present attempt or session
        self.source = b""  # the inbound connection that the offer came on
        self.offers = PeerOffers(own)
        self._draw = draw
        self._next_attempt = next_attempt
        self._setup_ms = setup_ms
        self._verify_ms = verify_ms
        self._has_heartbeat = has_heartbeat
        self._dial_ms = dial_ms
        self._attempt = ConnectAttempt(0, 0, (), 0, dial_ms)
        self._deadline_ms: int | None = None
        self._ended_ms = 0
        self._now_ms = 0

    @property
    def epoch(self) -> int | None:
        """The epoch of the session, once both halves are known."""
        return self._attempt.half ^ self.offer.epoch if self.offer else None

    def on(self, event: Any, now_ms: int, source: bytes = b"") -> list[Action]:
        """Return the actions for ``event``: an input of ``session_events``, or a message from ``source``."""
        self._now_ms = now_ms
        handler = TABLE.get((self.state, type(event))) or UNEXPECTED.get(type(event))
        return handler(self, event, source) if handler else []

    def deadline_ms(self) -> int | None:
        """Return when ``on_tick`` is due."""
        return self._deadline_ms

    def on_tick(self, now_ms: int) -> list[Action]:
        """End a dial or an attempt that has timed out. While up, repeat Ready."""
        self._now_ms = now_ms
        if self._deadline_ms is None or now_ms < self._deadline_ms:
            return []
        if self.state is State.UP:
            self._deadline_ms = now_ms + self._verify_ms
            return [self._send_ready()]
        if self.state in (State.DIALING, State.DIALING_BACK):
            self._attempt.repeat_dial(now_ms)
            return self._dial_next("no connection in time")
        if self.state is State.HELLO_SENT and self._has_hung:
            return self._repeat_hello()
        return self._fail(NO_ANSWER)

    # --- the dialled connection

    def _connect(self, request: ConnectRequested, _: bytes) -> list[Action]:
        self.state = State.DIALING
        self.offer = None
        return self._start_attempt(request.endpoints)

    def _start_attempt(self, endpoints: tuple[str, ...]) -> list[Action]:
        ends_ms = self._now_ms + self._setup_ms
        self._attempt = ConnectAttempt(self._draw(), self._next_attempt(), endpoints, ends_ms, self._dial_ms)
        dial = self._attempt.next_dial(self._now_ms)
        self._deadline_ms = self._attempt.dial_ends_ms
        return [dial] if dial else self._fail("there is no address")

    def _dial_next(self, problem: str) -> list[Action]:
        dial = self._attempt.next_dial(self._now_ms)
        self._deadline_ms = self._attempt.dial_ends_ms
        return [CloseDial(), dial] if dial else self._fail(problem)

    def _dial_lost(self, lost: DialLost, _: bytes) -> list[Action]:
        return self._dial_next(lost.problem)

    def _hello_lost(self, lost: DialLost, _: bytes) -> list[Action]:
        return self._fail(lost.problem)

    def _welcome_lost(self, lost: DialLost, _: bytes) -> list[Action]:
        """Tell the peer on its own connection that the Welcome will not come, so that it need not wait."""
        assert self.offer is not None
        notice = SendBack(self.source, Refused(self.offer.epoch, handshake.ENDED))
        self._become_idle()
        return [notice, CloseDial(), ConnectFailed(lost.problem)]

    def _dial_connected(self, _: DialConnected, __: bytes) -> list[Action]:
        self.state = State.HELLO_SENT
        self._deadline_ms = self._attempt.ends_ms
        return [self._send_hello()]

    def _repeat_hello(self) -> list[Action]:
        """Send Hello again on the same connection, to a peer whose loop hangs.

        Such a peer closes no connection, so each new one would cost it memory. The new Hello is a retry if the answer
        to the last one was lost. It also detects a dead peer: a connection whose data is not acknowledged breaks.
        """
        self._deadline_ms = self._now_ms + self._setup_ms
        self._attempt.renew(self._next_attempt(), self._deadline_ms)
        return [ConnectFailed(NO_ANSWER), self._send_hello()]

    def _send_hello(self) -> Action:
        return SendControl(Hello(self.own, self.peer, self._attempt.half, self._attempt.number))

    def _send_welcome(self, _: object, __: bytes) -> list[Action]:
        assert self.offer is not None
        self.state = State.WELCOME_SENT
        self._deadline_ms = self._attempt.ends_ms
        attempt = self._attempt
        return [SendControl(Welcome(self.own, self.peer, attempt.half, attempt.number, self.offer.epoch))]

    # --- the peer's offer

    def _reject(self, offer: Hello | Welcome, source: bytes) -> list[Action] | None:
        """Return the actions that refuse ``offer``, none for a stale one. Return None if it is accepted."""
        if reason := self.offers.refusal(offer):
            refused = Refused(offer.epoch, *reason)
            if handshake.is_spelled_otherwise(offer.to, refused.detail):  # a topology then dials the right name
                return [SendBack(source, refused)]
            return [SendBack(source, refused), LogRefusal(refused, by_peer=False)]
        if self._is_earlier_incarnation(offer):
            return [SendBack(source, Refused(offer.epoch, handshake.STALE))]
        if not self.offers.accept(offer):
            return []
        self.offer, self.source, self.has_left = offer, source, False
        return None

    def _is_earlier_incarnation(self, offer: Hello | Welcome) -> bool:
        """Whether a later incarnation of the peer has the session.

        A restarted peer whose clock went back looks earlier too; it is accepted once that session is over.
        """
        if self.offer is None or self.state is State.IDLE or isinstance(offer, Welcome):
            return False
        return offer.node.incarnation < self.offer.node.incarnation

    def _dial_back(self, hello: Hello, source: bytes) -> list[Action]:
        """Dial the peer back; this ends any attempt that was under way."""
        if (rejection := self._reject(hello, source)) is not None:
            return rejection
        self.state = State.DIALING_BACK
        return [CloseDial(), *self._start_attempt(_ways_back(hello))]

    def _hello_while_dialing(self, hello: Hello, source: bytes) -> list[Action]:
        """Both nodes connect at once: the dial that is under way will carry the Welcome."""
        if handshake.DIALS in hello.node.capabilities:  # that dial may never connect
            return self._dial_back(hello, source)
        if (rejection := self._reject(hello, source)) is not None:
            return rejection
        self.state = State.DIALING_BACK
        self._attempt.add(hello.node.endpoints)
        return []

    def _hello_after_hello(self, hello: Hello, source: bytes) -> list[Action]:
        """Both nodes connect at once: the connection that carried our Hello carries the Welcome too."""
        rejection = self._reject(hello, source)
        return rejection if rejection is not None else self._send_welcome(hello, source)

    def _hello_while_up(self, hello: Hello, source: bytes) -> list[Action]:
        """The peer has lost the session, or was restarted: end the session and dial back."""
        assert self.offer is not None
        is_restart = hello.node.incarnation != self.offer.node.incarnation
        if is_restart and (problem := self._name_conflict(hello.node)):
            refused = Refused(hello.epoch, handshake.NAME_TAKEN, f"{self.peer} is connected already, {problem}")
            return [SendBack(source, refused), LogRefusal(refused, by_peer=False)]
        if (rejection := self._reject(hello, source)) is not None:
            return rejection
        self.state = State.DIALING_BACK
        reason = nodedown_reasons.INCARNATION if is_restart else nodedown_reasons.CONNECTION_CLOSED
        return [CloseDial(), SessionDown(reason), *self._start_attempt(_ways_back(hello))]

    def _name_conflict(self, now: NodeDescription) -> str | None:
        """Return why ``now`` is a second node of the peer's name, not the restarted peer; None: it may be the peer."""
        assert self.offer is not None
        if address := other_address(self.offer.node, now):
            return f"from {address}"
        return "and is alive: do two nodes have this name?" if self._has_heartbeat() else None

    def _welcome(self, welcome: Welcome, source: bytes) -> list[Action]:
        if welcome.echo != self._attempt.half:
            return self._stale_welcome(welcome, source)
        rejection = self._reject(welcome, source)
        if rejection is None:
            return [self._send_ready(), *self._up()]
        if refusal := self.offers.refusal(welcome):
            return [*rejection, *self._fail(f"its answer was refused: {refusal[1]}")]
        return rejection

    def _stale_welcome(self, welcome: Welcome, source: bytes) -> list[Action]:
        """Refuse the answer to an attempt that is over, so that the peer need not wait for its timeout."""
        if self.offer and welcome.epoch == self.offer.epoch:
            return []
        return [SendBack(source, Refused(welcome.epoch, handshake.STALE))]

    # --- up and down

    def _send_ready(self) -> Action:
        return SendControl(Ready(self.own.name, self._session_epoch()))

    def _ready(self, ready: Ready, source: bytes) -> list[Action]:
        return self._up() if ready.epoch == self.epoch and source == self.source else []

    def _ready_while_idle(self, ready: Ready, source: bytes) -> list[Action]:
        """Reconnect: the peer still has a session that ended here. Ignore a Ready that may predate that end."""
        if self.offer is None or self._now_ms - self._ended_ms < self._verify_ms:
            return []
        if handshake.DUPLEX in self.offer.node.capabilities:
            return [SendBack(source, Refused(ready.epoch, handshake.ENDED))]
        return self._connect(ConnectRequested(self.offer.node.endpoints), b"")

    def _up(self) -> list[Action]:
        assert self.offer is not None
        self.state = State.UP
        self._has_hung = False
        self.has_broken = False
        self.offers.on_session_up(self.offer.node.incarnation)
        self._deadline_ms = self._now_ms + self._verify_ms
        version = common_version(self.own.versions, self.offer.node.versions)
        assert version is not None
        return [SessionUp(self._session_epoch(), self.source, self.offer.node, version)]

    def _session_epoch(self) -> int:
        assert self.epoch is not None
        return self.epoch

    def _end(self, request: EndRequested, _: bytes) -> list[Action]:
        """End the session and tell the peer, whose own connection to this node may work."""
        notice = SendControl(Refused(self._session_epoch(), handshake.ENDED))
        self._has_hung = request.reason == nodedown_reasons.HUNG
        self._become_idle()
        return [notice, CloseDial(lingers=True), SessionDown(request.reason)]

    def _connection_lost(self, _: DialLost, __: bytes) -> list[Action]:
        """Tell the peer on its own connection: it may still wait for the Ready that was lost."""
        notice = SendBack(self.source, Refused(self._session_epoch(), handshake.ENDED))
        self.has_broken = True
        self._become_idle()
        return [notice, CloseDial(), SessionDown(nodedown_reasons.CONNECTION_CLOSED)]

    def _become_idle(self) -> None:
        self.state = State.IDLE
        self._ended_ms = self._now_ms
        self._deadline_ms = None

    def _fail(self, problem: str) -> list[Action]:
        """End the attempt. Tell a peer that waits for our Welcome, or has received it."""
        close: list[Action] = [CloseDial()]
        if self.offer and self.state is State.DIALING_BACK:
            detail = f"{self.own.name} can't dial back: {problem}"
            close = [SendBack(self.source, Refused(self.offer.epoch, handshake.UNREACHABLE, detail)), CloseDial()]
        elif self.offer and self.state is State.WELCOME_SENT:
            close = [SendControl(Refused(self.offer.epoch, handshake.ENDED)), CloseDial(lingers=True)]
        self._become_idle()
        return [*close, ConnectFailed(problem)]

    def _end_attempt(self, request: EndRequested, _: bytes) -> list[Action]:
        return self._fail(request.reason)

    def _end_dial_back(self, request: EndRequested, _: bytes) -> list[Action]:
        """Nothing is wrong with the peer's address, so the peer must not be told that it is unreachable."""
        assert self.offer is not None
        notice = SendBack(self.source, Refused(self.offer.epoch, handshake.ENDED))
        self._become_idle()
        return [notice, CloseDial(), ConnectFailed(request.reason)]

    def _refused(self, refused: Refused, _: bytes) -> list[Action]:
        if refused.epoch not in (self._attempt.half, self.epoch):
            return []
        is_other_node = refused.reason == handshake.WRONG_NAME and self.state is State.HELLO_SENT
        if is_other_node and self._attempt.endpoints and not handshake.is_spelled_otherwise(self.peer, refused.detail):
            self.state = State.DIALING
            return [LogRefusal(refused, by_peer=True), *self._dial_next(f"refused: {refused.detail}")]
        log = [LogRefusal(refused, by_peer=True)] if refused.reason in handshake.FAULTS else []
        self.has_left = self.has_left or refused.reason == handshake.LEAVING
        self._become_idle()
        return [*log, CloseDial(), ConnectFailed(f"refused: {refused.detail or refused.reason}")]

    def _ended_by_peer(self, refused: Refused, _: bytes) -> list[Action]:
        if refused.epoch not in (self._attempt.half, self.epoch):
            return []
        self._become_idle()
        return [CloseDial(), SessionDown(nodedown_reasons.CONNECTION_CLOSED)]

    def _neighbours(self, neighbours: Neighbours, source: bytes) -> list[Action]:
        is_of_session = neighbours.epoch == self.epoch and source == self.source
        return [NeighboursReceived(neighbours.nodes)] if is_of_session else []

    # --- leaving

    def _leave(self, request: LeaveRequested, _: bytes) -> list[Action]:
        self.state = State.LEAVING
        self._deadline_ms = None
        return [SendControl(Goodbye(self._session_epoch(), request.crash))]

    def _goodbye(self, goodbye: Goodbye, _: bytes) -> list[Action]:
        if goodbye.epoch != self.epoch:
            return []
        self._become_idle()
        self.has_left = True
        down = SessionDown(nodedown_reasons.LEFT, goodbye.crash)
        return [SendControl(GoodbyeAck(goodbye.epoch)), CloseDial(lingers=True), down]

    def _goodbye_while_leaving(self, goodbye: Goodbye, _: bytes) -> list[Action]:
        """Both nodes leave at once: each waits for the other's acknowledgement."""
        return [SendControl(GoodbyeAck(goodbye.epoch))]

    def _goodbye_acknowledged(self, acknowledged: GoodbyeAck, _: bytes) -> list[Action]:
        return self._left() if acknowledged.epoch == self.epoch else []

    def _left(self, *_: object) -> list[Action]:
        self._become_idle()
        return [CloseDial(), SessionDown(nodedown_reasons.STOPPED)]

    def _hello_while_leaving(self, hello: Hello, source: bytes) -> list[Action]:
        return [SendBack(source, Refused(hello.epoch, handshake.LEAVING))]


def _ways_back(hello: Hello) -> tuple[str, ...]:
    return (ACCEPTED,) if handshake.DUPLEX in hello.node.capabilities else hello.node.endpoints


InputHandler = Callable[[Session, Any, bytes], list[Action]]

TABLE: dict[tuple[State, type], InputHandler] = {
    (State.IDLE, ConnectRequested): Session._connect,
    (State.IDLE, Hello): Session._dial_back,
    (State.IDLE, Ready): Session._ready_while_idle,
    #
    (State.DIALING, DialConnected): Session._dial_connected,
    (State.DIALING, DialLost): Session._dial_lost,
    (State.DIALING, Hello): Session._hello_while_dialing,
    (State.DIALING, EndRequested): Session._end_attempt,
    #
    (State.HELLO_SENT, DialLost): Session._hello_lost,
    (State.HELLO_SENT, Hello): Session._hello_after_hello,
    (State.HELLO_SENT, Welcome): Session._welcome,
    (State.HELLO_SENT, Refused): Session._refused,
    (State.HELLO_SENT, EndRequested): Session._end_attempt,
    #
    (State.DIALING_BACK, DialConnected): Session._send_welcome,
    (State.DIALING_BACK, DialLost): Session._dial_lost,
    (State.DIALING_BACK, Hello): Session._dial_back,
    (State.DIALING_BACK, EndRequested): Session._end_dial_back,
    #
    (State.WELCOME_SENT, DialLost): Session._welcome_lost,
    (State.WELCOME_SENT, Hello): Session._dial_back,
    (State.WELCOME_SENT, Welcome): Session._welcome,
    (State.WELCOME_SENT, Ready): Session._ready,
    (State.WELCOME_SENT, Refused): Session._refused,
    (State.WELCOME_SENT, EndRequested): Session._end_attempt,
    #
    (State.UP, DialLost): Session._connection_lost,
    (State.UP, Hello): Session._hello_while_up,
    (State.UP, Refused): Session._ended_by_peer,
    (State.UP, Goodbye): Session._goodbye,
    (State.UP, Neighbours): Session._neighbours,
    (State.UP, EndRequested): Session._end,
    (State.UP, LeaveRequested): Session._leave,
    #
    (State.LEAVING, DialLost): Session._left,
    (State.LEAVING, Hello): Session._hello_while_leaving,
    (State.LEAVING, Refused): Session._left,
    (State.LEAVING, Goodbye): Session._goodbye_while_leaving,
    (State.LEAVING, GoodbyeAck): Session._goodbye_acknowledged,
    (State.LEAVING, EndRequested): Session._left,
}

# Messages that are answered in any other state too, so that the peer need not wait.
UNEXPECTED: dict[type, InputHandler] = {
    Welcome: Session._stale_welcome,
}
