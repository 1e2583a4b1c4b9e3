"""Keeps a consumer's outcomes until the store has them, and splits its exchanges after a failure. No I/O and no clock.

Rule: a failed exchange is not repeated unchanged. The cause may be an outage, but also one error text, one locked row,
or more bytes than a ``statement_timeout`` allows, and the rest of the exchange must get through.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Literal

from zmqcluster.runtime.backoff import retry_pause_s
from zmqcluster.stores.queues.exchange_records import Exchange
from zmqcluster.stores.queues.records import TaskOutcome

Part = Literal["heartbeat", "outcomes", "fetch"]

PARTS: tuple[Part, ...] = ("heartbeat", "outcomes", "fetch")
BATCH_MAX = 100  # of the outcomes, and of the fetched messages, in one exchange
DEFERRAL_S = 0.25


class UnsavedOutcomes:
    """The outcomes that wait for an exchange. Those that the store could not save are *deferred* for a moment."""

    def __init__(self) -> None:
        self._ready: list[TaskOutcome] = []
        self._deferred: list[TaskOutcome] = []
        self._deferred_until_s = inf

    def __len__(self) -> int:
        return len(self._ready) + len(self._deferred)

    def numbers(self) -> list[int]:
        return [each.lease.number for each in self._ready + self._deferred]

    def due_s(self) -> float:
        return -inf if self._ready else self._deferred_until_s

    def add(self, outcome: TaskOutcome) -> None:
        self._ready.append(outcome)

    def defer(self, outcome: TaskOutcome, now_s: float) -> None:
        self._deferred.append(outcome)
        self._deferred_until_s = min(self._deferred_until_s, now_s + DEFERRAL_S)

    def take(self, count_max: int, now_s: float) -> list[TaskOutcome]:
        if now_s >= self._deferred_until_s:
            self._ready += self._deferred
            self._deferred = []
            self._deferred_until_s = inf
        taken = self._ready[:count_max]
        del self._ready[:count_max]
        return taken


class ExchangeSplitter:
    """After a failure, each part of an exchange gets a transaction of its own once, and the batches are halved.

    Attributes:
        failed_count: The failed exchanges since the last success.
        has_failed_alone: Whether the last failed exchange was limited to one part.
        paused_until_s: No exchange begins before this time.
    """

    def __init__(self) -> None:
        self.outcomes_max = BATCH_MAX
        self.fetch_max = BATCH_MAX
        self.failed_count = 0
        self.has_failed_alone = False
        self.paused_until_s = -inf
        self._is_limited = False  # the exchange under way
        self._separate_parts: list[Part] = []

    @property
    def is_splitting(self) -> bool:
        return bool(self._separate_parts)

    def only_part(self, wanted: Iterable[Part]) -> Part | None:
        """Return the part to which the next exchange is limited, or None if it may have all."""
        while self._separate_parts:
            if (part := self._separate_parts.pop(0)) in wanted:
                self._is_limited = True
                return part
        return None

    def on_success(self, exchange: Exchange) -> None:
        self.failed_count = 0
        self._is_limited = False
        if exchange.outcomes and self.outcomes_max < BATCH_MAX:
            self.outcomes_max = min(2 * self.outcomes_max, BATCH_MAX)
        if exchange.fetch is not None and self.fetch_max < BATCH_MAX:
            self.fetch_max = min(2 * self.fetch_max, BATCH_MAX)

    def on_failure(self, exchange: Exchange, now_s: float) -> None:
        self.failed_count += 1
        self.has_failed_alone = self._is_limited
        self._is_limited = False
        self.paused_until_s = now_s + retry_pause_s(self.failed_count)
        if exchange.outcomes:
            self.outcomes_max = max(1, len(exchange.outcomes) // 2)
        if exchange.fetch is not None:
            self.fetch_max = max(1, exchange.fetch.count_max // 2)
        parts = _parts_of(exchange)
        first = PARTS.index(parts[0]) + 1 if len(parts) == 1 else 0  # a part that has failed alone goes last
        self._separate_parts = [*PARTS[first:], *PARTS[:first]]


def _parts_of(exchange: Exchange) -> Sequence[Part]:
    contents = (exchange.heartbeat, exchange.outcomes, exchange.fetch)
    return [part for part, content in zip(PARTS, contents, strict=True) if content]
