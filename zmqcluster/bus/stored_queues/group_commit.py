"""A group commit: one attempt to store the messages of several callers, and the announcement of its result.

``GroupCommit`` is the transaction, and tells each caller what became of its messages. ``Announcer`` tells the consumers
and the subscribers. appender.py drives both.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.core import Delivery
from zmqcluster.network.discovery.meetings import MEETINGS
from zmqcluster.runtime.broadcasts import offer  # noqa: F401  the copies need it, and a fork waits only for this import
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.stores.queues.appending import Appended, EarlierMessage, MessageBatch
from zmqcluster.stores.queues.database import SqliteConnection, Transact
from zmqcluster.stores.queues.records import NewMessage, QueueDefinition
from zmqcluster.support.system.clocks import real_monotonic_s

RECENT_TOPICS_MAX = 256
NOTHING_APPENDED = Appended([], 0, {})

INTERVAL_S = 0.002
MEETING_POLL_S = 0.005
DEFERRED_MAX = 64  # commits
DEFERRED_BYTES_MAX = 64 * 1024  # of each. A larger commit is deferred only if no other is


@dataclass(slots=True, eq=False)
class PendingMessages:
    """One call of ``enqueue``, or one chunk of ``enqueue_many``. Its caller shares it with the appender.

    A caller that gives up sets ``is_withdrawn``, and then reads ``open_commits_count``. A commit raises that count, and
    then reads the flag. So no message is sent after its caller was told that it is not stored.
    """

    topic: str
    messages: list[NewMessage]
    copies: list[Delivery]  # for subscribers, one of each message
    size_bytes: int
    timeout_s: float
    refuses_reuse: bool = False  # it raises KeyReused itself. A generated id can only meet its own retry
    wake: Callable[[], None] = lambda: None
    is_async: bool = False
    is_store_checked: bool = False  # see appender.py
    is_stored: bool = False
    is_finished: bool = False  # the caller may return: it is stored and announced, or it has an error
    is_withdrawn: bool = False
    open_commits_count: int = 0  # they have had it, and their outcome is unknown
    error: Exception | None = None  # it is not retried
    dropped: list[tuple[NewMessage, EarlierMessage]] | None = None  # because their ids were in use


class QueueMatcher:
    """Finds the queues that match a topic, as of one ``version``. The cost does not depend on the other queues."""

    def __init__(self, queues: Iterable[QueueDefinition], version: int = 0) -> None:
        self.version = version
        self.recent: dict[str, list[int]] = {}  # results of ``matching``
        self._patterns = PatternIndex()
        self._queues: dict[str, list[int]] = {}  # by topic or pattern
        for queue in queues:
            for pattern in queue.topics:
                self._patterns.add(pattern)
                self._queues.setdefault(pattern, []).append(queue.id)

    def matching(self, topic: str) -> list[int]:
        if (found := self.recent.get(topic)) is None:
            if len(self.recent) >= RECENT_TOPICS_MAX:
                self.recent.clear()
            found = sorted({queue for pattern in self._patterns.matching(topic) for queue in self._queues[pattern]})
            self.recent[topic] = found
        return found


class GroupCommit:
    """A ``QueueTransaction``, whose result is None if the matcher is stale.

    It counts as open only once it has the connection and SQLite's lock. So a caller that gives up during the wait for
    those learns that its messages were not stored.

    Args:
        wake_early: on SQLite, it is called just before the commit, with the queues and the first new message number.
            It returns whether it has woken their consumers.

    Attributes:
        sent: the calls that had not been withdrawn by then.
    """

    def __init__(
        self,
        scope: str,
        publisher: str,
        matcher: QueueMatcher,
        calls: list[PendingMessages],
        wake_early: Callable[[set[int], int], bool] | None = None,
    ) -> None:
        self.calls = calls
        self.sent: list[PendingMessages] = []
        by_topic = {topic: matcher.matching(topic) for topic in dict.fromkeys(each.topic for each in calls)}
        self._batch = MessageBatch(scope, publisher, matcher.version, [], by_topic)
        self._queues: set[int] = set().union(*by_topic.values())
        self._has_woken = False
        self._wake_early = wake_early
        self._has_begun = False

    @property
    def has_async_caller(self) -> bool:
        return any(each.is_async for each in self.sent)

    def run_on_sqlite(self, connection: SqliteConnection, now_ms: int) -> Appended | None:
        if not self._begin():
            return NOTHING_APPENDED
        appended = self._batch.run_on_sqlite(connection, now_ms)
        if appended is not None and self._wake_early is not None and self._queues:
            self._has_woken = self._wake_early(self._queues, appended.first_number)
        return appended

    def run_on_postgres(self, transact: Transact) -> Appended | None:
        return self._batch.run_on_postgres(transact) if self._begin() else NOTHING_APPENDED

    def _begin(self) -> bool:
        """Return whether there is anything to send. Idempotent."""
        if not self._has_begun:
            self._has_begun = True
            for pending in self.calls:
                pending.open_commits_count += 1
                if pending.is_withdrawn:
                    pending.open_commits_count -= 1
                else:
                    self.sent.append(pending)
                    self._batch.messages.extend(pending.messages)
        return bool(self.sent)

    def on_rolled_back(self) -> None:
        for pending in self.sent:
            pending.open_commits_count -= 1

    def on_committed(self, appended: Appended) -> Announcement:
        """Only the new messages have copies in the announcement."""
        is_all_new = len(appended.new) == len(self._batch.messages)
        new = set(() if is_all_new else appended.new)
        earlier = dict(appended.earlier)
        copies: list[Delivery] = []
        size_bytes = 0
        for pending in self.sent:
            size_bytes += pending.size_bytes
            has_lost_answer = pending.open_commits_count > 1  # so an earlier attempt may have stored them
            if is_all_new:
                copies += pending.copies
            else:
                pending.dropped = []
                for message, copy in zip(pending.messages, pending.copies, strict=True):
                    key = (message.id, message.topic)
                    if key in new:
                        new.remove(key)
                        earlier[key] = EarlierMessage(0, False, message.value, message.headers)  # for its repeats here
                        copies.append(copy)
                        continue
                    found = earlier[key]
                    pending.dropped.append((message, found))
                    if has_lost_answer and found.value == message.value and not found.is_cancelled:
                        copies.append(copy)
            pending.is_stored = True
        topics = self._batch.queues
        return Announcement(topics, self._queues, appended.first_number, copies, size_bytes, self._has_woken)


# --- the announcement of a commit
#
# After each commit, the announcer wakes consumers and publishes the copies for subscribers.
#
# That is work for the node's loop, and waking the loop costs a producer about as much CPU time as the commit. So the
# loop is woken at most once in ``INTERVAL_S``. A commit within that interval is *deferred*: it is announced together
# with the next commit, or as soon as the producer pauses. Source: the interrupt coalescing of network cards.
#
# Invariant: copies are published in the order of their commits, and each keeps its place among the other calls of its
# thread. The caller waits for the announcement if the outbox still holds earlier calls, and the outbox announces the
# deferred commits before it runs later calls. The exception is a busy link: a copy overtakes the calls that wait for
# it, because an ``enqueue`` must not wait for a slow subscriber.
#
# The first copy on a topic waits, with its caller, until the subscribers of that topic are connected. The consumers are
# woken before that.


class Announcement(NamedTuple):
    """The result of one commit.

    Attributes:
        first_number: the lowest number of a new message; 0 if there is none.
        has_woken: whether ``wake_early`` has already woken the consumers.
    """

    topics: Collection[str]
    queues: set[int]
    first_number: int
    copies: list[Delivery]
    size_bytes: int
    has_woken: bool


class Announcer:
    """Announces the commits of one appender. Create it on the node's loop.

    Attributes:
        needs_wake_up: whether the loop has not been told of a deferred commit. Then ``wake_loop`` must follow.
    """

    def __init__(self, attachment: BusAttachment, queues: NodeQueues) -> None:
        self.needs_wake_up = False
        self._queues = queues
        self._portal = attachment.portal
        self._outbox = attachment.outbox
        self._scope = attachment.scope
        self._endpoint = attachment.endpoint
        self._topics = attachment.endpoint.topics
        self._deferred: deque[Announcement] = deque()
        # These are awaited by their callers, whom each function wakes. They are all later than the deferred ones.
        self._awaited: deque[tuple[Announcement, Callable[[], None]]] = deque()
        self._scheduler = queues.node.scheduler
        self._meetings = self._scheduler.node_local.get(MEETINGS)
        self._is_polling = False
        self._is_stopped = False
        self._quiet_until_s = -inf
        self._outbox.call_before_flush(self._announce_deferred, self._deferred)

    # --- in the appender's thread

    def wake_early(self, queues: set[int], first_number: int) -> bool:
        """Wake consumers while SQLite's commit syncs, unless the loop was just woken. Return whether it does.

        That cannot be too early, because a consumer fetches only with the lock that the commit still holds.
        """
        if self.needs_wake_up or real_monotonic_s() < self._quiet_until_s:
            return False
        self._portal.call_soon(self._queues.wakeups.wake, queues, first_number)
        return True

    def can_defer(self, announcement: Announcement) -> bool:
        """Return whether callers may return before it is announced: they cannot tell, and the loop keeps up."""
        if self._awaited or not self._outbox.is_empty:  # it would overtake them
            return False
        if self._topics.has_local_subscribers or self._endpoint.shares_scope:  # they do not use this outbox
            return False
        if self._meetings is not None and self._meetings.may_hold(self._topics.scope, announcement.topics):
            return False
        return len(self._deferred) < (DEFERRED_MAX if announcement.size_bytes <= DEFERRED_BYTES_MAX else 1)

    def defer(self, announcement: Announcement) -> None:
        self._deferred.append(announcement)
        self.needs_wake_up = True
        if real_monotonic_s() >= self._quiet_until_s:
            self.wake_loop()

    def wake_loop(self) -> None:
        self.needs_wake_up = False
        self._quiet_until_s = real_monotonic_s() + INTERVAL_S
        self._portal.call_soon(self._announce_deferred)

    def announce_soon(self, announcement: Announcement, on_done: Callable[[], None]) -> None:
        self._awaited.append((announcement, on_done))
        self._portal.call_soon(self._announce_awaited)

    # --- on the node's loop

    def announce(self, announcement: Announcement, on_done: Callable[[], None]) -> None:
        self._awaited.append((announcement, on_done))
        self._announce_awaited()

    def stop(self) -> None:
        self._is_stopped = True
        self._outbox.call_before_flush(None)
        self._announce_deferred()
        self._announce_awaited()

    def _announce_awaited(self) -> None:
        while self._awaited:
            announcement, on_done = self._awaited[0]
            is_flushed = self._outbox.flush()  # the deferred commits, and the callers' earlier calls
            if self._must_wait(announcement, is_flushed=is_flushed):
                self._wake_consumers([announcement])
                self._awaited[0] = (announcement._replace(has_woken=True), on_done)
                self._poll_later()
                return
            try:
                self._announce([announcement])
            finally:
                self._awaited.popleft()  # only now, or the flush could announce a later commit first
                on_done()

    def _must_wait(self, announcement: Announcement, *, is_flushed: bool) -> bool:
        """A node that starts keeps its first broadcasts for late subscribers, so a short script need not wait."""
        meetings, driver, scope = self._meetings, self._topics.driver, self._topics.scope
        if meetings is None or driver is None or self._is_stopped or not announcement.copies:
            return False
        if not is_flushed and meetings.is_waiting:
            return True
        if driver.publishing.ledger.first.is_complete(scope):
            return False
        return any(meetings.awaited_subscriber(scope, topic) for topic in announcement.topics)

    def _poll_later(self) -> None:
        def poll() -> None:
            self._is_polling = False
            self._announce_awaited()

        if not self._is_polling:
            self._is_polling = True
            self._scheduler.loop.call_later(MEETING_POLL_S, poll)

    def _announce_deferred(self) -> None:
        if self._deferred:
            self._announce([self._deferred.popleft() for _ in range(len(self._deferred))])

    def _wake_consumers(self, announcements: list[Announcement]) -> None:
        if unwoken := [each for each in announcements if not each.has_woken]:
            queues = {queue for each in unwoken for queue in each.queues}
            self._queues.wakeups.wake(queues, min(each.first_number for each in unwoken))

    def _announce(self, announcements: list[Announcement]) -> None:
        self._wake_consumers(announcements)
        self._queues.note_enqueued(self._scope, [topic for each in announcements for topic in each.topics])
        for each in announcements:
            self._topics.publish_best_effort(*each.copies)
