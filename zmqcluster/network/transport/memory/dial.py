"""Dials and connections of the memory transport.

    connecting ──reachable both ways, a node listens──> CONNECTED ──peer gone, timed out──> DISCONNECTED, over
      │ no node listens: REFUSED, then again              │ window full: push returns False ... room again: WRITABLE
      └ unreachable or stalled: waits, no event           └ network cut: no event; after the heal it continues or breaks

Invariant: events and replies run in the context of the dial's own node, and none after ``close``.
"""

import asyncio
import struct
from collections.abc import Callable
from contextvars import Context
from typing import Protocol

from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.network.transport.interface import DialEvent, TransportHandler
from zmqcluster.network.transport.memory.pipe import NetworkFaults, Pipe

END = b""  # ends a connection; no real frame is empty


class NodeTransport(Protocol):
    """The part of ``MemoryTransport`` that dials and connections use; ``name`` is the node's."""

    name: str
    endpoint: str
    cookie: bytes
    context: Context
    incoming: dict[bytes, MemoryConnection]

    @property
    def handler(self) -> TransportHandler: ...

    def receive(self, source: bytes, frames: list[bytes]) -> None: ...

    def forget(self, dial: MemoryDial) -> None: ...


class NetworkState:
    """The listeners, dials and connections of one network."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, faults: NetworkFaults, window_frames: int, unacked_ms_max: float | None
    ) -> None:
        self.loop = loop
        self.faults = faults
        self.window_frames = window_frames
        self.unacked_ms_max = unacked_ms_max
        self.dials: dict[MemoryDial, None] = {}
        self.connections: dict[MemoryConnection, None] = {}  # also closed ones with frames in flight
        self.listeners: dict[str, NodeTransport] = {}  # by frame endpoint
        self.owners: dict[str, str] = {}  # endpoint -> node; an entry stays when the node has ended
        self.stalled: dict[str, None] = {}
        self._source_count = 0

    def owner(self, endpoint: str) -> str:
        """Return the node of an endpoint, whether it runs or not."""
        return self.owners.get(endpoint, endpoint)

    def is_reachable(self, one: str, other: str) -> bool:
        """Return whether packets pass between two nodes in both directions."""
        return self.faults.passes(one, other) and self.faults.passes(other, one)

    def next_source(self) -> bytes:
        """Return the id of a new connection."""
        self._source_count += 1
        return struct.pack(">BI", 0, self._source_count)


def keep_all(frames: int) -> int:
    """Return ``frames``: at a graceful close all frames in flight still arrive."""
    return frames


class MemoryConnection:
    """One established connection from a dial to the node that accepted it."""

    def __init__(self, dial: MemoryDial, acceptor: NodeTransport) -> None:
        network = dial.network
        self.dialler, self.acceptor = dial.node, acceptor.name
        route, route_back = (self.dialler, self.acceptor), (self.acceptor, self.dialler)
        self.source = network.next_source()
        self.forward = Pipe(network.loop, network.faults, route, self._deliver, acceptor.context)
        self.backward = Pipe(network.loop, network.faults, route_back, self._deliver_replies, dial.context)
        self._on_changed: Callable[[], None] = lambda: None  # for its MemoryAnswer
        self.has_timed_out = False  # in a cut. The dialler's kernel sends nothing then
        self._dial = dial
        self._acceptor = acceptor
        self._network = network
        self._was_cut = False
        self._is_reset = False
        self._break_timer: asyncio.TimerHandle | None = None
        self._unacked_timer: asyncio.TimerHandle | None = None
        acceptor.incoming[self.source] = self
        network.connections[self] = None

    def call_on_change(self, callback: Callable[[], None]) -> None:
        self._on_changed = callback

    def push(self, frame: bytes) -> None:
        """Send to the acceptor."""
        self.forward.push(frame)
        if self._was_cut:
            self._limit_unacked()

    def _limit_unacked(self) -> None:
        """Break the connection if the frames are not acknowledged in time. Source: TCP_USER_TIMEOUT."""
        if self._unacked_timer is None and self._network.unacked_ms_max is not None:
            self._unacked_timer = self._break_after(self._network.unacked_ms_max)

    def _deliver(self, frames: list[bytes]) -> None:
        if self._acceptor.incoming.get(self.source) is not self:
            return
        self._acceptor.receive(self.source, frames)
        self._dial.on_acked()
        self._forget_if_over()

    def _forget_if_over(self) -> None:
        if self._dial.is_closed and not self.forward.is_busy:
            self._forget()

    def _forget(self) -> None:
        self._acceptor.incoming.pop(self.source, None)
        self._network.connections.pop(self, None)
        self._on_changed()

    def _deliver_replies(self, frames: list[bytes]) -> None:
        for frame in frames:
            if frame == END:
                self._forget()
                self._dial.on_disconnected(self)
            else:
                self._dial.on_reply(frame)
        self._on_changed()

    def dialler_left(self, kept: Callable[[int], int]) -> None:
        """The dial was closed, or its node killed. The acceptor gets no event."""
        self.forward.end(kept)
        self.backward.end()
        self._cancel_timers()
        self._forget_if_over()

    def acceptor_left(self, kept: Callable[[int], int]) -> None:
        """The accepting node has ended. Its kernel reports this as soon as packets pass."""
        self._acceptor.incoming.pop(self.source, None)
        self.forward.end()
        self.backward.end(kept)
        self.backward.push_last(END)

    def reset(self) -> None:
        """Break the connection in the next turn."""
        self._is_reset = True
        self._end_pipes()
        self._break_timer = self._break_after(0)

    def _break(self) -> None:
        self.has_timed_out = self._was_cut and not self._is_reset
        self._end_pipes()
        self._cancel_timers()
        self._forget()
        self._dial.on_disconnected(self)

    def _end_pipes(self) -> None:
        self.forward.end()
        self.backward.end()

    def on_routes_changed(self) -> None:
        """A network cut may have begun, moved or healed. Idempotent while nothing changes."""
        if self._is_reset:
            return
        is_cut = not self._network.is_reachable(self._dial.node, self._acceptor.name)
        was_cut, self._was_cut = self._was_cut, is_cut
        faults = self._network.faults
        if is_cut and not was_cut:
            self._break_timer = self._break_after(faults.gives_up_ms())
            if self.forward.unacked_count:
                self._limit_unacked()
        elif was_cut and not is_cut:
            self._cancel_timers()
            if faults.outlives_cut():
                self._release()
            else:
                self._end_pipes()
                self._break_timer = self._break_after(faults.notice_ms())
        elif is_cut:
            self._release()

    def _release(self) -> None:
        delay_ms = self._network.faults.notice_ms()
        self.forward.release(delay_ms)
        self.backward.release(delay_ms)
        self._on_changed()
        self._dial.on_acked()

    def _break_after(self, ms: float | None) -> asyncio.TimerHandle | None:
        if ms is None:
            return None
        return self._network.loop.call_later(ms / 1000, self._break, context=self._dial.context)

    def _cancel_timers(self) -> None:
        for timer in (self._break_timer, self._unacked_timer):
            if timer is not None:
                timer.cancel()
        self._break_timer = self._unacked_timer = None


class MemoryDial:
    """See ``transport.interface.Dial``."""

    def __init__(
        self,
        network: NetworkState,
        transport: NodeTransport,
        endpoint: str,
        on_event: Callable[[DialEvent], None],
        on_reply: Callable[[bytes], None],
    ) -> None:
        self.endpoint = endpoint
        self.network = network
        self.node = transport.name
        self.context = transport.context
        self.on_reply = on_reply
        self.is_closed = False
        self.frame_sender = CallableFrameSender(self._push)
        self._transport = transport
        self._on_event = on_event
        self._connection: MemoryConnection | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._is_unreachable = False  # no event is sent, as for a SYN without an answer
        self._is_full = False
        self.network.dials[self] = None
        owner = self.network.owner(endpoint)
        faults = self.network.faults
        self._connect_after(faults.latency_ms(self.node, owner) + faults.latency_ms(owner, self.node))

    def established(self, source: bytes = b"") -> None:
        if source:
            self.on_reply = lambda frame: None if self.is_closed else self._transport.receive(source, [frame])

    def close(self) -> None:
        """Close the connection. Idempotent. No event follows; frames in flight still arrive."""
        self.leave(keep_all)

    def leave(self, kept: Callable[[int], int]) -> None:
        """Close the connection; ``kept`` returns how many of the frames in flight still arrive."""
        if self.is_closed:
            return
        self.is_closed = True
        self._transport.forget(self)
        del self.network.dials[self]
        if self._timer is not None:
            self._timer.cancel()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.dialler_left(kept)

    def on_acked(self) -> None:
        """The window may have room again."""
        connection = self._connection
        if self._is_full and connection and connection.forward.unacked_count < self.network.window_frames:
            self._is_full = False
            # In a callback with the dial's own context, because this may be called in the acceptor's.
            self.network.loop.call_soon(self._report, DialEvent.WRITABLE, context=self.context)

    def on_disconnected(self, connection: MemoryConnection) -> None:
        """The connection has ended, and the dial with it: a session has one connection."""
        if self._connection is connection:
            self._connection = None
            self._report(DialEvent.DISCONNECTED)

    def on_routes_changed(self) -> None:
        """The peer may be reachable now."""
        if self._is_unreachable:
            self._is_unreachable = False
            self._connect_after(self.network.faults.retry_ms())

    def _push(self, frame: bytes) -> bool:
        connection = self._connection
        if connection is None or connection.forward.unacked_count >= self.network.window_frames:
            self._is_full = True
            return False
        connection.push(frame)
        return True

    def _report(self, event: DialEvent) -> None:
        if not self.is_closed:
            self._on_event(event)

    def _connect_after(self, ms: float) -> None:
        if not self.is_closed:
            self._timer = self.network.loop.call_later(ms / 1000, self._connect, context=self.context)

    def _connect(self) -> None:
        network = self.network
        owner = network.owner(self.endpoint)
        acceptor = network.listeners.get(self.endpoint)
        if not network.is_reachable(self.node, owner) or owner in network.stalled:
            self._is_unreachable = True
        elif acceptor is None:
            self._report(DialEvent.REFUSED)
            self._connect_after(network.faults.retry_ms())
        elif acceptor.cookie != self._transport.cookie:
            on_refused = acceptor.handler.on_refused
            network.loop.call_soon(
                on_refused, self._transport.endpoint, "its cookie is another", context=acceptor.context
            )
            self._report(DialEvent.AUTH_FAILED)
        else:
            self._connection = MemoryConnection(self, acceptor)
            self._report(DialEvent.CONNECTED)
            self.on_acked()
