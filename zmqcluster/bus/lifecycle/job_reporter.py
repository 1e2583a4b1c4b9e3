"""``JobReporter``: the part of one Bus in a job of ``up --until``. support/up_channel.py has the events.

A timer on the node's loop watches the Bus and the channel, so a message costs nothing more.

A *drain* waits until the readers have finished the messages that had arrived when the launcher asked. None is still on
its way then, because a publisher's close waits for the acknowledgements. Later messages do not count, so that an
endless stream or a cycle holds no job. A reader may publish to another subscription of its program, so a drain
covers all Buses of the node, and the wait is repeated once for each subscription. The drain goes on while a thread or
task that has ended its subscription is still at work, unless the node has something else that waits for messages.
"""

import logging
import os
from collections import deque
from collections.abc import Callable
from math import inf
from urllib.parse import quote
from weakref import WeakSet

from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.lifecycle.signals import is_waiting_for_signal
from zmqcluster.bus.subscriptions.backlog import Backlog, Readers
from zmqcluster.core import current_scheduler
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.back_pressure.subscriber import GROUP_UNREAD_S, IdleTime, WaitTime
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.up_channel import ChannelEvent, UpChannel, name_under_up, report_to_job

log = logging.getLogger("zmqcluster.bus")

ENDPOINTS: NodeKey[WeakSet[Endpoint]] = NodeKey("bus.job_endpoints")  # of each Bus

UNREAD = "the job no longer waits for the subscription to %r, which has not been read for %.0f s"

REVIEW_S = 0.05
DRAINING_S = 1.0  # between two reports that tell the launcher that this node is not frozen
ROUNDS_MAX = 10  # a longer chain of readers is taken for a cycle
TOPICS_MAX = 1000  # a Bus reports no further topics and subscriptions


class JobReporter:
    """Create it on the node's loop. ``is_active`` returns whether the Bus has sent or served anything."""

    def __init__(self, channel: UpChannel, endpoint: Endpoint, is_active: Callable[[], bool]) -> None:
        self._channel = channel
        self._is_active = is_active
        self._scheduler = current_scheduler()
        self._endpoint = endpoint
        self._endpoints = self._scheduler.node_local.setdefault(ENDPOINTS, WeakSet())
        self._endpoints.add(endpoint)
        self._blocks: deque[Readers] = deque(maxlen=TOPICS_MAX)  # of its latest subscriptions
        self._unfed: list[Backlog] = []  # the open subscriptions that have had no message yet
        self._scope = endpoint.topics.scope.encode(errors="replace").hex()  # as one token of a topic
        self._topics_count = 0
        self._name = name_under_up() or ""
        self._key = f"{os.getpid()}.{id(self)}"
        self._is_reading = False
        self._read_until_s: float | None = None  # when its last subscription was found to have ended
        self._has_ended = False
        self._drain: BacklogDrain | None = None
        self._reported_s = 0.0
        endpoint.subscriptions.call_at_subscription(self._on_subscribing, self._on_subscribed)
        self._review()

    def on_closing(self) -> None:
        """The Bus begins to close. Its handlers still finish their messages, but it takes no further ones."""
        if self._is_reading and not self._has_ended:
            left_s = self._read_until_s or self._endpoint.topics.published.now_s()
            self._channel.write(self._name, ChannelEvent.LEFT, f"{self._key},{left_s}")

    def end(self, event: ChannelEvent = ChannelEvent.CLOSED) -> None:
        """In any thread: the launcher need not wait for this Bus any longer."""
        self._report_topics(is_last=True)
        self._report_first_messages()
        for backlog in self._unfed if event is ChannelEvent.DRAINED else ():
            self._report_subscription(ChannelEvent.STARVED, backlog)
        self._unfed = []
        if self._is_reading and not self._has_ended:
            self._channel.write(self._name, event, self._key)
        self._has_ended = True

    def _report_topics(self, *, is_last: bool = False) -> None:
        """A retained value can be missed only after the end of its Bus."""
        published = self._endpoint.topics.published
        if is_last or self._topics_count < min(len(published), TOPICS_MAX):
            self._topics_count = len(published)
            for tally in published.busiest(TOPICS_MAX):
                key = f"{self._scope}.{quote(tally.name)}"
                if is_last or not self._endpoint.retains(tally.name):
                    report_to_job(ChannelEvent.PUBLISHED, key)
                if is_last:
                    self._channel.write(self._name, ChannelEvent.LAST_PUBLISHED, f"{key},{tally.last_s}")

    def _on_subscribing(self, backlog: Backlog) -> None:
        """Report it before a publisher can learn of it, so that a publisher that has waited does not seem early."""
        backlog.gaps.fail_job_at_loss()
        self._read_until_s = None
        if len(self._blocks) < TOPICS_MAX and not backlog.past_s:
            self._report_subscription(ChannelEvent.SUBSCRIBING, backlog)
        if len(self._blocks) < TOPICS_MAX and not self._has_ended:
            self._unfed.append(backlog)
        if backlog.readers is not None:
            self._blocks.append(backlog.readers)

    def _report_subscription(self, event: ChannelEvent, backlog: Backlog) -> None:
        for each in backlog.filters:
            report_to_job(event, f"{self._scope}.{quote(each.text)},{quote(backlog.queue or '')}")

    def _report_first_messages(self) -> None:
        unfed = []
        for backlog in self._unfed:
            if backlog.put_count:
                self._report_subscription(ChannelEvent.RECEIVED, backlog)
            elif not backlog.is_closed:
                unfed.append(backlog)
        self._unfed = unfed

    def _is_at_work(self) -> bool:
        """Return whether the program continues after its subscriptions."""
        if any(map(_waits_for_messages, self._endpoints)):
            return False
        return any((owner := each.running_owner()) and not is_waiting_for_signal(owner) for each in self._blocks)

    def _is_only_input(self, backlog: Backlog) -> bool:
        """Return whether the program can be busy with nothing but the messages of this subscription."""
        if any(map(_has_callbacks, self._endpoints)) or sum(each.subscriptions.count() for each in self._endpoints) > 1:
            return False
        owner = None if backlog.readers is None else backlog.readers.running_owner()
        return owner is not None and not is_waiting_for_signal(owner)

    def _on_subscribed(self) -> None:
        if not (self._is_reading or self._has_ended):
            self._is_reading = True
            self._channel.write(self._name, ChannelEvent.READING, self._key)
        report_to_job(ChannelEvent.READY)

    def _review(self) -> None:
        if self._has_ended:
            return
        now_s = self._scheduler.loop.time()
        if self._is_active():
            report_to_job(ChannelEvent.ACTIVE)
        if not self._is_reading and self._endpoint.has_state and _has_callbacks(self._endpoint):
            self._on_subscribed()
        self._report_topics()
        self._report_first_messages()
        if self._read_until_s is None and not self._endpoint.subscriptions.has_any():
            self._read_until_s = self._endpoint.topics.published.now_s()
        if self._drain is None and (self._name, ChannelEvent.DRAIN, "") in self._channel.read():
            backlogs = [backlog for each in self._endpoints for backlog in each.subscriptions.protecting_backlogs()]
            self._drain = BacklogDrain(backlogs, addressing_of(self._scheduler).holders.waits, now_s)
            self._reported_s = now_s
        if self._drain is not None and self._drain.is_over(now_s, self._is_only_input) and not self._is_at_work():
            self.end(ChannelEvent.DRAINED)
            return
        if self._drain is not None and now_s >= self._reported_s + DRAINING_S:
            self._reported_s = now_s
            self._channel.write(self._name, ChannelEvent.DRAINING)
        self._scheduler.loop.call_later(REVIEW_S, self._review, context=self._scheduler.context.copy())


