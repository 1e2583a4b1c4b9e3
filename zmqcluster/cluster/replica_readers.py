"""The readers of a replica: it sends each of them no more than its mailbox may hold, see ``ReaderWindow``."""

import logging
from collections.abc import Callable
from typing import Any

from zmqcluster.core import message_bytes
from zmqcluster.network.protocol.patience import Patience
from zmqcluster.network.protocol.replication.reader_window import LIMITS, ReaderWindow
from zmqcluster.network.protocol.replication.replication_messages import ReadMarkReached, StreamDelta, StreamSnapshot

log = logging.getLogger("zmqcluster.cluster")


class ReplicaReaders:
    """The replicas of ``scope`` on other nodes, as that of this node sends to them, by ``send(node, message)``."""

    def __init__(self, scope: str, send: Callable[[str, Any], None]) -> None:
        self._scope = scope
        self._send = send
        self._windows: dict[str, ReaderWindow] = {}
        self._absent: dict[str, Patience] = {}  # of nodes that were slow shortly before their session ended

    def add(self, peer: str) -> None:
        """A new replica runs on ``peer``: nothing waits in its mailbox."""
        before = self._windows.get(peer)
        patience = self._absent.pop(peer, Patience(LIMITS)) if before is None else before.patience
        self._windows[peer] = ReaderWindow(patience)

    def remove(self, peer: str, now_ms: int) -> None:
        if (window := self._windows.pop(peer, None)) is not None:
            self._absent[peer] = window.patience
        self._absent = {node: each for node, each in self._absent.items() if not each.is_forgiven(now_ms)}

    def review(self, readers: tuple[str, ...], now_ms: int) -> int:
        """Return for how many ms writers must wait until the next review; 0 if none of ``readers`` is slow."""
        windows = {peer: window for peer in readers if (window := self._windows.get(peer)) is not None}
        keeping_up_count = sum(window.keeps_up for window in windows.values())
        for peer, window in windows.items():
            was_excused = window.patience.is_excused
            window.review(now_ms, do_others_keep_up=keeping_up_count > window.keeps_up)
            if window.patience.is_excused and not was_excused:
                log.warning("%s: %s is too slow for the changes. Writers no longer wait for it", self._scope, peer)
        return max([window.patience.wait_left_ms(now_ms) for window in windows.values() if window.is_slow], default=0)

    def push(self, delta: StreamDelta, readers: tuple[str, ...], now_ms: int, *, are_few: bool) -> bool:
        """Send ``delta`` over the sessions if the readers ``are_few``; return False if it must go by gossip.

        A reader whose window has no room fetches the changes after the next digest. Gossip cannot skip a reader, so it
        is not used while one must be skipped. A stalled node reads no gossip anyway.
        """
        size_bytes = message_bytes(delta)
        windows = self._windows
        full = {peer: window for peer, window in windows.items() if window.is_full(len(windows), now_ms)}
        by_session = are_few or not all(window.patience.is_stalled(now_ms) for window in full.values())
        receivers = [peer for peer in readers if peer in windows and peer not in full] if by_session else list(windows)
        for peer in receivers:
            window = windows[peer]
            if by_session:
                self._send(peer, delta)
                window.on_sent_in_session(delta)
            if (mark := window.on_pushed(size_bytes, now_ms)) is not None:
                self._send(peer, mark)
        return by_session

    def count_answer(self, peer: str, part: StreamDelta | StreamSnapshot, now_ms: int) -> None:
        """Count a part of a snapshot or of a repair that was sent to ``peer``."""
        if (window := self._windows.get(peer)) is not None:
            window.on_sent_in_session(part)
            if (mark := window.on_answered(message_bytes(part), now_ms)) is not None:
                self._send(peer, mark)

    def missed_after(self, peer: str, after: int) -> int | None:
        """Return from where to answer a fetch of the changes ``after`` that number; None if it must be ignored.

        What is still on the way is not sent again. On a slow link, that could be more than the log has.
        """
        window = self._windows.get(peer)
        if window is None:
            return after
        if not window.may_answer:
            return None
        if after < 0:
            return after
        return window.on_fetch(after)

    def on_mark_reached(self, peer: str, mark: ReadMarkReached, now_ms: int) -> None:
        """Record the progress of ``peer``."""
        if (window := self._windows.get(peer)) is not None:
            window.on_mark_reached(mark, now_ms)
