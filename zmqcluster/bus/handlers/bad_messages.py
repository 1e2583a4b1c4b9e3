"""``BadMessages``: the publications that have crashed servers which subscribe in ``init``.

The restarted server subscribes again, and gets a retained or past message again. It would crash for ever, so a message
that has crashed four instances is skipped. One crash is not enough, because its cause may be transient, and
the server may need that retained value as its settings. A success after two crashes clears the count.

A server may also cause a new bad message at each start, because its ``init`` publishes or asks for one. So after a
*streak* of crashes that follow each other at once, each instance pauses before its first message. Its messages wait in
the backlog, and it answers its calls. A message that was waiting at the previous crash ends the streak, so a flood of
bad messages is handled at full speed.
"""

from collections.abc import Hashable
from itertools import count
from typing import Any, NamedTuple

from zmqcluster.bus.message import Message
from zmqcluster.core import current_scheduler
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import REPEATS_MAX, FailureLimit

CRASHES_MAX = 4  # as many instances as the default restart limit allows
MESSAGES_MAX = 10_000  # for each node. A message that was forgotten gets its three crashes again
STREAK_MAX = 20  # crashes, before the pauses begin
STREAK_GAP_S = 0.025  # between two crashes of a streak, without the pause
PAUSE_S = 0.1

MessageKey = tuple[str, int | None, str]

BAD_MESSAGES: NodeKey[BadMessages] = NodeKey("bus.bad_messages")


def key_of(message: Message[Any]) -> MessageKey:
    return message.publisher, message.number, message.topic


class Crashes(NamedTuple):
    total: int
    serial: int  # of the last one


class Streak(NamedTuple):
    length: int
    last_s: float

    @property
    def pause_s(self) -> float:
        return PAUSE_S if self.length >= STREAK_MAX else 0.0

    def continues_at(self, now_s: float) -> bool:
        return now_s < self.last_s + self.pause_s + STREAK_GAP_S


class BadMessages:
    """An ``identity`` stands for one method of a server and of its restarted instances.

    Servers of one class without names have the same identity. So a crash counts only if its instance has subscribed
    after the previous crash, which is told by *serials*: registrations and crashes draw them from one sequence.
    """

    def __init__(self) -> None:
        self.log_limit = FailureLimit("restarted servers", REPEATS_MAX, current_scheduler().loop, "skipped messages")
        self._serials = count(1)
        self._crashes: dict[tuple[Hashable, MessageKey], Crashes] = {}  # the least recent first
        self._repeated: dict[Hashable, set[MessageKey]] = {}  # those with more than one crash
        self._streaks: dict[Hashable, Streak] = {}  # the least recent first
        self._clock = current_scheduler().loop.time

    def next_serial(self) -> int:
        return next(self._serials)

    def skipped_by(self, identity: Hashable) -> set[MessageKey]:
        return {key for key in self._repeated.get(identity, ()) if self._crashes[identity, key].total >= CRASHES_MAX}

    def has_repeated_crashes(self, identity: Hashable) -> bool:
        """Only then does a handler leave the core's fast path, to skip messages and to report its successes."""
        return identity in self._repeated

    def pause_s(self, identity: Hashable) -> float:
        """Return how long an instance that subscribes now waits before its first message."""
        streak = self._streaks.get(identity)
        return streak.pause_s if streak is not None and streak.continues_at(self._clock()) else 0.0

    def end_streak(self, identity: Hashable) -> None:
        self._streaks.pop(identity, None)

    def on_success(self, identity: Hashable, message: Message[Any]) -> None:
        if (identity, key := key_of(message)) in self._crashes:
            self._forget(identity, key)

    def on_crash(self, identity: Hashable, registration_serial: int, message: Message[Any]) -> None:
        self._extend_streak(identity)
        if message.number is None:  # it is neither retained nor in a history
            return
        key = key_of(message)
        crashes = self._crashes.pop((identity, key), Crashes(0, 0))
        if registration_serial > crashes.serial:
            crashes = Crashes(crashes.total + 1, self.next_serial())
        self._crashes[identity, key] = crashes
        if crashes.total > 1:
            self._repeated.setdefault(identity, set()).add(key)
        if len(self._crashes) > MESSAGES_MAX:
            self._forget(*next(iter(self._crashes)))

    def _extend_streak(self, identity: Hashable) -> None:
        now_s = self._clock()
        streak = self._streaks.pop(identity, None)
        length = streak.length if streak is not None and streak.continues_at(now_s) else 0
        self._streaks[identity] = Streak(length + 1, now_s)
        if len(self._streaks) > MESSAGES_MAX:
            del self._streaks[next(iter(self._streaks))]

    def _forget(self, identity: Hashable, key: MessageKey) -> None:
        if self._crashes.pop((identity, key)).total > 1:
            self._repeated[identity].remove(key)
            if not self._repeated[identity]:
                del self._repeated[identity]


def bad_messages() -> BadMessages:
    """Return those of the current node."""
    node_local = current_scheduler().node_local
    if BAD_MESSAGES not in node_local:
        node_local[BAD_MESSAGES] = BadMessages()
    return node_local[BAD_MESSAGES]
