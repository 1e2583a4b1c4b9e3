"""The log of failed requests and callbacks, and of lost messages. Its rate is bounded: any peer can cause them.
"""

import asyncio
import logging
import threading
import time

from zmqcluster.core import Delivery, Gap
from zmqcluster.errors import DecodeError, RemoteError
from zmqcluster.support.node_log import FailureLimit, RateLimit
lazy from zmqcluster.support.secret_text import masked_text

log = logging.getLogger("zmqcluster.bus")

FRAME_START = '  File "'
FAILED = "service %r: a request failed with %s: %.200r"
FAILED_WITH_TRACE = f"{FAILED}\n%s"

SAME_GAPS_LOGGED_MAX = 3  # of one cause and publisher, in a minute
REJECTIONS_LOGGED_MAX = 20  # in a second
EXPLANATIONS = {
    "slow": "the reader or its connection is too slow for {}",
    "invalid": "a value of {} could not be read",
    "lost": "{} could not send them again",
    "unreachable": "{} is unreachable",
    "crashed": "{} has crashed",
}
MEMBER_CAUSES = ("lost", "unreachable")  # the loss of a queue group's consumer has these too, and names no publisher


class FailureLog(FailureLimit):
    """That of one instance of the service ``name``. One traceback of a kind is enough: the callers get theirs."""

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(f"service {name!r}", 1, loop)
        self._name = name

    def add(self, failure: RemoteError) -> None:
        _, has_frames, last_frame = failure.trace.rpartition(FRAME_START)
        line = last_frame.partition("\n")[0] if has_frames else ""
        if not self.allows((failure.kind, line)):
            return
        summary = (self._name, failure.kind, masked_text(failure.text))
        if has_frames:
            log.warning(FAILED_WITH_TRACE, *summary, masked_text(failure.trace.rstrip()))
        else:
            log.warning(FAILED, *summary)


class LossLog:
    """The gaps and invalid messages that the readers of one scope meet, in any thread. ``loop`` is that of the node.

    They share its limits, because one crash or one message may concern thousands of subscriptions.
    """

    def __init__(self, scope: str, loop: asyncio.AbstractEventLoop) -> None:
        self._scope = scope
        self._gaps = FailureLimit(f"Bus({scope!r})", SAME_GAPS_LOGGED_MAX, loop, noun="gaps of subscriptions")
        self._rejections = RateLimit(1000, REJECTIONS_LOGGED_MAX)
        self._rejections_lock = threading.RLock()

    def add_gap(self, topic: str, gap: Gap, *, queue: str | None, advice: str) -> None:
        if self._gaps.allows((gap.cause, gap.publisher)):
            loss = f"lost {gap.count} or more messages" if gap.count > 0 else "may have lost messages"
            why = EXPLANATIONS[gap.cause].format(gap.publisher or "a publisher")
            if queue is not None and gap.publisher is None and gap.cause in MEMBER_CAUSES:
                why = f"another consumer of the queue group {queue!r}, or a publisher, was lost and may have held some"
            elif queue is not None and gap.cause == "lost":  # messages for a queue group are never sent again
                why = f"a consumer of {queue!r} was lost with messages from {gap.publisher}, or none could take them"
            elif gap.cause == "slow":
                why += advice
            log.warning("Bus(%r): the subscription to %r has lagged, and %s: %s", self._scope, topic, loss, why)

    def add_rejection(self, delivery: Delivery, error: DecodeError) -> None:
        """The limit also ends a cycle in which a handler of logging publishes to the same subscription."""
        with self._rejections_lock:
            is_allowed = self._rejections.allows(object(), int(time.monotonic() * 1000))
        if is_allowed:
            text = "Bus(%r): a message to %r from %s is skipped: %s"
            log.warning(text, self._scope, delivery.topic, delivery.publisher, error)

    def close(self) -> None:
        """On the loop: log now how many gaps were left out."""
        self._gaps.report_left_out()
