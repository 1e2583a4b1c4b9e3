"""``Receiver``: the node's side of one subscription, and the budget of memory that all of them share.

Subscriptions with the same filters hold the same messages, so only the longest of their backlogs counts. Above the
budget, the largest of the backlogs that may drop lose their oldest messages. Then the largest of the others count as
full, and make their publishers wait. A reader that keeps up has a small backlog, and notices neither.
Messages that were published with ``wait=True`` are outside the budget: the windows of their publishers bound them.
The node's newest huge message counts in no backlog, or its readers would seem to be the slowest.

The core puts each message into the backlog: see native/bus/sinks.pxi.
"""

import sys
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress

from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import BacklogSink, BaseBudget, Delivery, Gap, Scheduler, current_scheduler
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import BackPressure
from zmqcluster.runtime.broadcasts.protocol.notices import OPEN, Filter
from zmqcluster.runtime.metrics import OF_SUBSCRIPTIONS, totals_of
from zmqcluster.runtime.overload import count_missed, report_overload
from zmqcluster.support.node_local import NodeKey

BUDGET: NodeKey[BacklogBudget] = NodeKey("bus.budget")
BUDGET_BYTES = 256 * 1024 * 1024
DROPPABLE_SHARE = 8  # the backlogs that may drop always keep this part of the budget
REFERENCE_BYTES = 8  # what a shared message costs each backlog


