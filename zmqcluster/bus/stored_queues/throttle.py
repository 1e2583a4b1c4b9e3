"""``FetchThrottle``: holds back a consumer whose own attempts go wrong. It has no I/O and no clock.

    every attempt fails           it takes at most one retry a second, and so leaves the retries to healthy consumers
    its server is not running     it fetches nothing for a time that doubles
    its process pool is broken    the same
    its server has no room        the same, with longer times
    a crash counts as a restart   its program fetches nothing from that queue for a time

The consumer of a restarted server continues with the throttle of the instance before it.

A consumer that fails at once is always free. Without the first rule it would use up the attempts of the whole backlog.
It still takes first attempts, because the fault may lie in the messages.
That rule holds only while the queue has another consumer, since nobody else could take the retries.
"""

from collections.abc import Callable
from math import inf

from zmqcluster.runtime.backoff import backoff_ms, retry_pause_s
from zmqcluster.stores.queues.records import TaskLease

FAILURES_MIN = 20  # of different messages, without a success between them
RETRY_INTERVAL_S = 1.0
OTHER_HOLDER_S = 60.0  # for so long after its last lease, another consumer is taken to exist
ROOM_WAIT_S_MAX = 30.0
FREE_STOPS_MAX = 10  # of its server during one message, before each further stop costs that message an attempt
STOPPED_MESSAGES_MAX = 1_000


class QueuePause:
    """The consumers of one queue on one node share it, so it also holds for the consumer of a restarted server."""

    def __init__(self) -> None:
        self.until_s = -inf

    def extend(self, until_s: float) -> None:
        self.until_s = max(self.until_s, until_s)


class FetchThrottle:
    """The limits of one consumer.

    Attributes:
        not_started_count: How many backoffs have passed since the handler last started.
    """

    def __init__(self, pause: QueuePause, has_connected_consumer: Callable[[], bool]) -> None:
        self.not_started_count = 0
        self._has_connected_consumer = has_connected_consumer
        self._other_holder_until_s = -inf
        self._has_other_holder = False
        self._pause = pause
        self._backoff_until_s = -inf
        self._stops: dict[tuple[str, str], int] = {}  # by message, the least recent first
        self._room_waits_count = 0
        self._room_wait_until_s = -inf
        self._failed_messages: set[tuple[str, str]] = set()
        self._last_retry_s = -inf

    @property
    def is_failing(self) -> bool:
        return len(self._failed_messages) >= FAILURES_MIN

    @property
    def limits_retries(self) -> bool:
        return self.is_failing and (self._has_other_holder or self._has_connected_consumer())

    @property
    def fetches_from_s(self) -> float:
        return max(self._pause.until_s, self._backoff_until_s)

    @property
    def retries_from_s(self) -> float:
        return self._last_retry_s + RETRY_INTERVAL_S if self.limits_retries else -inf

    def on_heartbeat(self, has_other_holder: bool, now_s: float) -> None:
        """A consumer that shares only the store shows itself by its leases, and has none while it is idle."""
        if has_other_holder:
            self._other_holder_until_s = now_s + OTHER_HOLDER_S
        self._has_other_holder = now_s < self._other_holder_until_s

    def on_retry_fetched(self, now_s: float) -> None:
        self._last_retry_s = now_s

    def on_success(self) -> None:
        self.not_started_count = self._room_waits_count = 0
        self._failed_messages.clear()

    def on_failure(self, lease: TaskLease, paused_until_s: float) -> None:
        self.not_started_count = 0
        self._pause.extend(paused_until_s)
        if not self.is_failing:
            self._failed_messages.add((lease.id, lease.topic))

    def on_not_started(self, now_s: float) -> None:
        if now_s >= self._backoff_until_s:  # the messages of one fetch count once
            self.not_started_count += 1
            self._backoff_until_s = now_s + retry_pause_s(self.not_started_count)

    def on_server_stopped(self, lease: TaskLease) -> float | None:
        """Return how long the message waits, in seconds, or None if this stop by a supervisor counts as a failure.

        Under ``one_for_all``, the message itself may cause each stop, by passing a bad value to a sibling. Such a
        message must let the others pass, and must become a dead letter in the end.
        """
        key = (lease.id, lease.topic)
        count = self._stops[key] = self._stops.pop(key, 0) + 1
        if len(self._stops) > STOPPED_MESSAGES_MAX:
            del self._stops[next(iter(self._stops))]
        if count > FREE_STOPS_MAX:
            return None
        return 0.0 if count == 1 else retry_pause_s(count)

    def on_no_room(self, now_s: float, *, holds_back: bool) -> float:
        """Return how long the message waits for room, in seconds. With ``holds_back``, all others wait behind it."""
        if now_s >= self._room_wait_until_s:  # the messages of one fetch count once
            self._room_waits_count += 1
            self._room_wait_until_s = now_s + min(backoff_ms(self._room_waits_count + 1) / 1000, ROOM_WAIT_S_MAX)
        if holds_back:
            self._backoff_until_s = max(self._backoff_until_s, self._room_wait_until_s)
        return self._room_wait_until_s - now_s
