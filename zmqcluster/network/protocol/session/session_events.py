"""Inputs and actions of a session. The messages of the peer, which are inputs too, are in ``handshake``.

The driver of the session performs the actions of a list in sequence.
"""

from zmqcluster.network.protocol.session.handshake import Control, Neighbour, NodeDescription, Refused
from zmqcluster.support.frozen import frozen

# --- inputs


@frozen
class ConnectRequested:
    """A session is wanted. The peer may listen at ``endpoints``, the preferred first."""

    endpoints: tuple[str, ...]


@frozen
class DialConnected:
    """The dialled connection is authenticated and ready to send frames."""


@frozen
class DialLost:
    """The dialled connection broke, or was never established."""

    problem: str


@frozen
class EndRequested:
    """The session must end now, for one of ``nodedown_reasons``."""

    reason: str


@frozen
class LeaveRequested:
    """This node stops: send GOODBYE, with ``crash``, and wait for its acknowledgement."""

    crash: str = ""


# --- actions


@frozen
class OpenDial:
    """Dial ``endpoint``. No dialled connection is open."""

    endpoint: str


@frozen
class CloseDial:
    """Close the dialled connection and drop its inputs. ``lingers``: the last frames sent on it should still arrive."""

    lingers: bool = False


@frozen
class SendControl:
    """Send ``message`` on the dialled connection, before anything that follows."""

    message: Control


@frozen
class SendBack:
    """Send ``message`` on the inbound connection ``source``. The peer reads it only while its session is not up."""

    source: bytes
    message: Control


@frozen
class SessionUp:
    """The session began: frames of ``epoch`` from the inbound connection ``source`` belong to it."""

    epoch: int
    source: bytes
    node: NodeDescription
    version: int


@frozen
class SessionDown:
    """The session ended, for one of ``nodedown_reasons``. ``crash`` is that of the peer's goodbye."""

    reason: str
    crash: str = ""


@frozen
class ConnectFailed:
    """The attempt ended without a session."""

    problem: str


@frozen
class LogRefusal:
    """Log that this node refused the peer, or ``by_peer``: the peer refused this node."""

    refused: Refused
    by_peer: bool


@frozen
class NeighboursReceived:
    """The peer is connected to ``nodes``."""

    nodes: tuple[Neighbour, ...]


Action = (
    OpenDial
    | CloseDial
    | SendControl
    | SendBack
    | SessionUp
    | SessionDown
    | ConnectFailed
    | LogRefusal
    | NeighboursReceived
)
