"""Reports of overload: the one way to report that something was refused, expired, dropped or paused.

    report_overload ──> a count by reason and subject ──> metrics, ``top``
                          ├─ at once, then every second ──> telemetry ──> the dashboard
                          └─ at once, then every 10 s ──> a line of the log

A report only adds to a count, so it may be made for each call of a flood, and no code of the program runs within it.
Invariant: the counts in the lines of a reason and subject add up to its total, at most 10 s after the last report.
Rule: a reason has at most ``SUBJECTS_MAX`` subjects; later ones are counted together as ``other``.
"""

import asyncio
import contextvars
import logging
from typing import Any, NamedTuple

from zmqcluster import telemetry
from zmqcluster.core import Scheduler
from zmqcluster.support.frozen import mutable
from zmqcluster.support.node_log import log_fields
from zmqcluster.support.shown_text import printable

log = logging.getLogger("zmqcluster.overload")

EVENT = "zmqcluster.overload"
TICK_S = 1.0  # interval between telemetry events for one reason and subject
LINE_TICKS = 10  # ticks between two log lines
LASTING_TICKS = 2 * LINE_TICKS  # a short burst is over by then, with two lines: its first report, and the rest
SUBJECTS_MAX = 20
SUBJECT_CHARS_MAX = 100
OTHER = "other"


class Wording(NamedTuple):
    """The wording of a reason: ``what`` happened to a number of ``noun``, and what the operator can do."""

    noun: str
    what: str
    advice: str


REASONS = {
    "call_refused": Wording(
        "call",
        "refused, too many were waiting",
        "Call less often, make the handler faster, or spread the load over more workers or nodes",
    ),
    "call_expired": Wording(
        "call",
        "not run, the deadline had passed in the queue",
        "Look for a slow handler or a blocked event loop, or call with a longer timeout",
    ),
    "sender_paused": Wording(
        "send",
        "paused, the receiver is behind",
        "Nothing is lost. If it persists, make the receiver faster or send less",
    ),
    "send_refused": Wording(
        "send",
        "refused, too many bytes were waiting",
        "Send less, or use calls, which wait for the receiver",
    ),
    "subscriber_lagged": Wording(
        "message",
        "dropped for a subscriber that is behind",
        "Make the subscriber read faster, or publish less",
    ),
    "broadcast_dropped": Wording(
        "broadcast",
        "dropped for a node that is behind",
        "Look for a blocked event loop on that node or a slow network, or publish less",
    ),
    "store_backlog": Wording(
        "call",
        "refused, too much waits for the store",
        "Check that the store is reachable and fast enough",
    ),
    "inbox_full": Wording(
        "send",
        "refused, the inbox of a worker is full",
        "Make the worker faster, or look in the log for a message that it cannot handle",
    ),
    "callback_refused": Wording(
        "callback",
        "of after_commit refused, too many are running",
        "Give the function a timeout, or use a job",
    ),
    "job_refused": Wording(
        "job",
        "refused, too many are unfinished",
        "Start fewer jobs, spread them over more workers or nodes, or look in the log for jobs that wait",
    ),
    "alarm_lost": Wording(
        "alarm",
        "delayed, lost with the worker or node again and again",
        "Its handler may be the cause. The log names the worker and the alarm",
    ),
    "mailbox_full": Wording(
        "message",
        "dropped or refused by a full mailbox",
        "Make the receiver faster, send less, or raise its mailbox_bound",
    ),
    "node_unreachable": Wording(
        "message",
        "dropped, the node cannot be reached",
        "If that node should run, check it with python -m zmqcluster doctor",
    ),
    "no_receiver": Wording(
        "message",
        "dropped, no process has the name",
        "Check the name, and that its process runs",
    ),
    "cast_lost": Wording(
        "cast",
        "lost or not confirmed",
        "Look for a crash or a lost node in the log. Use a call where the sender must know the outcome",
    ),
    "message_invalid": Wording(
        "message",
        "dropped as invalid",
        "Check that sender and receiver have the same methods and message classes",
    ),
}


def report_overload(
    scheduler: Scheduler, reason: str, subject: str, count: int = 1, *, is_logged: bool = False
) -> None:
    """Report that ``count`` calls or messages were refused, expired, dropped or paused.

    Args:
        reason: a key of ``REASONS``.
        subject: a short, low-cardinality label: the class of a server, a kind of worker, a scope or a node.
        is_logged: the caller has logged these with their details, so the next line leaves them out.
    """
    scheduler.hooks.on_overload(reason, subject, count, is_logged)


def overload_counts(scheduler: Scheduler) -> list[tuple[str, str, int]]:
    """Return reason, subject and total of all that the node has reported. Any thread may call this."""
    reports: OverloadReports = scheduler.hooks.overload
    return reports.counts()


