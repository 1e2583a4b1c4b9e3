"""``RetryPolicy``: decides whether a failed attempt is retried or leaves a dead letter, and logs that.

The rate of the log is bounded. poison.py makes the same decision for an attempt that has lost its lease.
"""

import logging
import re
import traceback
from collections.abc import Iterator
from concurrent.futures import BrokenExecutor

from zmqcluster.bus.handlers.runner import ServerFailure
from zmqcluster.bus.stored_queues.poison import LOST_LEASE
from zmqcluster.errors import (
    CallTimeout,
    ConnectionFailed,
    DecodeError,
    EnqueueError,
    InboxFull,
    IndexNotReady,
    MailboxFull,
    NoMember,
    NoProcessError,
    NoQuorum,
    NotSaved,
    RemoteBusy,
    RemoteError,
    RemoteExit,
    ServerExited,
    StartFailed,
    StateTooNew,
    StateUnreachable,
    StoreTimeout,
    TooManyCallbacks,
    TooManyJobs,
)
from zmqcluster.exits import Crashed
from zmqcluster.otp.server.handler_calls import TRACE_ATTRIBUTE
from zmqcluster.runtime.backoff import RetryOn, backoff_ms, matches_retry_on, retry_after_ms
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.queues.records import FAILED, PAUSED, TaskLease, TaskOutcome
from zmqcluster.support.node_log import FailureLimit
from zmqcluster.support.secret_text import masked_text
from zmqcluster.support.up_channel import LossCause, report_loss

log = logging.getLogger("zmqcluster.bus")

# These say nothing against the message, because another consumer or a later attempt may not meet them.
UNREACHABLE = (ConnectionFailed, CallTimeout, NoMember, NoProcessError, NoQuorum, StartFailed, StateTooNew)
INTERRUPTED = (ServerFailure, ServerExited, RemoteExit, NotSaved, BrokenExecutor)
FULL = (InboxFull, MailboxFull, RemoteBusy, TooManyCallbacks, TooManyJobs)
OF_STORE = (EnqueueError, IndexNotReady, StateUnreachable, StoreTimeout)
OUTAGES = (*UNREACHABLE, *INTERRUPTED, *FULL, *OF_STORE)

# Users' alerts match the log texts of stored queues, so keep their wording, including "try" and "member".
RETRIED = "%s: try %d of the message %r has failed, and the next begins in %g s"
DEAD_LETTER = "%s: try %d of the message %r has failed, and was its last. `%s` shows it, and can retry it"
BAD_RETRY_ON = "%s: its retry_on function has raised an exception, so the message is retried\n%s"

ERROR_LENGTH_MAX = 8_000
CAUSED = "\n\nThe above exception, in another process, was the direct cause of the following exception:\n\n"
# The attempt has outlasted ``timeout_s``, or a call that it has made is without a reply.
UNANSWERED = re.compile(
    r"^(TimeoutError: .* has not returned within |\S*CallTimeout: |\S*ServerFailure: \S+ has not replied)", re.MULTILINE
)


