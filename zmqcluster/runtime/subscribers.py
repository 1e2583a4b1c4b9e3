"""Delivery to subscribers: one that does not read loses messages, and never pauses a publisher.

    mailbox    m1 m2 m3 ... m900 │ Lagged(count=70) m971 m972
                                 └─ full: m901 to m970 are dropped and counted, until it has read half

A subscriber is full at ``SUBSCRIBER_PERCENT`` of the node's budget for mailboxes. When all mailboxes together have
``NODE_PERCENT`` of it, each with more than ``READING_BYTES_MAX`` is full, and from ``CROWD_PERCENT`` on each that has
any: many that do not read share one bound. Before a subscriber loses a message for that reason, those that are far
worse lose their newest broadcasts: see ``beyond_spared``. A subscriber is also full at its ``backlog_max`` or
``mailbox_bound``. With the policy ``drop_old`` the gap is at the front instead: see native/process/eviction.pxi.
Invariant: the messages of a subscription and the counts of its ``Lagged`` add up to what was published, in its order.
Rule: a process that is never paused, such as a replica, loses nothing. Source: the broadcast channel of Tokio.
"""

import math
from collections import Counter
from collections.abc import Hashable, Iterable
from dataclasses import field, fields
from typing import Any, Literal, Self, cast

from zmqcluster.core import (
    Gap,
    Receivers,
    Scheduler,
    UndroppableMessage,
    behind_for_s,
    current_scheduler,
    evict_broadcasts,
    evictable_backlogs,
    is_never_paused,
)
from zmqcluster.ids import Pid, Ref
from zmqcluster.runtime.overload import count_missed, report_overload
from zmqcluster.support.constants import SUBSCRIBER_PERCENT
from zmqcluster.support.frozen import frozen, mutable
from zmqcluster.support.node_local import NodeKey

NODE_PERCENT = 65  # the rest is reserved for messages that must not be lost
CROWD_PERCENT = 80  # thousands of stuck subscribers reach it with less than READING_BYTES_MAX each
READING_BYTES_MAX = 256 * 1024  # a subscriber that keeps up has less
LOOK_S = 0.05  # interval between checks of lagging subscribers, in case nothing more is published
GAPS: NodeKey[SubscriberGaps] = NodeKey("runtime.gaps")  # while a subscriber lags

SPARED_PERCENT = 20  # of the budget: the cheapest backlogs that fit into it are never evicted
COST_FACTOR = 4  # subscribers that are about equally far behind do not evict each other
BEHIND_S_MIN = 0.01  # below this wait, only the sizes are compared
STUCK_S = 1.0  # a single message is a backlog only after this long


Kind = Literal["pubsub", "groups", "group_monitor", "registry", "nodes", "gossip"]
Subscription = tuple[Kind, str, Hashable]  # the first three fields of Lagged


@frozen
class Pattern:
    """The topic of a Subscription to a pattern. It differs from a topic with the same text."""

    text: str


class ExplainedGap(UndroppableMessage):
    """The attributes of ``Lagged`` that are no fields, so that they change neither its equality nor its encoding."""

    __slots__ = ("cause", "publisher")

    cause: Literal["slow", "invalid", "lost", "unreachable", "crashed"] | None
    publisher: str | None

    def __new__(cls, *_: Any, **__: Any) -> Self:
        lagged = super().__new__(cls)
        _explain(lagged, None)
        return lagged


def _explain(lagged: ExplainedGap, gap: Gap | None) -> None:
    object.__setattr__(lagged, "cause", None if gap is None else gap.cause)
    object.__setattr__(lagged, "publisher", None if gap is None else gap.publisher)