def count_missed(scheduler: Scheduler, count: int) -> None:
    """Count broadcasts that never reached a subscriber of this node. Their cause is reported where it has occurred."""
    scheduler.hooks.overload.missed_count += count


def lost_broadcasts(scheduler: Scheduler) -> int:
    """Return how many broadcasts the node has dropped for a subscriber or a peer, or its subscribers have missed."""
    reports: OverloadReports = scheduler.hooks.overload
    dropped = [count for reason, _, count in reports.counts() if reason in ("subscriber_lagged", "broadcast_dropped")]
    return reports.missed_count + sum(dropped)


def describe_overload(reason: str, count: int) -> str:
    """Return what has happened, such as "3 calls refused, too many were waiting"."""
    noun, what, _ = REASONS[reason]
    return f"{count:,} {noun}{'' if count == 1 else 's'} {what}"


@mutable
class OverloadTally:
    """The reports of one reason and subject. ``timer`` is set until a line is due and there is nothing to log."""

    reason: str
    subject: str
    total: int = 0
    emitted: int = 0
    logged: int = 0
    ticks: int = 0  # since the overload began
    timer: asyncio.Handle | None = None

    @property
    def level(self) -> int:
        """The log level. Any bulk transfer pauses its sender, so a pause is a warning only if it persists."""
        return logging.INFO if self.reason == "sender_paused" and self.ticks < LASTING_TICKS else logging.WARNING


class OverloadReports:
    """The reports of one node. They are only counted until ``open``."""

    def __init__(self) -> None:
        self.missed_count = 0
        self._tallies: dict[str, dict[str, OverloadTally]] = {reason: {} for reason in REASONS}
        self._node = ""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._context: contextvars.Context | None = None

    def open(self, scheduler: Scheduler) -> None:
        """Log and emit the reports from now on, as those of this node."""
        self._node, self._loop, self._context = scheduler.node, scheduler.loop, scheduler.context.copy()

    def add(self, reason: str, subject: str, count: int, is_logged: bool = False) -> None:
        """Count a report. Raises KeyError for an unknown reason."""
        if count <= 0:
            return
        tally = self._tallies[reason].get(subject) or self._tally_of_new(reason, subject)
        tally.total += count
        if is_logged:
            tally.logged += count
        if tally.timer is None and self._loop is not None and not self._loop.is_closed():
            tally.timer = self._loop.call_soon(self._on_due, tally, context=self._context)

    def now_ms(self) -> int:
        """Return the time of the node's event loop."""
        return 0 if self._loop is None else int(self._loop.time() * 1000)

    def counts(self) -> list[tuple[str, str, int]]:
        """See ``overload_counts``."""
        return [(tally.reason, tally.subject, tally.total) for tally in self._all()]

    def flush(self) -> None:
        """Log the pending reports when the node stops."""
        for tally in self._all():
            if tally.timer is not None:
                tally.timer.cancel()
                tally.timer = None
                self._log(tally)
                self._emit(tally)

    def _all(self) -> list[OverloadTally]:
        return [tally for tallies in self._tallies.values() for tally in list(tallies.values())]

    def _tally_of_new(self, reason: str, subject: str) -> OverloadTally:
        tallies = self._tallies[reason]
        subject = printable(subject[:SUBJECT_CHARS_MAX])  # it becomes a label in UTF-8
        if subject not in tallies and len(tallies) >= SUBJECTS_MAX:
            subject = OTHER
        return tallies.get(subject) or tallies.setdefault(subject, OverloadTally(reason, subject))

    def _on_due(self, tally: OverloadTally) -> None:
        assert self._loop is not None
        has_ended = tally.ticks % LINE_TICKS == 0 and not self._log(tally) and tally.ticks > 0
        tally.timer = None if has_ended else self._loop.call_later(TICK_S, self._on_due, tally, context=self._context)
        self._emit(tally)
        tally.ticks = 0 if has_ended else tally.ticks + 1

    def _log(self, tally: OverloadTally) -> bool:
        """Log the reports that have no line yet; return whether there were any."""
        count, tally.logged = tally.total - tally.logged, tally.total
        if count:
            what, advice = describe_overload(tally.reason, count), REASONS[tally.reason].advice
            extra = log_fields("overload", **self._fields(tally, count))
            log.log(tally.level, "%s: %s. %s.", tally.subject, what, advice, extra=extra)
        return count > 0

    def _emit(self, tally: OverloadTally) -> None:
        count, tally.emitted = tally.total - tally.emitted, tally.total
        if count:
            telemetry.emit(EVENT, level=tally.level, **self._fields(tally, count))

    def _fields(self, tally: OverloadTally, count: int) -> dict[str, Any]:
        return {"node": self._node, "reason": tally.reason, "subject": tally.subject, "count": count}
