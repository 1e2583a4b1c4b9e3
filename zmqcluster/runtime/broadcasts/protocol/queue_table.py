"""The members of queue groups: the choice among them, their losses, and how many messages each holds.

A *queue* shares the broadcasts of a topic among its *members*, which are subscriptions of a Bus. The publisher assigns
each broadcast to the member that has the fewest of its broadcasts *outstanding*: assigned, and not yet handled.
The core makes that choice: see native/bus/routing.pxi.
Source: the queue groups of NATS, which also travel with the interest of a connection.
"""

from collections.abc import Callable
from math import inf

from zmqcluster.core import BaseMember, BaseQueueTable, hash64
from zmqcluster.runtime.broadcasts.protocol.ledger import forget_oldest
from zmqcluster.runtime.broadcasts.protocol.notices import LEAVING, LEFT, QueueMember
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.support.frozen import mutable

CACHED_TOPICS_MAX = 16_384  # then the cache is emptied
CACHED_TOPIC_LENGTH_MAX = 256


class QueueTableMember(BaseMember):
    def __init__(self, node: str, notice: QueueMember, since_s: float, last_turn: int) -> None:
        super().__init__(node, notice.subscription, last_turn)
        self.notice = notice
        self.since_s = since_s  # when it joined, if that was before the session; else infinite
        self.was_reading = since_s < inf  # its block had begun before the session
        self.handled_count = 0
        self._gaps_in_flight_count = 0

    @property
    def has_unfinished_work(self) -> bool:
        return self.outstanding_count > 0 or self._gaps_in_flight_count > 0

    def set_allowed(self, count: int) -> None:
        """After so many further broadcasts it is full, and any other member is preferred."""
        self.allowed_count = count

    def on_gap_sent(self) -> None:
        self._gaps_in_flight_count += 1

    def on_gap_arrived(self) -> None:
        self._gaps_in_flight_count -= 1

    def matches(self, topic: str) -> bool:
        if self.notice.is_pattern:
            return matches(self.notice.topic, topic)
        return self.notice.topic == topic


class QueueTable(BaseQueueTable):
    """The members on all nodes. ``seed`` differs between publishers, so that they begin with different members.

    The ``watchers`` are called during each change of the members, so they may only schedule their work.
    """

    def __init__(self, seed: str) -> None:
        self.watchers: dict[object, Callable[[], None]] = {}
        self._seed = seed
        self._members: dict[tuple[str, int], QueueTableMember] = {}  # by node and subscription
        self._queues: dict[tuple[str, str], dict[QueueTableMember, None]] = {}  # those that stay, by scope and queue
        self._cache: dict[tuple[str, str], dict[str, list[QueueTableMember]]] = {}

    def on_notice(self, node: str, notice: QueueMember, since_s: float = inf) -> None:
        key = (node, notice.subscription)
        member = self._members.get(key)
        if member is not None and _queue_of(member.notice) != _queue_of(notice):
            self._remove_from_queue(member)
        if notice.state == LEFT:
            self._members.pop(key, None)
        elif member is not None:
            member.notice = notice
            member.since_s = min(since_s, member.since_s)
        else:
            last_turn = -(hash64(f"{self._seed} {key}") >> 1)
            self._members[key] = QueueTableMember(node, notice, since_s, last_turn=last_turn)
        if (queue := _queue_of(notice)) is not None:
            self._queues.setdefault(queue, {})[self._members[key]] = None
        self._on_change()

    def _remove_from_queue(self, member: QueueTableMember) -> None:
        if (queue := _queue_of(member.notice)) is not None:
            del self._queues[queue][member]
            if not self._queues[queue]:
                del self._queues[queue]

    def _on_change(self) -> None:
        self.version += 1
        self._cache.clear()
        for watcher in self.watchers.values():
            watcher()

    def remove_node(self, node: str) -> list[QueueTableMember]:
        """Forget the members on a node, and return them."""
        members = self.members_on(node)
        for member in members:
            del self._members[node, member.notice.subscription]
            self._remove_from_queue(member)
            self._on_change()
        return members

    def member(self, node: str, subscription: int) -> QueueTableMember:
        return self._members[node, subscription]

    def find(self, node: str, subscription: int) -> QueueTableMember | None:
        return self._members.get((node, subscription))

    def members_in(self, scope: str) -> list[QueueTableMember]:
        """Return them all, also those that are leaving."""
        return [member for member in self._members.values() if member.notice.scope == scope]

    def members_on(self, node: str) -> list[QueueTableMember]:
        return [member for member in self._members.values() if member.node == node]

    def nodes_with_unfinished_work(self) -> set[str]:
        return {member.node for member in self._members.values() if member.has_unfinished_work}

    def members_of(self, scope: str, queue: str) -> list[QueueTableMember]:
        return list(self._queues.get((scope, queue), ()))

    def is_covered(self, notice: QueueMember) -> bool:
        """Return whether the queue of a member has one with the same topic or pattern."""
        others = (each.notice for each in self._queues.get((notice.scope, notice.queue), ()))
        return any(each.topic == notice.topic and each.is_pattern == notice.is_pattern for each in others)

    def queues_of(self, scope: str, topic: str) -> dict[str, list[QueueTableMember]]:
        """Return the members that may get a broadcast, by their queue."""
        if not self._members:
            return {}
        queues = self._cache.get((scope, topic))
        if queues is None:
            queues = {}
            for member in self._staying(scope):
                if member.matches(topic):
                    queues.setdefault(member.notice.queue, []).append(member)
            if len(self._cache) >= CACHED_TOPICS_MAX:
                self._cache.clear()
            if len(topic) <= CACHED_TOPIC_LENGTH_MAX:
                self._cache[scope, topic] = queues
        return queues

    def queue_names(self, scope: str, topic: str | None) -> list[str]:
        """Return the queues that may get a broadcast to ``topic``; with None, to any topic."""
        return sorted({each.notice.queue for each in self._staying(scope) if topic is None or each.matches(topic)})

    def _staying(self, scope: str) -> list[QueueTableMember]:
        return [each for each in self._members.values() if each.notice.scope == scope and each.notice.state != LEAVING]

    def is_owed_work(self, node: str, subscription: int) -> bool:
        member = self._members.get((node, subscription))
        return member is not None and member.has_unfinished_work

    def on_handled(self, node: str, subscription: int, count: int) -> None:
        member = self._members.get((node, subscription))
        if member is not None:  # some may be from an earlier session
            member.outstanding_count = max(0, member.outstanding_count - count)
            member.protected_count = max(0, member.protected_count - count)
            member.handled_count += count