class RetryPolicy:
    """Create and close it on the node's loop. Its other methods are for any thread.

    Args:
        subject: The consumer's name in the log.
        command: Lists the errors of its queue.
    """

    def __init__(self, subject: str, retries: int, retry_on: RetryOn, command: str, log_limit: FailureLimit) -> None:
        self._subject = subject
        self._retries = retries
        self._retry_on = retry_on
        self._command = command
        self._clock = wall_clock()
        self._limit = log_limit

    def close(self) -> None:
        self._limit.report_left_out()

    def after_error(self, lease: TaskLease, error: BaseException) -> TaskOutcome:
        return self._outcome(lease, error, lease.failed_count < self._retries and self._is_retried(error))

    def after_timeout(self, lease: TaskLease, error: BaseException, *, is_in_thread: bool) -> TaskOutcome:
        """A retry must not start beside a thread that still runs the message."""
        return self._outcome(lease, error, lease.failed_count < self._retries and not is_in_thread)

    def after_broken_pool(self, lease: TaskLease, error: BaseException, *, has_run_alone: bool) -> TaskOutcome:
        """As after a lost lease, the message runs alone from its second failure on, and in its last attempt."""
        outcome = self._outcome(lease, error, lease.failed_count < self._retries or not has_run_alone)
        needs_verdict = not has_run_alone and (lease.failed_count > 0 or self._retries <= 1)
        return outcome._replace(is_suspect=bool(lease.is_suspect or needs_verdict))

    def dead_letter(self, lease: TaskLease, error: BaseException) -> TaskOutcome:
        return self._outcome(lease, error, is_retried=False)

    def log_lost_lease(self, outcome: TaskOutcome) -> None:
        self._log(outcome, "lease", None)

    def _is_retried(self, error: BaseException) -> bool:
        if not isinstance(error, Exception) or isinstance(error, DecodeError) or _is_outage(error):
            return True
        try:
            return matches_retry_on(self._retry_on, error)
        except BaseException:  # also SystemExit, as in the handler: the message must get an outcome
            if self._limit.allows("retry_on"):
                log.error(BAD_RETRY_ON, self._subject, masked_text(traceback.format_exc(chain=False)))
            return True

    def _outcome(self, lease: TaskLease, error: BaseException, is_retried: bool) -> TaskOutcome:
        try:
            trace = traceback_of(error)
        except Exception:  # its ``__getattr__`` raises something other than AttributeError
            plain = RuntimeError(f"the function has raised {type(error).__qualname__}, which cannot be shown")
            return self._outcome(lease, plain.with_traceback(error.__traceback__), is_retried)
        masked = masked_text(trace)
        outcome = TaskOutcome(lease, FAILED, 0, storable(masked))
        if is_retried:
            asked_ms = retry_after_ms(error, self._clock.unix_ms(), is_unrelated=lambda _: False)
            outcome = outcome._replace(state=PAUSED, backoff_ms=max(backoff_ms(lease.failed_count + 1), asked_ms))
        self._log(outcome, type(error).__qualname__, error if masked == trace else None)
        return outcome

    def _log(self, outcome: TaskOutcome, kind: str, error: BaseException | None) -> None:
        """``error`` has no secret, so tools such as Sentry may have it."""
        if outcome.state == FAILED:
            report_loss(LossCause.DEAD_LETTER)
        if not self._limit.allows((kind, outcome.state)):
            return
        arguments: list[object] = [self._subject, outcome.lease.failed_count + 1, outcome.lease.id]
        if outcome.state == FAILED:
            level, text = logging.ERROR, DEAD_LETTER
            arguments.append(self._command)
        else:
            level, text = logging.WARNING, RETRIED
            arguments.append(outcome.backoff_ms / 1000)
        if error is None:
            text += "\n%s"
            arguments.append(outcome.error)
        log.log(level, text, *arguments, exc_info=error)


def _is_outage(error: object) -> bool:
    """A service may pass on the outage that it has met, and a TaskGroup wraps it."""
    if isinstance(error, RemoteError):
        return _is_outage(error.error)
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_outage, error.exceptions))
    return isinstance(error, OUTAGES)


# --- the text that a failed attempt leaves in the store, for the person who examines a dead letter


def may_take_effect(text: str) -> bool:
    """Return whether a thread, a server or a silent consumer may still be running the attempt with this error."""
    return bool(LOST_LEASE.match(text) or UNANSWERED.search(text))


def traceback_of(error: BaseException) -> str:
    """Return the traceback, after those of the servers and services in which the error has its origin."""
    foreign = [trace.rstrip() for each in _with_causes(error) if (trace := _foreign_trace(each))]
    has_only_our_frames = bool(foreign) and isinstance(error, ServerFailure)
    own = "".join(traceback.format_exception_only(error) if has_only_our_frames else traceback.format_exception(error))
    return CAUSED.join([*(each for each in reversed(foreign) if each not in own), own.rstrip()])


def _with_causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        error = error.__cause__ if error.__suppress_context__ else error.__context__


def _foreign_trace(error: BaseException) -> str:
    if isinstance(error, ServerExited | RemoteExit) and isinstance(error.reason, Crashed):
        return error.reason.trace
    return str(vars(error).get(TRACE_ATTRIBUTE, ""))  # a RemoteError shows its trace itself


def storable(text: str) -> str:
    """Shorten the text, and escape what a database would refuse."""
    if len(text) > ERROR_LENGTH_MAX:
        text = f"{text[: ERROR_LENGTH_MAX // 2]}\n...\n{text[-ERROR_LENGTH_MAX // 2 :]}"
    return text.replace("\0", "\\x00").encode(errors="backslashreplace").decode()
