"""``GroupCommit``: one attempt to store the messages of several callers, and what it tells each of them."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from zmqcluster.bus.stored_queues.announcer import Announcement
from zmqcluster.core import Delivery
from zmqcluster.runtime.broadcasts.protocol.patterns import PatternIndex
from zmqcluster.stores.queues.appending import Appended, EarlierMessage, MessageBatch
from zmqcluster.stores.queues.database import SqliteConnection, Transact
from zmqcluster.stores.queues.records import NewMessage, QueueDefinition

RECENT_TOPICS_MAX = 256
NOTHING_APPENDED = Appended([], 0, {})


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
    is_store_checked: bool = False  # see store_check.py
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
