"""The readers of a replica: it sends each of them no more than its mailbox may hold, see ``ReaderWindow``."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from zmqcluster.cluster.replica import PeerMessage
from zmqcluster.core import message_bytes
from zmqcluster.errors import LinkBusy
from zmqcluster.protocol.replication.reader_window import ReaderWindow, share_bytes
from zmqcluster.protocol.replication.replication_messages import MarkReached, StreamDelta
from zmqcluster.runtime.node import Node

__all__ = ["ReplicaReaders"]


class ReplicaReaders:
    """The replicas ``name`` of other nodes, as the one on ``node`` sends to them."""

    def __init__(self, name: str, node: Node) -> None:
        self._name = name
        self._node = node
        self._windows: dict[str, ReaderWindow] = {}

    def add(self, peer: str) -> None:
        """A new replica runs on ``peer``: nothing waits in its mailbox."""
        if self._node.terms(peer) is not None:
            self._windows[peer] = ReaderWindow()

    def remove(self, peer: str) -> None:
        self._windows.pop(peer, None)

    def is_any_slow(self, now_ms: int) -> bool:
        """Whether writers must wait."""
        return any(window.is_slow(now_ms) for window in self._windows.values())

    def push(self, delta: StreamDelta, readers: tuple[str, ...], now_ms: int, *, are_few: bool) -> bool:
        """Send ``delta`` over the sessions if the readers ``are_few``; return False if it must go by gossip.

        A reader whose window or session has no room fetches the changes after the next digest. Gossip cannot skip a
        reader, so it is not used while one must be skipped. A stalled node reads no gossip anyway.
        """
        size_bytes, bytes_max = message_bytes(delta), share_bytes(len(readers))
        full = {peer: window for peer, window in self._windows.items() if window.waiting_bytes > bytes_max}
        by_session = are_few or any(window.is_slow(now_ms) for window in full.values())
        for peer in readers:
            is_sent = not by_session or (peer not in full and self._try_send(peer, delta))
            if (window := self._windows.get(peer)) is not None:
                window.pushed_bytes += size_bytes if is_sent else 0
                self._mark(peer, window, now_ms)
        return by_session

    def count_answer(self, peer: str, part: Any, now_ms: int) -> None:
        """Count a part of a snapshot or of a repair that was sent to ``peer``."""
        if (window := self._windows.get(peer)) is not None:
            window.answered_bytes += message_bytes(part)
            self._mark(peer, window, now_ms)

    def may_answer(self, peer: str, now_ms: int) -> bool:
        """Whether a fetch of ``peer`` may be answered."""
        if (window := self._windows.get(peer)) is None:
            return True
        self._mark(peer, window, now_ms)  # the send buffer may have been full at the last attempt
        return window.may_answer

    def on_mark_reached(self, peer: str, mark: MarkReached, now_ms: int) -> None:
        """Record the progress of ``peer``."""
        if (window := self._windows.get(peer)) is not None:
            window.on_mark_reached(mark, now_ms)

    def _mark(self, peer: str, window: ReaderWindow, now_ms: int) -> None:
        mark = window.due_mark()
        if mark is not None and self._try_send(peer, mark):
            window.on_mark_sent(mark, now_ms)

    def _try_send(self, peer: str, inner: Any) -> bool:
        scheduler = self._node.scheduler
        with suppress(LinkBusy):
            scheduler.deliver_unpaused((self._name, peer), PeerMessage(scheduler.node, inner))
            return True
        return False
