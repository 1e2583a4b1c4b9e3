"""``SubscriptionBlock``: one ``with`` block of a subscription, and what its reader does at a gap, an error or the end.

The reader itself is in the core: see native/bus/reader.pxi.
"""

from collections.abc import Callable
from copy import copy

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.core import Delivery, Gap
from zmqcluster.errors import DecodeError
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.subscribers import Lagged, lagged_of

OnLagged = Callable[[Lagged], object]

WITHOUT_BOUND = ". To slow the publisher down instead, subscribe without backlog_max"
NOT_AWAITED = ". No handler or loop was reading it, or the publisher does not wait: see docs/bus/delivery.md"


class SubscriptionBlock:
    """The core calls these methods, in the reader's thread."""

    def __init__(self, attachment: BusAttachment, backlog: Backlog, on_lagged: OnLagged | None) -> None:
        self.attachment = attachment
        self.portal = attachment.portal
        self.backlog = backlog
        self._on_lagged = on_lagged
        self._log = attachment.endpoint.loss_log

    def check_of_thread(self) -> Callable[[], bool] | None:
        """``Portal.check_of_wait`` for a thread. Raises UsageError if it must not wait."""
        self.portal.check_may_block()
        return self.portal.check_of_wait()

    def on_gap(self, gap: Gap) -> Lagged:
        if self._on_lagged is None:  # which learns all that is known about it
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
        """The backlog is closed and empty. Raise its error, unless that was the end of the subscription."""
        if self.backlog.error is not None:
            HOST.end_daemon_thread()
            raise copy(self.backlog.error)

    def timeout(self, timeout_s: float) -> TimeoutError:
        return TimeoutError(f"no message to {self.backlog.topic!r} has arrived within {timeout_s} s")
