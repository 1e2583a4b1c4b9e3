"""The plan of a subscription, and what its reader does in the cases that the core leaves to Python.

A ``SubscriptionPlan`` has the checked arguments of ``subscribe`` or ``on``. Each ``with`` block of the subscription
gets a new *backlog* from the plan: the buffer in which messages wait for their reader. The reader is in the core, see
native/bus/reader.pxi. It calls a ``SubscriptionBlock`` at a *gap*, which stands for missed messages, at a message that
cannot be decoded, at a timeout and at the end of the subscription.
"""

import inspect
from collections.abc import Callable
from copy import copy
from typing import Any, TypedDict

from zmqcluster.bus.checks import check_flag, check_on_lagged, checked_filters, checked_name, checked_seconds
from zmqcluster.bus.handlers.callbacks import BusCallback
from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.bus.values import Decoder
from zmqcluster.core import Delivery, Gap
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.subscribers import Lagged, lagged_of
from zmqcluster.support.constants import REPLAY_S

OnLagged = Callable[[Lagged], object]


class SubscriptionOptions(TypedDict, total=False):
    """The keyword arguments of ``Bus.subscribe``, which ``on`` has too."""

    latest: bool
    queue: str | None
    on_lagged: OnLagged | None
    backlog_max: int | None
    replay_s: float
    past_s: float
    copy: bool


class SubscriptionPlan:
    """The checked arguments of ``Bus.subscribe``. The constructor raises ConfigError for a bad one.

    Attributes:
        filters: the topics and patterns of the subscription.
        topic: the first of the filters, which stands for all of them in gaps, errors and logs.
        backlog_options: compared to decide whether a restarted server's handler can continue an earlier subscription.
    """

    def __init__(
        self,
        scope: str,
        topic: object,
        kind: Any = None,
        *,
        latest: bool = False,
        queue: str | None = None,
        on_lagged: OnLagged | None = None,
        backlog_max: int | None = None,
        replay_s: float = REPLAY_S,
        past_s: float = 0.0,
        copy: bool = True,
    ) -> None:
        self.filters = checked_filters(topic)
        self.topic = self.filters[0].text
        check_flag(latest, "latest")
        check_flag(copy, "copy")
        if queue is not None:
            queue = checked_name(queue, "the name of a queue")
            self._check_queue(queue, latest=latest, wants_replay=replay_s is not REPLAY_S or past_s != 0)
        self._replay_s = checked_seconds(replay_s, "replay_s")
        self.past_s = checked_seconds(past_s, "past_s")
        if backlog_max is not None and (type(backlog_max) is not int or not 1 <= backlog_max < 2**32):
            raise ConfigError(f"backlog_max is a number of messages, at least 1, not {backlog_max!r:.100}")
        check_on_lagged(on_lagged)
        self.decoder = self._decoder_of(kind, copy=copy)
        self.on_lagged = on_lagged
        self._scope = scope
        self._latest = latest
        self.queue = queue
        self._backlog_max = backlog_max
        self.backlog_options = (latest, backlog_max, self._replay_s)

    def new_backlog(self, callback: BusCallback | None = None) -> Backlog:
        return Backlog(
            self._scope,
            self.topic,
            is_pattern=self.filters[0].is_pattern,
            further_filters=self.filters[1:],
            latest=self._latest,
            queue=self.queue,
            backlog_max=self._backlog_max,
            replay_s=self._replay_s,
            past_s=self.past_s,
            callback=callback,
        )

    def _check_queue(self, queue: str, *, latest: bool, wants_replay: bool) -> None:
        if len(self.filters) > 1:
            raise ConfigError(
                f"a member of the queue {queue!r} has one topic or pattern, not {len(self.filters)}: "
                "use a pattern that matches all of them, or subscribe once for each"
            )
        if latest:
            raise ConfigError(
                "latest=True skips messages, and a queue gives each one to a member: write either "
                f"bus.subscribe({self.topic!r}, latest=True) or bus.subscribe({self.topic!r}, queue={queue!r})"
            )
        if wants_replay:
            raise ConfigError(
                "a queue gets no replay, so it takes neither replay_s nor past_s: another member may have handled the "
                "message. For work that must not be lost, use enqueue and consume"
            )

    def _decoder_of(self, kind: Any, *, copy: bool) -> Decoder:
        if inspect.isroutine(kind):
            raise ConfigError(
                f"a subscription takes a type, not a callback: write bus.on({self.topic!r}, function, kind) for that"
            )
        try:
            return Decoder(kind, copy=copy)
        except ConfigError as error:
            if isinstance(kind, str):
                raise ConfigError(f"{error}. For several topics, pass a list: {[self.topic, kind]!r:.200}") from None
            raise


# --- what a reader does at a gap, an error or the end of its subscription

WITHOUT_BOUND = ". To slow the publisher down instead, subscribe without backlog_max"
NOT_AWAITED = ". No handler or loop was reading it, or the publisher does not wait: see docs/bus/delivery.md"


class SubscriptionBlock:
    """One ``with`` block of a subscription, or one handler of ``on``. The core calls it in the reader's thread."""

    def __init__(self, attachment: BusAttachment, backlog: Backlog, on_lagged: OnLagged | None) -> None:
        self.attachment = attachment
        self.portal = attachment.portal
        self.backlog = backlog
        self._on_lagged = on_lagged
        self._log = attachment.endpoint.loss_log

    def check_of_thread(self) -> Callable[[], bool] | None:
        """``Portal.check_of_wait`` for a reader that blocks. Raises UsageError if the calling thread must not block."""
        self.portal.check_may_block()
        return self.portal.check_of_wait()

    def on_gap(self, gap: Gap) -> Lagged:
        if self._on_lagged is None:  # a callback learns all that the log would say about the gap
            self._log.add_gap(self.backlog.topic, gap, queue=self.backlog.queue, advice=self._advice())
        return self._lagged(gap)

    def _advice(self) -> str:
        """Return what the log adds for a gap of a slow reader."""
        if not self.backlog.protects:
            return ""
        return WITHOUT_BOUND if self.backlog.has_own_bound else NOT_AWAITED

    def on_rejected(self, delivery: Delivery, error: DecodeError) -> Lagged:
        self.backlog.on_rejected(delivery, error.problem)
        self._log.add_rejection(delivery, error)
        return self._lagged(Gap(1, "invalid", delivery.publisher))

    def _lagged(self, gap: Gap) -> Lagged:
        return lagged_of("pubsub", self.backlog.scope, self.backlog.topic, gap)

    def report(self, gap: Lagged) -> object:
        """Return the result of ``on_lagged``, which a task may have to await."""
        return None if self._on_lagged is None else self._on_lagged(gap)

    def on_closed(self) -> None:
        """Called when the backlog is closed and empty. Raise the error that has closed it, if there is one."""
        if self.backlog.error is not None:
            HOST.end_daemon_thread()
            raise copy(self.backlog.error)

    def timeout(self, timeout_s: float) -> TimeoutError:
        return TimeoutError(f"no message to {self.backlog.topic!r} has arrived within {timeout_s} s")
