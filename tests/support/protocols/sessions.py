"""Sessions without a network: make one, bring it to a state, and name its actions."""

from __future__ import annotations

from collections.abc import Callable
from itertools import count

from zmqcluster.network.protocol.session.handshake import Hello, NodeDescription, Ready, Welcome
from zmqcluster.network.protocol.session.session import Session
from zmqcluster.network.protocol.session.session_events import Action, ConnectRequested, DialConnected

SETUP_MS = 7_000
VERIFY_MS = 2_000
A, B = "a@10.0.0.1:7100", "b@10.0.0.2:7100"
A_LINK, B_LINK = "tcp://10.0.0.1:7100", "tcp://10.0.0.2:7100"
HALF = 1_000  # of the session under test; the peer's halves are small numbers
FROM_B = b"connection of b"


def description(
    name: str = B, incarnation: int = 1, *, cluster: str = "c", versions: tuple[int, int] = (1, 1)
) -> NodeDescription:
    link = A_LINK if name == A else B_LINK
    return NodeDescription(name, incarnation, cluster, versions, endpoints=(link,), gossip=(f"{link}1",))


def session(
    name: str = A,
    peer: str = B,
    draw: Callable[[], int] | None = None,
    has_heartbeat: bool = False,
    dial_ms: int = SETUP_MS,
) -> Session:
    """Return the session of the node a with b. Its halves of the epoch are 1000, 1001, ..."""
    halves, attempts = count(HALF), count(1)
    return Session(
        description(name),
        peer,
        draw=draw or (lambda: next(halves)),
        next_attempt=lambda: next(attempts),
        setup_ms=SETUP_MS,
        dial_ms=dial_ms,
        verify_ms=VERIFY_MS,
        has_heartbeat=lambda: has_heartbeat,
    )


def hello(half: int = 7, attempt: int = 1, *, to: str = A, node: NodeDescription | None = None) -> Hello:
    """Return the Hello of b."""
    return Hello(node or description(), to, half, attempt)


def welcome(half: int = 7, attempt: int = 1, *, echo: int = HALF, node: NodeDescription | None = None) -> Welcome:
    """Return the answer of b to the first Hello of a."""
    return Welcome(node or description(), A, half, attempt, echo)


def hello_sent(*, has_heartbeat: bool = False) -> Session:
    """Return a session in the state HELLO_SENT."""
    made = session(has_heartbeat=has_heartbeat)
    made.on(ConnectRequested((B_LINK,)), 0)
    made.on(DialConnected(), 0)
    return made


def welcome_sent() -> Session:
    """Return a session in the state WELCOME_SENT."""
    made = session()
    made.on(hello(), 0, FROM_B)
    made.on(DialConnected(), 0)
    return made


def up(*, has_heartbeat: bool = False) -> Session:
    """Return a session that is up; the peer's half of the epoch is 7."""
    made = hello_sent(has_heartbeat=has_heartbeat)
    made.on(welcome(), 0, FROM_B)
    return made


def names(actions: list[Action]) -> list[str]:
    """Return the class of each action, and that of the message which it sends."""
    return [
        f"{type(action).__name__} {type(message).__name__}"
        if (message := getattr(action, "message", None)) is not None
        else type(action).__name__
        for action in actions
    ]


def ready(of: Session) -> Ready:
    """Return the Ready of the peer."""
    assert of.epoch is not None
    return Ready(of.peer, of.epoch)