def _queue_of(member: QueueMember) -> tuple[str, str] | None:
    """Return the scope and the queue in which a member takes broadcasts, if it still does."""
    return None if member.state in (LEAVING, LEFT) else (member.scope, member.queue)


# --- The losses of a queue that the publisher could not yet report to a member.
#
# The publisher skips a broadcast if it knows no member for its topic, and a gap stays unreported if it knows no member
# of the queue. In both cases there may be one that it has yet to meet. So it remembers when that last happened, and a
# member that had joined by then gets a gap when it is met.

QUEUES_MAX = 10_000  # the oldest is forgotten. Then each broadcast to its topic so far counts as skipped


@mutable
class Coverage:
    """What the members of one queue have got of one topic or pattern."""

    until_s: float = -inf  # when such a member last stopped taking broadcasts
    skipped_s: float = -inf


class QueueLosses:
    def __init__(self) -> None:
        self._coverages: dict[tuple[str, str, str, bool], Coverage] = {}
        self._unreported_s: dict[tuple[str, str], float] = {}  # by scope and queue

    def on_first_member(self, member: QueueMember, published_s: float) -> None:
        """A topic or pattern has a member in its queue again. ``published_s`` is the time of its latest broadcast."""
        coverage = self._coverage_of(member)
        if published_s >= coverage.until_s:
            coverage.skipped_s = published_s

    def on_member_gone(self, member: QueueMember, now_s: float) -> None:
        self._coverage_of(member).until_s = now_s

    def on_unreported_gap(self, scope: str, queue: str, now_s: float) -> None:
        self._unreported_s[scope, queue] = now_s
        forget_oldest(self._unreported_s, QUEUES_MAX)

    def claim_skipped(self, member: QueueMember, since_s: float) -> bool:
        """Return whether a broadcast for a member was skipped after it had joined. Each is claimed only once."""
        coverage = self._coverage_of(member)
        if coverage.skipped_s < since_s:
            return False
        coverage.skipped_s = -inf
        return True

    def claim_unreported(self, member: QueueMember, since_s: float) -> bool:
        """The same for a gap of its queue."""
        if self._unreported_s.get((member.scope, member.queue), -inf) < since_s:
            return False
        del self._unreported_s[member.scope, member.queue]
        return True

    def _coverage_of(self, member: QueueMember) -> Coverage:
        coverage = self._coverages.setdefault((member.scope, member.queue, member.topic, member.is_pattern), Coverage())
        forget_oldest(self._coverages, QUEUES_MAX)
        return coverage


# --- ``ConsumerWindow``: how many messages with ``wait=True`` a consumer without ``backlog_max`` holds.
#
# The window covers ``WORK_S`` of work and one round trip. So slow tasks stay with their publisher, which can give them
# to whoever becomes free, and a consumer of quick tasks never waits for the next one.

WORK_S = 0.25
COUNT_MIN = 2  # one that is being handled, and the next
GROWTH = 4  # messages of the window for each that was handled: a quick first task says little about the others


class ConsumerWindow:
    """The pace of one consumer. Only the time for which it was busy counts, so a window that is too small grows."""

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._total_count = 0
        self._total_s = 0.0
        self._recent_count = self._recent_s = 0.0

    def on_progress(self, handled_count: int, busy_s: float) -> None:
        """Both are totals."""
        if handled_count <= self._total_count:
            return
        weight = min(1.0, WORK_S / self._recent_s) if self._recent_s else 1.0
        self._recent_count = weight * self._recent_count + handled_count - self._total_count
        self._recent_s = weight * self._recent_s + busy_s - self._total_s
        self._total_count, self._total_s = handled_count, busy_s

    def count_for(self, round_trip_s: float, publishers_count: int) -> int:
        """Return the window of one of the publishers that share the consumer."""
        count = float(min(self._count_max, GROWTH * self._total_count))
        if self._recent_s > 0:
            count = min(count, (WORK_S + round_trip_s) * self._recent_count / self._recent_s)
        return max(COUNT_MIN, int(count) // publishers_count)
