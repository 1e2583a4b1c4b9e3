"""The way back to a peer that only dials, in the simulated network."""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.native.frame_io import CallableFrameSender
from zmqcluster.network.transport.interface import ACCEPTED, DialEvent
from zmqcluster.network.transport.memory.dial import MemoryConnection, NetworkState, NodeTransport

__all__ = ["MemoryAnswer"]


class MemoryAnswer:
    """See ``transport.interface.Dial``."""

    endpoint = ACCEPTED

    def __init__(
        self, network: NetworkState, transport: NodeTransport, source: bytes, on_event: Callable[[DialEvent], None]
    ) -> None:
        self.frame_sender = CallableFrameSender(self._push)
        self._network, self._transport, self._on_event = network, transport, on_event
        self._connection: MemoryConnection | None = transport.incoming.get(source)
        self._is_closed = self._is_full = False
        if self._connection is not None:
            self._connection.call_on_change(self._on_changed)
        self._report_soon(DialEvent.DISCONNECTED if self._connection is None else DialEvent.CONNECTED)

    def established(self, source: bytes = b"") -> None:
        """Nothing to do."""

    def close(self) -> None:
        self._is_closed, self._connection = True, None

    def _push(self, frame: bytes) -> bool:
        connection = self._connection
        if connection is None or connection.backward.unacked_count >= self._network.window_frames:
            self._is_full = True
            return False
        connection.backward.push(frame)
        return True

    def _on_changed(self) -> None:
        if (connection := self._connection) is None:
            return
        if connection.source not in self._transport.incoming:
            self._connection = None
            is_noticed = self._network.faults.passes(connection.dialler, connection.acceptor)
            if is_noticed and not connection.has_timed_out:  # else only silence shows it
                self._report_soon(DialEvent.DISCONNECTED)
        elif self._is_full:
            self._is_full = False
            self._report_soon(DialEvent.WRITABLE)

    def _report_soon(self, event: DialEvent) -> None:
        self._network.loop.call_soon(self._report, event, context=self._transport.context)

    def _report(self, event: DialEvent) -> None:
        if not self._is_closed and self._network.listeners.get(self._transport.endpoint) is self._transport:
            self._on_event(event)
