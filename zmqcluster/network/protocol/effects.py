"""Effects of a protocol core, and the interface that every core has.

A protocol core has no clock, socket, asyncio or randomness of its own. It is called with an input and the time, and
returns effects, which its driver performs. The simulator runs the same drivers, on a seeded network and a virtual
clock.

    on_message / on_node_up / on_node_down / on_tick  --->  core  --->  [Send, Broadcast, Emit, Respond]

    Send(peer, message)     to the same core on the node ``peer``; the message may be a ``Transfer``
    Broadcast(message)      to the same core on every connected node; it may be lost
    Emit(event)             to the driver on this node
    Respond(ref, value)     to the request that came with ``ref``

Rules: effects are performed in sequence. A core never iterates a set, so equal inputs give equal effects on every
node.
"""

from typing import Any, Protocol

from zmqcluster.ids import Pid
from zmqcluster.native.effects import Broadcast, Emit, Respond, Send
from zmqcluster.support.frozen import frozen

__all__ = ["Broadcast", "Core", "Effect", "Emit", "ReplicaJoined", "Respond", "Send"]


Effect = Send | Broadcast | Emit | Respond


@frozen
class ReplicaJoined:
    """Event of a replicated core: monitor the process ``replica``, and call ``on_replica_down`` when it exits."""

    replica: Pid


class Core(Protocol):
    """A protocol core. ``now_ms`` never decreases from one call to the next."""

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        """Handle ``message`` from the same core on ``peer``."""
        ...

    def on_node_up(self, peer: str, now_ms: int) -> list[Effect]:
        """Handle the start of a session with ``peer``. No message of that session came before."""
        ...

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        """Handle the end of the session with ``peer``. No message of that session follows."""
        ...

    def on_tick(self, now_ms: int) -> list[Effect]:
        """Handle what is due by now. Called at ``deadline_ms`` or later; an earlier call is allowed."""
        ...

    def deadline_ms(self) -> int | None:
        """Return when ``on_tick`` is due next, or None if it is not due before another input."""
        ...
