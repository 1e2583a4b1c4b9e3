"""``Backlog``: the messages that wait for the reader of one subscription. The core has its ring: see backlog.pxi."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, NamedTuple

from zmqcluster.bus.checks import TopicFilter
from zmqcluster.bus.subscriptions.gap_counts import GapCounts
from zmqcluster.core import BaseBacklog, Delivery, ReentrantLock

if TYPE_CHECKING:
    from zmqcluster.bus.handlers.callbacks import BusCallback

__all__ = ["BACKLOG_MAX", "REPLAY_S", "Backlog"]

BACKLOG_MAX = 250_000  # messages, by default
BACKLOG_BYTES_MAX = 64 * 1024 * 1024
REPLAY_S = 10.0  # by default


class RejectedMessage(NamedTuple):
    """A message that a reader could not decode."""

    topic: str
    publisher: str
    problem: str
    time_s: float  # monotonic


class Backlog(BaseBacklog):
    """The backlog of a subscription to ``topic``. It is safe in any thread.

    Attributes:
        filters: that topic and the further ones.
        callback: calls the function of ``bus.on``. It is None if the program reads the messages itself.
    """

    def __init__(
        self,
        scope: str,
        topic: str,
        *,
        is_pattern: bool,
        further_filters: tuple[TopicFilter, ...] = (),
        latest: bool = False,
        queue: str | None = None,
        backlog_max: int = BACKLOG_MAX,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        callback: BusCallback | None = None,
        shared_lock: ReentrantLock | None = None,
    ) -> None:
        super().__init__(topic, is_pattern, latest, queue, backlog_max, BACKLOG_BYTES_MAX, shared_lock)
        self.scope = scope
        self.filters = (TopicFilter(topic, is_pattern), *further_filters)
        self.callback = callback
        self.replay_s = replay_s
        self.past_s = past_s
        self.gaps = GapCounts()
        self.rejected_count = 0
        self.last_rejection: RejectedMessage | None = None

    def on_rejected(self, delivery: Delivery, problem: str) -> None:
        """A reader cannot decode a message."""
        rejection = RejectedMessage(delivery.topic, delivery.publisher, problem, time.monotonic())
        with self.lock:
            self.rejected_count += 1
            self.last_rejection = rejection
        self.reject(delivery)