class Receiver(BacklogSink):
    """Base class: it fills a backlog. ``number`` addresses it among those of its node.

    It is a ``ReplayTarget`` of runtime/broadcasts/replay/recovery.py. If its backlog ``protects`` the messages of
    waiting publishers, it is also a ``Creditor`` of runtime/broadcasts/back_pressure/subscriber.py.
    """

    backlog: Backlog

    def __init__(self, topics: Topics, backlog: Backlog) -> None:
        self._scheduler = current_scheduler()
        self._addressing = addressing_of(self._scheduler)
        self._topics = topics
        self._budget = _budget_of(self._scheduler)
        self.counted_backlog = backlog  # a member that leaves its queue gets another ``backlog``
        self._counts = backlog.counts
        self._on_skipped: Callable[[], None] | None = None
        filters = tuple(Filter(each.text, each.is_pattern, backlog.latest) for each in backlog.filters)
        super().__init__(backlog, self._budget, filters)
        self.number = next(self._addressing.subscription_numbers)
        self.scope = topics.scope
        self.replay_s = backlog.replay_s
        self.past_s = backlog.past_s
        self.positions: Mapping[str, int] | None = backlog.earlier_positions
        self.earlier_s = backlog.earlier_s
        self.reader: Hashable = backlog.merged_into or backlog
        self.program: str | None = None  # the name that ``bus.subscribers`` gives it, from its beginning to its end
        self.back_pressure: BackPressure | None = None
        if backlog.holds:
            holders, share_bytes = self._addressing.holders, self._budget.share_bytes
            self.back_pressure = BackPressure(
                self._scheduler, holders, self.scope, self.number, filters, backlog, share_bytes, self.on_dropped
            )

    def attach(self) -> None:
        self._topics.addressed[self.number] = self
        totals_of(self._scheduler, OF_SUBSCRIPTIONS).add(self._counts, *self.backlog.labels)
        self.backlog.observe(self)
        self._budget.receivers[self] = None
        if self.counted_backlog.protects:  # before the publishers learn of its filters
            self._addressing.credits.add(self)
        if self.back_pressure is not None:
            self.back_pressure.open()
        self._topics.add_sink(self)

    def release_publishers(self) -> None:
        """It takes no further messages of other nodes."""
        if self.back_pressure is not None:
            self.back_pressure.close()

    def on_full(self) -> None:
        if self.back_pressure is not None:
            self.back_pressure.on_full()

    def detach(self) -> None:
        self.release_publishers()
        if self.counted_backlog.protects:
            self._addressing.credits.remove(self)
        del self._topics.addressed[self.number]
        totals_of(self._scheduler, OF_SUBSCRIPTIONS).end(self._counts)
        del self._budget.receivers[self]
        self._topics.remove_sink(self)
        if self._topics.driver is not None:
            self._topics.driver.recoveries.remove(self)

    def count_as(self, program: str | None) -> None:
        if program != self.program:
            self.program = program
            self._addressing.on_attendance_changed(self.scope)

    @property
    def first_window_count(self) -> int:
        return self.counted_backlog.count_max

    def window_count_for(self, node: str) -> int:
        """Return how many messages with ``wait=True`` it holds of a publisher on ``node``."""
        return self.first_window_count

    def widen_window(self) -> bool:
        """It is part of a cycle of waiting publishers. Return whether it holds more of their messages from now on."""
        return False

    def window_state_for(self, node: str) -> str:
        """Return what a waiting publisher on ``node`` is told of this subscription."""
        return OPEN

    def _begin_recovery(self) -> None:
        if self._topics.driver is not None:
            self._topics.driver.recoveries.add(self)

    def skip_plain_messages(self, on_skipped: Callable[[], None]) -> None:
        """Of this node's messages, take only those with ``wait=True``. Call ``on_skipped`` for each other."""
        self._on_skipped = on_skipped
        self.is_in_effect = False  # so the core passes each message to ``on_unusual``

    def on_unusual(self, delivery: Delivery) -> None:
        if self._on_skipped is None or delivery.is_protected or delivery.publisher != self._scheduler.node:
            self._take_unusual(delivery)
        else:
            self._on_skipped()

    def _take_unusual(self, delivery: Delivery) -> None:
        self.add(delivery)

    def report_gap(self, gap: Gap) -> None:
        self.pass_on(gap)

    def pass_on(self, item: Delivery | Gap) -> None:
        if isinstance(item, Gap):
            count_missed(self._scheduler, item.count)
            self.backlog.gaps.add(item, self._topics.published.now_s())
            self.backlog.put_gap(item)
        else:
            self.add(item)

    def has_newer(self, message: Delivery) -> bool:
        driver = self._topics.driver

        def is_rival(publisher: str) -> bool:
            """The command of a script that has ended still replaces those that were published before."""
            has_left_later = driver is not None and driver.recoveries.has_left_after(publisher, message)
            return has_left_later or self._is_rival(publisher)

        with self.backlog.lock:
            last_messages = self.backlog.last_messages
            return last_messages is not None and last_messages.has_arrived(message, is_rival)

    def _is_rival(self, publisher: str) -> bool:
        """One that has gone hides no value of another: its own is not sent again, and its clock may be wrong."""
        driver = self._topics.driver
        return driver is None or driver.recoveries.is_present(publisher)

    def on_new_publisher(self, publisher: str) -> None:
        for backlog in (self.backlog, self.backlog.merged_into):
            if backlog is not None and backlog.last_messages is not None:
                with backlog.lock:
                    backlog.last_messages.forget(publisher)

    def on_dropped(self, dropped: Sequence[Delivery]) -> None:
        self.backlog.gaps.add_dropped(len(dropped), self._topics.published.now_s())
        report_overload(self._scheduler, "subscriber_lagged", self.backlog.scope, len(dropped))

    # --- in the reader's thread: see native/bus/backlog.pxi

    def on_reader_ready(self) -> None:
        """Credit is due, or the member of a queue has handled a message."""
        self._tell_soon()

    def on_rejected(self, delivery: Delivery) -> None:
        """For subclasses."""

    def on_gap_read(self) -> None:
        """For subclasses."""

    def _tell_soon(self) -> None:
        """``is_telling`` is set while ``_tell_publishers`` is scheduled."""
        if self.is_telling:
            return
        try:
            self.is_telling = True
            self._call_on_loop(self._tell_publishers)
        except BaseException:  # such as Ctrl-C: the next read tries again
            self.is_telling = False
            raise

    def _tell_publishers(self) -> None:
        """On the loop."""
        self.is_telling = False
        if self.counted_backlog.is_credit_due:
            self._addressing.credits.send_due(self)

    def _call_on_loop(self, callback: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the loop is closed, and the node gone
            self._scheduler.loop.call_soon_threadsafe(callback, context=self._scheduler.context.copy())


class BacklogBudget(BaseBudget):
    """The backlogs of one node. They are measured whenever an eighth of the budget has arrived."""

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(scheduler, BUDGET_BYTES // 8)
        self.receivers: dict[Receiver, None] = {}
        self._share_bytes = sys.maxsize

    def share_bytes(self) -> int:
        """Return the size above which a backlog counts as full."""
        return self._share_bytes

    def enforce(self) -> None:
        paced = {each: each.backlog.paced[1] for each in self.receivers if each.backlog.holds}
        sizes = sorted(_longest(paced))
        self._drop_down_to(max(BUDGET_BYTES - sum(sizes), BUDGET_BYTES // DROPPABLE_SHARE))
        self._share_bytes = _fair_share(sizes, BUDGET_BYTES)
        for receiver, size_bytes in paced.items():
            if size_bytes > self._share_bytes:
                receiver.on_full()

    def _drop_down_to(self, limit_bytes: int) -> None:
        while self._droppable_bytes() > limit_bytes:
            bytes_max = max(receiver.backlog.bytes_without(self.huge_id) for receiver in self.receivers) * 3 // 4
            if bytes_max == 0:
                return
            for receiver in self.receivers:
                dropped = receiver.backlog.shrink(bytes_max, self.huge_id)
                if dropped:
                    receiver.on_dropped(dropped)

    def _droppable_bytes(self) -> int:
        sizes = {each: each.backlog.bytes_without(self.huge_id) for each in self.receivers}
        references_count = sum(len(each.backlog) for each, size_bytes in sizes.items() if size_bytes)
        return sum(_longest(sizes)) + REFERENCE_BYTES * references_count


def _longest(sizes: dict[Receiver, int]) -> list[int]:
    """Return the size of the longest backlog among each set of subscriptions that share their messages."""
    longest_bytes: dict[Hashable, int] = {}
    for receiver, size_bytes in sizes.items():
        shared_by = receiver if receiver.is_member else (receiver.scope, receiver.filters)
        longest_bytes[shared_by] = max(size_bytes, longest_bytes.get(shared_by, 0))
    return list(longest_bytes.values())


def _fair_share(ascending_sizes: list[int], budget_bytes: int) -> int:
    """Return the size to which the largest backlogs would have to shrink for all to fit."""
    for index, size_bytes in enumerate(ascending_sizes):
        share_bytes = budget_bytes // (len(ascending_sizes) - index)
        if size_bytes > share_bytes:
            return max(1, share_bytes)
        budget_bytes -= size_bytes
    return sys.maxsize


def _budget_of(scheduler: Scheduler) -> BacklogBudget:
    if BUDGET not in scheduler.node_local:
        scheduler.node_local[BUDGET] = BacklogBudget(scheduler)
    return scheduler.node_local[BUDGET]
