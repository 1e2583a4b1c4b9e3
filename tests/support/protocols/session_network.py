"""Network for two sessions. The test chooses every step: connects, deliveries, faults and the passing of time.

    end a ── connection 1: [Hello, Ready, data, data] ──> end b         in order
    end a <── connection 2: [Welcome, data] ───────────── end b         also after it was closed

A frame that is sent back on a connection is read by its dialler until its session is up. Checked at every step:
SessionUp and SessionDown alternate, a connection is dialled only when none is open, control frames are sent only on an
open one, and a session accepts data from exactly one session of the peer.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

from tests.support.protocols.sessions import SETUP_MS, VERIFY_MS, A, B
from zmqcluster.network.protocol.session import nodedown_reasons, session_events
from zmqcluster.network.protocol.session.handshake import NodeDescription
from zmqcluster.network.protocol.session.session import Session, State
from zmqcluster.network.protocol.session.session_events import (
    Action,
    ConnectRequested,
    DialConnected,
    DialLost,
    EndRequested,
    LeaveRequested,
)


@dataclass(frozen=True)
class Payload:
    """Data, with the session of its sender."""

    epoch: int
    session: tuple[str, int]


@dataclass
class Connection:
    """A dialled connection, and the frames on their way in both directions."""

    number: int
    owner: Side
    is_connected: bool = False
    is_open: bool = True
    is_broken: bool = False
    forward: list[object] = field(default_factory=list)
    backward: list[object] = field(default_factory=list)

    @property
    def source(self) -> bytes:
        return f"connection {self.number}".encode()


class Side:
    """One node's side, with the history that is checked."""

    def __init__(self, network: SessionNetwork, name: str, peer: str) -> None:
        self.network = network
        self.name = name
        self.peer = peer
        self.incarnation = 0
        self.attempts = 0
        self.history: list[str] = []
        self.epochs: list[int] = []
        self.received_from: dict[int, set[tuple[str, int]]] = {}
        self.restart()

    def restart(self) -> None:
        """Start the node with a new incarnation."""
        self.incarnation += 1
        self.source = b""
        self.dial: Connection | None = None
        self.history.append("start")
        self.session = Session(
            NodeDescription(self.name, self.incarnation, "c", endpoints=("link",)),
            self.peer,
            draw=lambda: self.network.random.getrandbits(64),
            next_attempt=self._next_attempt,
            setup_ms=SETUP_MS,
            dial_ms=SETUP_MS // 3,
            verify_ms=VERIFY_MS,
            has_heartbeat=lambda: False,
        )

    def _next_attempt(self) -> int:
        self.attempts += 1
        return self.attempts

    @property
    def is_up(self) -> bool:
        return self.history[-1] == "up"

    def on(self, event: object, source: bytes = b"") -> None:
        self.perform(self.session.on(event, self.network.now_ms, source))

    def perform(self, actions: list[Action]) -> None:
        for action in actions:
            self._perform(action)

    def _perform(self, action: Action) -> None:
        match action:
            case session_events.OpenDial():
                assert self.dial is None, "dialled while a connection was open"
                self.dial = self.network.connection(self)
            case session_events.CloseDial(lingers):
                self._close(lingers)
            case session_events.SendControl(message):
                assert self.dial and self.dial.is_connected, "control without a connection"
                self.dial.forward.append(message)
            case session_events.SendBack(source, message):
                self.network.send_back(source, message)
            case session_events.SessionUp(epoch, source, _, _):
                assert not self.is_up, "up twice"
                assert epoch not in self.epochs, "an epoch came again"
                self.history.append("up")
                self.epochs.append(epoch)
                self.source = source
            case session_events.SessionDown():
                assert self.is_up, "down without up"
                self.history.append("down")

    def _close(self, lingers: bool) -> None:
        if self.dial:
            self.dial.is_open = False
            if not lingers:
                del self.dial.forward[self.network.random.randint(0, len(self.dial.forward)) :]
        self.dial = None

    def send_data(self) -> None:
        if self.is_up and self.dial:
            self.dial.forward.append(Payload(self.epochs[-1], (self.name, len(self.epochs))))

    def receive(self, source: bytes, frame: object) -> None:
        if not isinstance(frame, Payload):
            self.on(frame, source)
        elif self.is_up and frame.epoch == self.epochs[-1] and source == self.source:
            senders = self.received_from.setdefault(len(self.epochs), set())
            senders.add(frame.session)
            assert len(senders) == 1, "data of two sessions in one"


