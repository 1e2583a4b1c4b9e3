"""``Outbox``: the queue from the callers of a Bus to its node's loop. The core has its ring: see outbox.pxi."""

import logging
import time
from collections.abc import Callable, Sized
from concurrent.futures import Future
from weakref import WeakSet

from zmqcluster.bus.queue_groups import RememberedGroups
from zmqcluster.core import BaseOutbox, Scheduler
from zmqcluster.errors import NoConnectionError
from zmqcluster.network.discovery.meetings import MEETINGS, TICK_MS, is_meeting
from zmqcluster.program.host.futures import SharedFuture, settle
from zmqcluster.runtime.overload import report_overload
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.bus")

OUTBOX_MAX = 1024
OUTBOX_BYTES_MAX = 4 * 2**20
RESERVE_MAX = 65_536  # with those above, for callers who cannot wait
RESERVE_BYTES_MAX = 16 * 2**20
STALL_S = 10.0  # without progress, until the log and the tools say whom a publisher waits for
CLOSING_S = 5.0  # how long a Bus that is closing waits for a subscriber

Unsent = dict[str | None, int]  # numbers of messages, by topic. None stands for any


class Outbox(BaseOutbox):
    """Its attributes are what waiting_calls.py remembers of one Bus, on the node's loop.

    Attributes:
        required_queues: the queue groups that have had a message with ``wait=True``.
        unsubscribed_s: by topic, since when the closing Bus has waited for a subscriber.
        closing_errors: those with which such waits have ended.
        has_deadlocked: whether a call has raised for a deadlock. Its consumers may then never finish their messages.
    """

    def __init__(self) -> None:
        super().__init__(OUTBOX_MAX, OUTBOX_BYTES_MAX, RESERVE_MAX, RESERVE_BYTES_MAX)
        self.required_queues = RememberedGroups()
        self.unsubscribed_s: dict[str, float] = {}
        self.closing_errors: WeakSet[NoConnectionError] = WeakSet()
        self.has_deadlocked = False
        self._failures = RateLimit()
        self._is_held = False  # by a meeting

    def on_deadlock(self) -> None:
        self.has_deadlocked = True

    def call_before_flush(self, function: Callable[[], None] | None, unfinished: Sized = ()) -> None:
        """On the loop: let ``function`` finish what callers had done before they added their items. None ends that.

        No direct send passes the outbox while ``unfinished`` has items.
        """
        self.before_flush = function
        self.unfinished = unfinished

    # --- for the core

    def new_future(self) -> Future[None]:
        return SharedFuture()

    def settle(self, future: Future[None], error: Exception | None) -> None:
        settle(future, error=error)

    def on_link_busy(self, scheduler: Scheduler, node: str) -> None:
        meetings = scheduler.node_local.get(MEETINGS)
        if meetings is None or not meetings.is_awaited(node):
            report_overload(scheduler, "sender_paused", node)
        elif not self._is_held:
            self._hold_later_messages(scheduler)

    def _hold_later_messages(self, scheduler: Scheduler) -> None:
        """Repeat this during a meeting, because callers add messages without waking the loop."""
        self._is_held = not self.is_empty and is_meeting(scheduler)
        if self._is_held:
            scheduler.loop.call_later(TICK_MS / 1000, self._hold_later_messages, scheduler)
            scheduler.node_local[MEETINGS].hold(self.routes.scope, sorted(self.waiting_topics()))

    def on_failure(self, failure: Exception) -> None:
        """The rate is limited, because a handler of logging may publish this record, and fail in the same way."""
        if self._failures.allows(type(failure).__name__, int(time.monotonic() * 1000)):
            log.error("a message of a Bus was not published", exc_info=failure)
