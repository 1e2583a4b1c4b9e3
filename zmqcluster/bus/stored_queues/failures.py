"""``TryFailures``: decides whether a message is retried after a failed try, and logs that at a bounded rate."""

from __future__ import annotations

import asyncio
import logging
import traceback

from zmqcluster.bus.failure_log import FailureLimit
from zmqcluster.runtime.backoff import backoff_ms, retry_after_ms
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.queues.records import FAILED, PAUSED, TaskLease, TaskOutcome
from zmqcluster.support.secret_text import masked_text

__all__ = ["TryFailures"]

log = logging.getLogger("zmqcluster.bus")

REPEATS_MAX = 3  # the failures of one kind that are logged in a minute
ERROR_LENGTH_MAX = 8_000
RETRIED = "%s: try %d of the message %r has failed, and the next begins in %g s"
GIVEN_UP = "%s: try %d of the message %r has failed, and was its last. `%s` shows it, and can retry it"


class TryFailures:
    """Those of one member, which the log calls ``subject``. It runs on the node's loop."""

    def __init__(self, subject: str, retries: int, command: str) -> None:
        self._command = command  # that lists the errors of its queue
        self._subject = subject
        self._retries = retries
        self._clock = wall_clock()
        self._limit = FailureLimit(subject, REPEATS_MAX, asyncio.get_running_loop())

    def close(self) -> None:
        self._limit.report_left_out()

    def of_error(self, lease: TaskLease, error: BaseException, *, is_final: bool = False) -> TaskOutcome:
        try:
            trace = "".join(traceback.format_exception(error)).rstrip()
        except Exception:  # its ``__getattr__`` raises something other than AttributeError
            plain = RuntimeError(f"the function has raised {type(error).__qualname__}, which cannot be shown")
            return self.of_error(lease, plain.with_traceback(error.__traceback__), is_final=is_final)
        masked = masked_text(trace)
        outcome = TaskOutcome(lease, FAILED, 0, _storable(masked))
        if lease.failed_count < self._retries and not is_final:
            asked_ms = retry_after_ms(error, self._clock.unix_ms(), is_unrelated=lambda _: False)
            outcome = outcome._replace(state=PAUSED, pause_ms=max(backoff_ms(lease.failed_count + 1), asked_ms))
        self._log(outcome, type(error).__qualname__, error if masked == trace else None)
        return outcome

    def of_ended_leases(self, leases: list[TaskLease], last_beat: int, cause: str) -> list[TaskOutcome]:
        """These are all that one holder had. Only a suspect that ran alone can fail here.

        Any other may be innocent, and may not even have begun, if the store's answer to its holder was lost.
        """
        outcomes = []
        for lease in leases:
            outcome = TaskOutcome(lease, FAILED, 0, cause, last_beat)
            if lease.failed_count < self._retries or not lease.is_suspect or len(leases) > 1:
                pause_ms = backoff_ms(lease.failed_count + 1) if lease.is_suspect else 0
                outcome = outcome._replace(state=PAUSED, pause_ms=pause_ms)
            self._log(outcome, "lease", None)
            outcomes.append(outcome)
        return outcomes

    def _log(self, outcome: TaskOutcome, kind: str, error: BaseException | None) -> None:
        """``error`` has no secret, so tools such as Sentry may have it."""
        if not self._limit.allows((kind, outcome.state)):
            return
        arguments: list[object] = [self._subject, outcome.lease.failed_count + 1, outcome.lease.id]
        if outcome.state == FAILED:
            level, text = logging.ERROR, GIVEN_UP
            arguments.append(self._command)
        else:
            level, text = logging.WARNING, RETRIED
            arguments.append(outcome.pause_ms / 1000)
        if error is None:
            text += "\n%s"
            arguments.append(outcome.error)
        log.log(level, text, *arguments, exc_info=error)


def _storable(text: str) -> str:
    if len(text) > ERROR_LENGTH_MAX:
        text = f"{text[: ERROR_LENGTH_MAX // 2]}\n...\n{text[-ERROR_LENGTH_MAX // 2 :]}"
    return text.replace("\0", "\\x00").encode(errors="backslashreplace").decode()