@frozen
class Lagged(ExplainedGap):
    """Reports a gap: messages of one subscription were lost, because a buffer was full or a node was lost.

    A Bus passes it to ``on_lagged``. A process that subscribes through ``PubSub``, ``Groups`` or a registry receives it
    in its mailbox, in place of the lost messages.

    Attributes:
        kind: The feature that published the messages. The diffs of a ``Presence`` come from its ``PubSub``.
        scope: The scope of the Bus, ``PubSub``, ``Groups`` or registry. Empty for node events and gossip.
        topic: The topic or pattern, the group, or the ref of a group monitor. Otherwise None.
        count: The number of lost messages. If the publisher's node was disconnected, this is a lower bound, and may be
            0.
        cause: ``"slow"`` if the reader or its connection had no room, ``"invalid"`` if a value did not match the type,
            ``"lost"`` if the publisher could not send the messages again, ``"unreachable"`` if the publisher has not
            returned, or ``"crashed"`` if it was seen to die. Adjacent gaps are merged, and get the cause that is last
            in this list. None in a ``Lagged`` that your own code has created.
        publisher: The name of the publisher's node. None if it is unknown, or if there are several.
    """

    kind: Kind
    scope: str
    topic: Any
    count: int

    def __getstate__(self) -> list[Any]:
        return [getattr(self, name) for name in self._state_names()]

    def __setstate__(self, state: list[Any]) -> None:
        for name, value in zip(self._state_names(), state, strict=True):
            object.__setattr__(self, name, value)

    def _state_names(self) -> list[str]:
        return [*(each.name for each in fields(self)), *ExplainedGap.__slots__]


Notice = Lagged | tuple[str, Lagged]


class Subscribers(Receivers):
    """The processes of this node that have one subscription, such as to a topic, a pattern or a group."""

    __slots__ = ()

    def __init__(
        self, subscription: Subscription, pids: list[Pid], backlog_maxes: dict[Pid, int] | None = None
    ) -> None:
        _kind, _scope, topic = subscription
        super().__init__(subscription, pids, type(topic) is Pattern, backlog_maxes)

    def admit(self, scheduler: Scheduler, pid: Pid, reached_bound: int | None, count: int = 1) -> bool:
        """Return whether a process that may be behind gets the next message; otherwise count ``count`` as lost.

        Args:
            reached_bound: its ``mailbox_bound``, if it has no room within that.
        """
        gaps = gaps_of(scheduler)
        backlog_max = (self.backlog_maxes or {}).get(pid)
        if reached_bound is not None:
            gaps.open(pid, reached_bound).mailbox_bound = reached_bound
        elif backlog_max is not None and scheduler.mailbox_length(pid) >= backlog_max:
            gaps.open(pid, backlog_max)
        elif gaps.has_room(pid, self.subscription):
            return True
        gaps.add_lost(pid, self.subscription, count)
        return False

    def report_gap(self, gap: Gap) -> None:
        """Tell them of broadcasts that never reached this node. For one that lags, these add to its gap."""
        scheduler = current_scheduler()
        notice = gap_notice(self.subscription, gap)
        for pid in self.pids:
            if self.admit(scheduler, pid, None, gap.count):
                count_missed(scheduler, gap.count)
                scheduler.deliver_unpaused(pid, notice)

    @staticmethod
    def add_loss(subscription: Subscription, earlier: Notice | None) -> Notice:
        """Return the notice of one more lost message than ``earlier`` has, for the policy ``drop_old``."""
        if earlier is None:
            return gap_notice(subscription, Gap(1, "slow"))
        if isinstance(earlier, tuple):
            earlier = earlier[1]
        return gap_notice(subscription, Gap(earlier.count + 1, earlier.cause or "slow"))


def publish_locally(scheduler: Scheduler, pids: Iterable[Pid], message: Any, subscription: Subscription) -> None:
    """Send ``message`` to processes of this node, once per occurrence in ``pids``. A full one affects no other.

    The topic of a monitor of groups is its ref: the alias through which its process gets the message.
    """
    Subscribers(subscription, list(pids)).deliver(scheduler, message, _alias_of(subscription))


