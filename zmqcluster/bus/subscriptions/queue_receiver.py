"""``QueueReceiver``: one member of a queue. The publishers choose one: see runtime/broadcasts/addressing.py.

    joins ──> all peers know it ──> reads ──> leaving ──> what was on its way has arrived ──> left
                                                 └──────── hands over what is unread ─────────┘

It also waits for the unacknowledged message: see consumers.py. The handler of ``bus.on`` stays until the end,
and gets back what no other member can take.
A message with ``wait=True`` is handed over through its publisher, if that answers: see runtime/broadcasts/returns.py.
Invariant: a message is handled by one member, or a member gets ``Lagged``, or the log says that no member was left.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from math import inf

from zmqcluster.bus.lifecycle.signals import time_after_sigterm_s
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState
from zmqcluster.bus.subscriptions.receiver import Receiver
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery, Gap
from zmqcluster.errors import LinkBusy
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.broadcasts.interest import CONFIRMATION_S_MAX
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import JOINED, LEAVING, LEFT, GivenBack, QueueMember
from zmqcluster.runtime.broadcasts.protocol.queue_table import COUNT_MIN, ConsumerWindow
from zmqcluster.runtime.broadcasts.replay.sender import BUS_SENDER
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.up_channel import report_abandoned

log = logging.getLogger("zmqcluster.bus")

DRAIN_S_MAX = 5.0  # for a blocked publisher, and again for a busy reader or a full link to the other members
REPORT_INTERVAL_S = 0.05  # between the reports of handled messages, while nothing depends on them
RETURNED_BYTES_MAX = 64 * 1024  # in one notice, unless one message is longer


class QueueReceiver(Receiver):
    def __init__(self, topics: Topics, backlog: Backlog, queue: str) -> None:
        super().__init__(topics, backlog)
        self.queue = queue
        self._notice = QueueMember(topics.scope, self.number, queue, backlog.topic, backlog.is_pattern, JOINED, None)
        self._unread: deque[Delivery | Gap] = deque()  # once it is leaving
        self._lost_count = 0
        self._window = None if backlog.has_own_bound else ConsumerWindow(backlog.count_max)
        self._is_in_cycle = False
        self._marks: dict[str, asyncio.Future[None]] = {}  # by publisher, done when that knows that it is leaving
        self._is_waiting_for_marks = False
        self._returned: dict[str, asyncio.Future[None] | None] = {}  # by publisher, done when that has passed them on
        self._read = backlog  # that of the readers, also after ``stop_reading``
        self._reported_s = -inf
        self._report_timer: asyncio.TimerHandle | None = None
        # These are guarded by the lock of the backlog.
        self._dropped: Counter[str] = Counter()  # by publisher, since the last gap that was read
        self._handled: Counter[str] = Counter()  # by publisher, those of which it has not been told

    async def begin(self) -> None:
        self._begin_recovery()
        await self._addressing.join(self._notice)
        if self._topics.driver is not None:
            self._topics.driver.on_joined(self._topics.scope)
        awaited = [link for link in self._possible_publishers() if not link.marks.is_overdue]
        marks = {link: link.marks.round_trip() for link in list(self._addressing.links.values())}
        with Barrier({link.node: asyncio.shield(marks[link]) for link in awaited}) as barrier:
            await barrier.wait(CONFIRMATION_S_MAX)
        for link, mark in marks.items():
            if not mark.done():
                mark.add_done_callback(partial(self._on_late_answer, link))
                if link in awaited:
                    self._addressing.on_overdue(link)

    def _on_late_answer(self, link: Link, _: object) -> None:
        """A blocked node may have known no member, and skipped the queue. It may even have begun to publish since."""
        if self._topics.scope in link.account.received:
            self.report_gap(Gap(0, "lost", link.node))

    def _possible_publishers(self) -> list[Link]:
        scope = self._topics.scope
        links = self._addressing.links.values()
        known = {each.node for each in links if scope in each.account.received}
        known.update(self._addressing.credits.publishers_in(scope))  # their first messages may be on their way
        return [each for each in links if each.node in known or _runs_visibly(each, scope)]

    # --- outstanding work

    @property
    def first_window_count(self) -> int:
        return self._read.count_max if self._window is None else COUNT_MIN

    def window_count_for(self, node: str) -> int:
        """A program that feeds its own group, as a crawler does, would deadlock with a small window."""
        members = self._addressing.table.members_of(self.scope, self.queue)
        feeds_own_group = any(each.node == node and each.notice.topic == self._notice.topic for each in members)
        if self._window is None or self._is_in_cycle or feeds_own_group:
            return self._read.count_max
        self._window.on_progress(*self._read.work_until(self._topics.now_s()))
        others = [each for each in self._addressing.credits.publishers_in(self.scope) if each != node]
        sharing_count = 1 + sum(self._read.account_of(each).held_count > 0 for each in others)
        link = self._addressing.links.get(node)
        return self._window.count_for(0.0 if link is None else link.connection.round_trip_s, sharing_count)

    def widen_window(self) -> bool:
        was_small = self._window is not None and not self._is_in_cycle
        self._is_in_cycle = True
        return was_small

    def on_dropped(self, dropped: Sequence[Delivery]) -> None:
        super().on_dropped(dropped)
        with self.backlog.lock:
            self._dropped.update(each.publisher for each in dropped)

    def on_gap_read(self) -> None:
        """Dropped messages stay outstanding until now, or a stuck member with a short backlog would seem fast."""
        self._handled.update(self._dropped)
        self._dropped.clear()
        self._tell_soon()

    def _tell_publishers(self) -> None:
        super()._tell_publishers()
        delay_s = self._reported_s + REPORT_INTERVAL_S - self._scheduler.loop.time()
        if delay_s <= 0 or self._is_report_urgent():
            self._report_handled()
        elif self._report_timer is None:
            self._report_timer = self._scheduler.loop.call_later(delay_s, self._report_handled)
            self._addressing.table.watchers[self] = self._tell_soon  # a second member may join meanwhile

    def _is_report_urgent(self) -> bool:
        """Publishers need the reports to choose among members, to wait for tasks, and when a member leaves."""
        is_leaving = self.backlog is not self._read
        has_rival = len(self._addressing.table.members_of(self.scope, self.queue)) > 1
        return is_leaving or has_rival or bool(self._addressing.credits.publishers_in(self.scope))

    def _report_handled(self) -> None:
        self._reported_s = self._scheduler.loop.time()
        if self._report_timer is not None:
            self._report_timer.cancel()
            self._report_timer = None
            del self._addressing.table.watchers[self]
        with self.backlog.lock:
            handled = self._handled
            self._handled = Counter()
        handled.update(self._read.take_finished())
        for publisher, count in handled.items():
            self._addressing.tell_handled(publisher, self.number, count)

    # --- leaving

    def has_member_elsewhere(self) -> bool:
        """Return whether another node has a member of its queue with the same topic or pattern."""
        members = self._addressing.table.members_of(self._topics.scope, self.queue)
        return any(each.node != self._scheduler.node and each.notice.topic == self._notice.topic for each in members)

    async def refuse_other_nodes(self) -> None:
        """Stay a member only for this node. Return when the messages that were on their way have arrived."""
        self._addressing.tell_all(replace(self._notice, state=LEAVING))
        marks = {link.node: link.marks.round_trip(behind_queues=True) for link in self._possible_publishers()}
        with Barrier({node: asyncio.shield(mark) for node, mark in marks.items()}) as barrier:
            await barrier.wait(CONFIRMATION_S_MAX)

    def stop_reading(self) -> None:
        """Take the unread messages from the readers, and collect all further ones in a backlog without a reader."""
        self._addressing.announce(replace(self._notice, state=LEAVING))
        read = self._read
        lock = read.lock  # a reader may still finish its message
        self.backlog = Backlog(read.scope, read.topic, is_pattern=read.is_pattern, queue=self.queue, shared_lock=lock)
        if read.protects:
            self.backlog.protect()
        if self.back_pressure is not None:
            self.backlog.hold(self._topics.now_s())
        self.release_publishers()
        with lock:
            self._unread.extend(read.take_all())
            if read.callback is None:
                read.close()

    def settle_unacked(self, ack_state: AckState) -> None:
        """After ``stop_reading``: say what has become of the unacknowledged message, if there is one."""
        if ack_state is AckState.BUSY:
            return
        stays_outstanding = False
        if ack_state is AckState.FAILED and self._read.has_unacked:
            self._tell_publishers()
            is_told = self._tell_of_gap()  # otherwise its publisher may know a member that this node has not met
            stays_outstanding = not is_told or self._read.protected_count > 0  # a publisher that waits must learn of it
            log.warning("a member of the queue %r has ended while it handled a message, which is a gap", self.queue)
            report_abandoned()
        with self.backlog.lock:
            while self._read.has_unacked:
                self._read.finish()
                self._tell_soon()
        if stays_outstanding:
            self._read.take_finished()

    async def drain(self, limit_s: float) -> None:
        """After ``stop_reading``: give the other members all that was assigned to this one, and leave."""
        step_s = min(DRAIN_S_MAX, limit_s / 2)
        marks = {link: link.marks.round_trip(behind_queues=True) for link in self._possible_publishers()}
        self._marks = {link.node: mark for link, mark in marks.items()}
        try:
            self._is_waiting_for_marks = True
            self._hand_over()
            with Barrier({link.node: asyncio.shield(mark) for link, mark in marks.items()}) as barrier:
                await barrier.wait(min(step_s, CONFIRMATION_S_MAX))
                self._is_waiting_for_marks = False
                self._hand_over()
                if self._has_late_publisher(marks):
                    await barrier.wait(max(0.0, step_s - CONFIRMATION_S_MAX))
            gets_all_time = self._read.callback is not None or time_after_sigterm_s() < inf
            reader_s = limit_s - step_s if gets_all_time else step_s
            await wait_until(lambda: self._are_returns_settled() and self._is_done(), reader_s)
            self._take_last()
            await wait_until(self._are_returns_settled, max(step_s, CONFIRMATION_S_MAX))
        finally:
            if not self._take_last():
                self._tell_of_gap()
            self.settle_unacked(AckState.FAILED)
            self._tell_publishers()  # a publisher reports what is still outstanding after the next notice
            self._addressing.announce(replace(self._notice, state=LEFT))
            lost_count = self._lost_count + len(self._unread) + len(self.backlog)
            if lost_count:
                text = "a member of the queue %r has left %d unread messages, which no other member could take"
                if self._read.callback is None:
                    text += ". A handler of `on` would finish them first"
                log.warning(text, self.queue, lost_count)
                report_abandoned()

    def _take_last(self) -> bool:
        """The reader gets nothing further. Return whether all is handed over."""
        self._is_waiting_for_marks = False
        self._read.close()
        self._unread.extendleft(reversed(self._read.take_all()))
        return self._hand_over()

    def _are_returns_settled(self) -> bool:
        self._hand_over()
        return all(mark is None or mark.done() for mark in self._returned.values())

    def _is_done(self) -> bool:
        return self._hand_over() and self._is_reader_idle()

    def _is_reader_idle(self) -> bool:
        with self._read.lock:
            return not self._read.has_unacked and (self._read.is_closed or len(self._read) == 0)

    def _has_late_publisher(self, marks: dict[Link, asyncio.Future[None]]) -> bool:
        return any(not mark.done() and self._topics.scope in link.account.received for link, mark in marks.items())

    def _hand_over(self) -> bool:
        """Return whether all is handed over. Otherwise the links to the other members are full, or not up yet."""
        has_unread = bool(self._unread) or len(self.backlog) > 0
        if has_unread and self._addressing.may_meet_member(self._topics.scope, self.queue):
            return False
        while self._unread or len(self.backlog) > 0:
            if not self._unread:
                self._unread.extend(self.backlog.take_all())
            item = self._unread[0]
            if isinstance(item, Gap):
                if not self._tell_of_gap() and not self._read.is_closed:
                    self._read.put_gap(item)
                self._unread.popleft()
                continue
            if self._is_for_publisher(item):
                if self._is_waiting_for_marks and not self._has_answered(item.publisher):
                    return False
                if self._has_answered(item.publisher) or not self._has_other_member(item.topic):
                    self._return_to(item.publisher)
                    continue
            is_sent_back = item.is_protected and item.publisher in self._returned
            if is_sent_back and not self._read.is_closed:
                self._give_back(item)
                self._unread.popleft()
                continue
            if not self._has_other_member(item.topic) and self._addressing.seeks_member(self._notice):
                return False
            if not self._read.is_closed and not self._has_other_member(item.topic):
                self._give_back(item)
                self._unread.popleft()
                continue
            try:
                is_taken = self._addressing.hand_over(self._topics.scope, self.queue, item)
            except LinkBusy:
                return False
            if is_taken:
                self._handled[item.publisher] += 1
            else:  # it stays outstanding, because its publisher may know a member that this node has not met
                self._lost_count += 1
            self._unread.popleft()
        return True

    def _is_for_publisher(self, message: Delivery) -> bool:
        """A handler returns messages once, and only if it knows another member. It finishes those that come back."""
        if not self._addressing.takes_back(self.scope, message):
            return False
        is_first = message.publisher not in self._returned
        return self._read.is_closed or (is_first and self._has_other_member(message.topic))

    def _has_answered(self, publisher: str) -> bool:
        return publisher not in self._marks or self._marks[publisher].done()

    def _return_to(self, publisher: str) -> None:
        """Return all unread messages of a publisher. Its mark follows those that it sends back."""
        unread, self._unread = [*self._unread, *self.backlog.take_all()], deque()
        batches: list[list[tuple[str, bytes]]] = [[]]
        batch_bytes = 0
        for item in unread:
            if isinstance(item, Gap) or item.publisher != publisher or not self._is_for_publisher(item):
                self._unread.append(item)
                continue
            batch_bytes += len(item.topic) + len(item.payload)
            if batch_bytes > RETURNED_BYTES_MAX and batches[-1]:
                batches.append([])
                batch_bytes = len(item.topic) + len(item.payload)
            batches[-1].append((item.topic, bytes(item.payload)))
        self._returned[publisher] = None
        link = self._addressing.links.get(publisher)
        for batch in batches:
            if self._addressing.links.get(publisher) is not link:  # a notice has found the connection broken
                self._lost_count += len(batch)
                continue
            notice = GivenBack(self.scope, self.number, self.queue, tuple(batch), not self._read.is_closed)
            self._addressing.give_back(publisher, notice)
        if link is not None and self._addressing.links.get(publisher) is link:
            self._returned[publisher] = link.marks.round_trip(after=BUS_SENDER, behind_queues=True)

    def _has_other_member(self, topic: str) -> bool:
        return self.queue in self._addressing.table.queues_of(self._topics.scope, topic)

    def _give_back(self, message: Delivery) -> None:
        dropped = self._read.put(message)
        if dropped:
            self.on_dropped(dropped)

    def _tell_of_gap(self) -> bool:
        return self._addressing.tell_queue_of_gap(self._topics.scope, self.queue, is_publisher=False)


def _runs_visibly(link: Link, scope: str) -> bool:
    return link.interest.may_run(scope) and not link.is_hidden
