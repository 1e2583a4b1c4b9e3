"""``QueueReceiver``: one member of a queue. The publishers choose one: see runtime/broadcasts/addressing.py.

    joins ──> all peers know it ──> reads ──> leaving ──> what was on its way has arrived ──> left
                                                 └──────── hands over what is unread ─────────┘

It also waits for the unacknowledged message: see consumers.py. The handler of ``bus.on`` stays until the end,
and gets back what no other member can take.
Invariant: a message is handled by one member, or a member gets ``Lagged``, or the log says that no member was left.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.subscriptions.consumers import AckState
from zmqcluster.bus.subscriptions.receiver import Receiver
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Delivery, Gap
from zmqcluster.errors import LinkBusy
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.broadcasts.interest import CONFIRMATION_S_MAX
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.protocol.notices import JOINED, LEAVING, LEFT, QueueMember
from zmqcluster.runtime.fairness import wait_until

__all__ = ["QueueReceiver"]

log = logging.getLogger("zmqcluster.bus")

DRAIN_S_MAX = 5.0  # for a blocked publisher, and again for a busy reader or a full link to the other members


class QueueReceiver(Receiver):
    def __init__(self, topics: Topics, backlog: Backlog, queue: str) -> None:
        super().__init__(topics, backlog)
        self.queue = queue
        self._notice = QueueMember(topics.scope, self.number, queue, backlog.topic, backlog.is_pattern, JOINED, None)
        self._unread: deque[Delivery | Gap] = deque()  # once it is leaving
        self._lost_count = 0
        self._read = backlog  # that of the readers, also after ``stop_reading``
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
        return [each for each in links if scope in each.account.received or _runs_visibly(each, scope)]

    # --- outstanding work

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
            stays_outstanding = not self._tell_of_gap()  # its publisher may know a member that this node has not met
            log.warning("a member of the queue %r has ended while it handled a message, which is a gap", self.queue)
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
        try:
            self._hand_over()
            with Barrier({link.node: asyncio.shield(mark) for link, mark in marks.items()}) as barrier:
                await barrier.wait(min(step_s, CONFIRMATION_S_MAX))
                if self._has_late_publisher(marks):
                    await barrier.wait(max(0.0, step_s - CONFIRMATION_S_MAX))
            reader_s = step_s if self._read.callback is None else limit_s - step_s
            await wait_until(lambda: self._hand_over() and self._is_reader_idle(), reader_s)
        finally:
            self._read.close()
            self._unread.extendleft(reversed(self._read.take_all()))
            if not self._hand_over():
                self._tell_of_gap()
            self.settle_unacked(AckState.FAILED)
            self._tell_publishers()  # a publisher reports what is still outstanding after the next notice
            self._addressing.announce(replace(self._notice, state=LEFT))
            lost_count = self._lost_count + len(self._unread) + len(self.backlog)
            if lost_count:
                text = "a member of the queue %r has left %d unread messages, which no other member could take"
                log.warning(text, self.queue, lost_count)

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