def _has_callbacks(endpoint: Endpoint) -> bool:
    """Return whether it has a service, a handler or a consumer."""
    has_services = endpoint.services is not None and bool(endpoint.services.servers())
    return has_services or (endpoint.handlers is not None and bool(endpoint.handlers.running()))


def _waits_for_messages(endpoint: Endpoint) -> bool:
    return endpoint.subscriptions.has_any() or _has_callbacks(endpoint)


class BacklogDrain:
    """One drain of these backlogs. As back-pressure does, it gives up on a backlog that is forgotten."""

    def __init__(self, backlogs: list[Backlog], waits: WaitTime, now_s: float) -> None:
        self._waits = waits
        self._idle = {each: IdleTime(each, waits, now_s, now_s) for each in backlogs}
        self._targets = {each: each.put_count for each in backlogs}
        self._rounds_left = min(len(backlogs), ROUNDS_MAX)

    def is_over(self, now_s: float, is_in_use: Callable[[Backlog], bool]) -> bool:
        """An empty backlog is not forgotten if it ``is_in_use``: its reader still works on the last message."""
        for backlog, arrived_count in list(self._targets.items()):
            if _has_finished(backlog, arrived_count):
                del self._targets[backlog]
            elif self._idle[backlog].review(now_s) >= GROUP_UNREAD_S:
                if len(backlog) == 0 and (_is_past_its_loop(backlog) or is_in_use(backlog)):
                    continue
                del self._targets[backlog], self._idle[backlog]
                log.warning(UNREAD, backlog.topic, GROUP_UNREAD_S)
        if not self._targets and self._rounds_left > 0:  # the next review sees what the readers have just published
            self._rounds_left -= 1
            self._idle = {each: IdleTime(each, self._waits, now_s, now_s) for each in self._idle}
            self._targets = {each: each.put_count for each in self._idle}
            return False
        return not self._targets


def _is_past_its_loop(backlog: Backlog) -> bool:
    """Its reader has left the loop at the last message, and works on inside the block."""
    return backlog.readers is not None and backlog.readers.has_had_loop


def _has_finished(backlog: Backlog, arrived_count: int) -> bool:
    """A reader has finished a message when it asks for the next one."""
    with backlog.lock:
        if backlog.is_closed or backlog.put_count - len(backlog) > arrived_count:
            return True
        if len(backlog) > 0 or backlog.queue is not None:
            return len(backlog) == 0 and not backlog.has_unacked
        has_found_nothing = backlog.has_waiting_reader or (backlog.holds and backlog.last_read_s == inf)
        return has_found_nothing or backlog.read_count == 0