def gaps_of(scheduler: Scheduler) -> SubscriberGaps:
    return scheduler.node_local.get(GAPS) or SubscriberGaps(scheduler)


def gap_notice(subscription: Subscription, gap: Gap) -> Notice:
    """Return the message for a gap. The subscriber of a pattern gets only pairs, so this is one too."""
    kind, scope, topic = subscription
    if type(topic) is Pattern:
        return topic.text, lagged_of(kind, scope, topic.text, gap)
    return lagged_of(kind, scope, topic, gap)


def lagged_of(kind: Kind, scope: str, topic: Any, gap: Gap) -> Lagged:
    lagged = Lagged(kind, scope, topic, gap.count)
    _explain(lagged, gap)
    return lagged


def _alias_of(subscription: Subscription) -> Ref | None:
    kind, _, topic = subscription
    return cast(Ref, topic) if kind == "group_monitor" else None


@mutable
class Losses:
    """What one process has lost since it began to lag."""

    counts: Counter[Subscription] = field(default_factory=Counter)
    resume_length: float = math.inf  # it lags at least until its mailbox is this short
    mailbox_bound: int = 0  # the bound of its mailbox, if it has reached that bound


class SubscriberGaps:
    """The subscribers of one node that lag, and how many messages each has lost. In ``node_local`` while one does."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._gaps: dict[Pid, Losses] = scheduler.lagging
        self._highest_cost = math.inf  # the cost of the worst backlog, if a search since the last look evicted none

    def has_room(self, pid: Pid, subscription: Subscription) -> bool:
        """Return whether ``pid`` does not lag, or no longer, and the node's budget has room for its next message."""
        if pid in self._gaps:
            return self._close_gap(pid)
        if is_never_paused(self._scheduler, pid):
            return True
        if subscription[0] == "nodes":
            return not self._is_full(pid, counts_others=False)
        is_crowded = self._scheduler.mailboxes_bytes * 100 > self._scheduler.mailbox_bytes_max * CROWD_PERCENT
        if not is_crowded and not self._is_full(pid, counts_others=True):
            return True
        self._evict_for(pid)
        return not self._is_full(pid, counts_others=True)

    def open(self, pid: Pid, full_length: float = math.inf) -> Losses:
        """Make ``pid`` lag, at least until it has only half of ``full_length`` messages left."""
        self._keep_looking()
        if pid not in self._gaps:
            self._gaps[pid] = Losses()
        gap = self._gaps[pid]
        gap.resume_length = min(gap.resume_length, full_length / 2)
        return gap

    def add_lost(self, pid: Pid, subscription: Subscription, count: int) -> None:
        gap = self._gaps.get(pid) or self.open(pid)
        gap.counts[subscription] += count
        report_overload(self._scheduler, "subscriber_lagged", subscription[1] or subscription[0], count)

    def forget(self, pid: Pid) -> None:
        """Discard what ``pid`` has lost so far, without a ``Lagged``."""
        self._gaps.pop(pid, None)

    def _evict_for(self, pid: Pid) -> None:
        """Evict the backlogs that cost far more than that of ``pid``, until the node has room."""
        scheduler = self._scheduler
        if not is_far_costlier(self._highest_cost, self._backlog_of(pid).cost):
            return
        holders = evictable_backlogs(scheduler, have_shares_changed=False)
        while scheduler.mailboxes_bytes * 100 > scheduler.mailbox_bytes_max * SUBSCRIBER_PERCENT:
            backlogs = beyond_spared(map(self._backlog_of, holders), scheduler.mailbox_bytes_max)
            own_cost = self._backlog_of(pid).cost
            stuck = [each.pid for each in backlogs if is_far_costlier(each.cost, own_cost)]
            if not stuck:
                self._highest_cost = max((each.cost for each in backlogs), default=0)
                self._keep_looking()
                return
            for each in stuck:
                self._evict(each)
            # What they shared with others is not freed, and now counts for those.
            holders = evictable_backlogs(scheduler, have_shares_changed=True)
        self._highest_cost = math.inf

    def _evict(self, pid: Pid) -> None:
        for subscription, count in evict_broadcasts(self._scheduler, pid).items():
            self.open(pid, self._scheduler.mailbox_length(pid))
            self.add_lost(pid, subscription, count)

    def _backlog_of(self, pid: Pid) -> SubscriberBacklog:
        scheduler = self._scheduler
        return SubscriberBacklog(
            pid, scheduler.mailbox_length(pid), scheduler.mailbox_bytes(pid), behind_for_s(scheduler, pid)
        )

    def _is_full(self, pid: Pid, counts_others: bool, times: int = 1) -> bool:
        """Whether ``times`` as much as the mailbox holds is too much. Node events are too few to fill a node."""
        scheduler = self._scheduler
        size_bytes, percent_bytes = scheduler.mailbox_bytes(pid), scheduler.mailbox_bytes_max / 100
        if times * size_bytes > SUBSCRIBER_PERCENT * percent_bytes:
            return True
        all_bytes = scheduler.mailboxes_bytes + (times - 1) * size_bytes
        if not counts_others or all_bytes <= NODE_PERCENT * percent_bytes:
            return False
        return size_bytes > (READING_BYTES_MAX if all_bytes <= CROWD_PERCENT * percent_bytes else 0)

    def _close_gap(self, pid: Pid) -> bool:
        """Send ``pid`` its ``Lagged`` messages if its mailbox is at most half full; return whether they were sent."""
        if self._scheduler.mailbox_length(pid) > self._gaps[pid].resume_length or self._is_full(pid, True, times=2):
            return False
        for subscription, count in self._gaps.pop(pid).counts.items():
            notice = gap_notice(subscription, Gap(count, "slow"))
            self._scheduler.deliver_unpaused(_alias_of(subscription) or pid, notice)
        return True

    def _keep_looking(self) -> None:
        if GAPS not in self._scheduler.node_local:
            self._scheduler.node_local[GAPS] = self
            self._look_later()

    def _look_later(self) -> None:
        self._scheduler.loop.call_later(LOOK_S, self._look, context=self._scheduler.context.copy())

    def _look(self) -> None:
        self._highest_cost = math.inf
        for pid, gap in list(self._gaps.items()):
            # Direct messages may keep a bounded mailbox above half. Room for the Lagged and one message is enough now.
            gap.resume_length = max(gap.resume_length, gap.mailbox_bound - 2)
            self._close_gap(pid)
        if self._gaps:
            self._look_later()
        else:
            self._scheduler.node_local.pop(GAPS, None)


# --- which subscribers lose their backlog when the node has no room for a healthier one


@frozen
class SubscriberBacklog:
    """What waits for one subscriber.

    The *cost* of a backlog is its size, multiplied by the time for which its oldest message has waited. By size alone,
    a burst for one healthy subscriber would look worse than each of a thousand stuck ones that share their messages.
    """

    pid: Pid
    length: int
    size_bytes: int
    behind_for_s: float

    @property
    def cost(self) -> float:
        return self.size_bytes * max(self.behind_for_s, BEHIND_S_MIN)


def beyond_spared(backlogs: Iterable[SubscriberBacklog], budget_bytes: int) -> list[SubscriberBacklog]:
    """Return the backlogs that may be evicted, the costliest last."""
    room_bytes = budget_bytes * SPARED_PERCENT // 100
    evictable = []
    for backlog in sorted(backlogs, key=lambda each: each.cost):
        if backlog.length <= 1 and backlog.behind_for_s < STUCK_S:
            continue
        room_bytes -= backlog.size_bytes
        if room_bytes < 0:
            evictable.append(backlog)
    return evictable


def is_far_costlier(cost: float, other_cost: float) -> bool:
    return cost > COST_FACTOR * other_cost