class SessionNetwork:
    """Runs the two sessions. Each method is one possible step."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now_ms = 0
        self.connections: list[Connection] = []
        self.ends = (Side(self, A, B), Side(self, B, A))

    def connection(self, owner: Side) -> Connection:
        made = Connection(len(self.connections), owner)
        self.connections.append(made)
        return made

    def other(self, end: Side) -> Side:
        return self.ends[1] if end is self.ends[0] else self.ends[0]

    def send_back(self, source: bytes, message: object) -> None:
        for connection in self.connections:
            if connection.source == source and connection.is_open:
                connection.backward.append(message)

    # --- steps

    def connect(self, side: int) -> None:
        self.ends[side].on(ConnectRequested(("link",)))

    def establish(self, side: int) -> None:
        dial = self.ends[side].dial
        if dial and not dial.is_connected and not dial.is_broken:
            dial.is_connected = True
            self.ends[side].on(DialConnected())

    def deliver(self, number: int) -> None:
        """Deliver the next frame of a connection, also of one that was closed."""
        waiting = [connection for connection in self.connections if connection.forward]
        if waiting:
            connection = waiting[number % len(waiting)]
            self.other(connection.owner).receive(connection.source, connection.forward.pop(0))

    def deliver_back(self, number: int) -> None:
        waiting = [connection for connection in self.connections if connection.backward]
        if waiting:
            connection = waiting[number % len(waiting)]
            message = connection.backward.pop(0)
            if connection.owner.dial is connection and not connection.owner.is_up:
                connection.owner.on(message)

    def lose(self, number: int) -> None:
        """Lose a control frame that is on its way."""
        for connection in self._with_control(number):
            connection.forward.pop(0)

    def duplicate(self, number: int) -> None:
        for connection in self._with_control(number):
            connection.forward.insert(0, connection.forward[0])

    def _with_control(self, number: int) -> list[Connection]:
        found = [each for each in self.connections if each.forward and not isinstance(each.forward[0], Payload)]
        return [found[number % len(found)]] if found else []

    def break_dial(self, side: int) -> None:
        dial = self.ends[side].dial
        if dial:
            dial.is_broken = True
            dial.is_open = False
            self.ends[side].on(DialLost("broke"))

    def end(self, side: int) -> None:
        self.ends[side].on(EndRequested(nodedown_reasons.SILENCE))

    def leave(self, side: int) -> None:
        """Let the node leave. The test restarts it later, whether its Goodbye was acknowledged or not."""
        self.ends[side].on(LeaveRequested())

    def restart(self, side: int) -> None:
        """Kill the node and start it again: the peer's dialled connection breaks."""
        end = self.ends[side]
        for connection in self.connections:
            if connection.owner is end:
                connection.is_open = False
        end.restart()
        self.break_dial(1 - side)

    def data(self, side: int) -> None:
        self.ends[side].send_data()

    def pass_time(self, ms: int) -> None:
        self.now_ms += ms
        for end in self.ends:
            end.perform(end.session.on_tick(self.now_ms))

    # --- the end of a run

    def settle(self) -> None:
        """Deliver all frames and establish all dials, without faults and without the passing of time."""
        while self.in_flight() or any(end.dial and not end.dial.is_connected for end in self.ends):
            self.establish(0)
            self.establish(1)
            self.deliver(self.random.randint(0, 5))  # a closed connection may be the last to deliver
            self.deliver_back(0)

    def in_flight(self) -> int:
        return sum(len(each.forward) + len(each.backward) for each in self.connections)

    def is_joined(self) -> bool:
        """Whether both sides are up in the same session."""
        a, b = self.ends
        return a.is_up and b.is_up and a.epochs[-1] == b.epochs[-1] and a.session.state is State.UP is b.session.state
