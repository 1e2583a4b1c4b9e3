# cython: language_level=3, annotation_typing=False
"""Delivery of one letter: the call of its handler, and the writes for each outcome.

    the handler returns ───────────────> consumed, in the commit of its change
    it raises, or is lost ─────────────> replaced by a copy with the time of its retry
    it refuses, or raises a last time ─> consumed, in the commit that sends Undelivered; or parked, if nobody gets that
    this release cannot call it ───────> it is held

Rule: only the first outcome commits anything that the handler has done.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.core import CallMethod, CastMethod, decode, encode, failure_code, failure_error
from zmqcluster.errors import CallRefused, DecodeError, NoSuchMethod, Refusal, UsageError
from zmqcluster.otp.durable.agenda import backoff_ms, misfit, spread_backoff_ms
from zmqcluster.otp.durable.letters.body import FORMAT, Body, body_of, with_body
from zmqcluster.otp.durable.letters.descriptions import short_id
from zmqcluster.otp.durable.letters.posting import post_body
from zmqcluster.otp.durable.once import call_once
from zmqcluster.otp.durable.pending_rows import LIFE, WriteSet
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import FORMER_LIVES
from zmqcluster.otp.durable.tracing import Destination, Tracer
from zmqcluster.otp.server.callback_arguments import Undelivered
from zmqcluster.stores.row_store import Letter

__all__ = ["MISFITS", "Delivery", "Undelivered"]

log = logging.getLogger("zmqcluster.durable")

MISFITS = (NoSuchMethod, DecodeError, TypeError)
PROBLEM_LENGTH_MAX = 1_000
INTERRUPTED = "the worker or its node ended during the attempt"
FORGOTTEN = "the worker that sent it has been forgotten"
# Keys and the texts of errors come from users, and are logged with %r: they cannot forge a line or control a terminal.
ABOUT = "%s %r: the message %s from %s %r "
FAILED = ABOUT + "has failed at attempt %d of %d. Such errors are not logged again for a minute: %r\n%s"
LOST = ABOUT + "was lost with its worker or node at attempt %d, and may be the cause. It waits for %d s"
WAITS = ABOUT + "waits, with later ones of that sender, for a release that can handle it: %r"
PARKED = ABOUT + "is parked until it is retried or dropped from the command line: %r"


class Delivery:
    """A letter in the inbox of the running server ``state``. Raises DecodeError if its body is malformed."""

    def __init__(self, state: SavedState, letter: Letter) -> None:
        self._state = state
        self.letter = letter
        self.body: Body = body_of(letter)
        self.is_counted = False  # whether ``body.attempts`` includes the present attempt
        self.refusal: Refusal | None = None

    def handler(self, server: Any) -> Callable[[], Any]:
        """Return the call that handles the letter. Raises one of MISFITS if this release has none."""
        body = self.body
        if body.format > FORMAT:
            raise DecodeError(0, "a later release of zmqcluster has written the message")
        arguments, keywords = body.decoded_arguments()
        if body.error:
            undelivered = Undelivered(*self.letter.sender, body.method, arguments, keywords, self._returned_error())
            return partial(self._return_to, server, undelivered)
        method = getattr(type(server), body.method, None)
        if not isinstance(method, (CallMethod, CastMethod)):
            raise NoSuchMethod(type(server).__qualname__, "call or cast", body.method)
        if problem := misfit(method.function, len(arguments), *keywords):
            raise TypeError(f"{type(server).__qualname__}.{body.method}: {problem}")
        function = method.handler if isinstance(method, CallMethod) else method.function
        if body.has_once_key:
            return partial(
                call_once, {body.method: function}, server, body.method, body.once_key, *arguments, **keywords
            )
        return partial(function, server, *arguments, **keywords)

    def run_traced(self, tracer: Tracer, handler: Callable[[], Any]) -> Any:
        body, letter = self.body, self.letter
        if not body.trace:
            return handler()
        name, attempt = "handle_undelivered" if body.error else body.method, body.attempts + (not self.is_counted)
        return tracer.process(Destination("letter", letter.to, name, short_id(letter), attempt), body.trace, handler)

    def _returned_error(self) -> Exception:
        try:
            failure: Any = decode(self.body.error)
            error: Exception = failure_error(failure[0], failure[1], self.letter.sender.name)
        except (TypeError, ValueError, LookupError):  # such as a field whose class this release lacks
            return CallRefused(self.letter.sender.name, "Exception", "an error that this release cannot read")
        return error

    def _return_to(self, server: Any, undelivered: Undelivered) -> Any:
        entries = self._state.extra_fields
        if self.body.life not in (0, entries.get(LIFE), *entries.get(FORMER_LIVES, ())):
            raise Refusal(UsageError(FORGOTTEN))
        return server.handle_undelivered(undelivered)

    # --- outcomes

    def consume(self) -> None:
        self._writes().consume(self.letter.id)

    def mark(self) -> None:
        """Write that an attempt begins. If no other outcome follows, its node was killed, perhaps by this letter."""
        self.is_counted = True
        attempts = self.body.attempts + 1
        self._replace(attempts=attempts, is_running=True, retry_ms=self._retry_ms(attempts), problem=INTERRUPTED)

    def unmark(self) -> None:
        """The marked attempt does not count: it has not begun, or its instance was stale."""
        self._replace(attempts=self.body.attempts - 1, is_running=False)

    def on_lost(self) -> None:
        """Schedule the retry of an attempt that another instance has marked."""
        state = self._state
        if state.agenda.has_rival:
            self.unmark()
        attempts = self.body.attempts
        delay_ms = spread_backoff_ms(attempts + 1, self.letter.id)  # the first attempt may have had no mark
        self._replace(is_running=False, retry_ms=state.writer.clock.unix_ms() + delay_ms)
        if attempts > 1 and state.writer.may_log((self.letter.to.kind, self.body.method, LOST)):
            log.warning(LOST, *self._about(), attempts, round(delay_ms / 1000))

    def give_up_unhandled(self) -> None:
        """It has no attempt left."""
        problem = self.body.problem
        self.give_up(CallRefused(self._state.key, "Interrupted" if problem == INTERRUPTED else "Failed", problem))

    def hold(self, error: Exception) -> None:
        if self._state.writer.may_log((self.letter.to.kind, self.body.method, WAITS)):
            log.warning(WAITS, *self._about(), str(error))
        if (problem := _text_of(error)) != self.body.problem:
            self._replace(problem=problem)

    def fail(self, error: Exception, trace: str, attempts_max: int) -> None:
        """Schedule the retry of a letter whose handler has raised, or give up."""
        attempts, problem = self.body.attempts + (not self.is_counted), _text_of(error)
        self.body = self.body.replace(attempts=attempts)
        if self._state.writer.may_log((self.letter.to.kind, self.body.method, type(error).__name__)):
            log.error(FAILED, *self._about(), attempts, 1 if self.body.error else attempts_max, problem, trace)
        if attempts >= attempts_max or self.body.error:
            self.give_up(error)
            return
        self._replace(is_running=False, retry_ms=self._retry_ms(attempts), problem=problem)

    def give_up(self, error: Exception, is_declared: bool = False) -> None:
        """Return the letter to its sender. Park an ``Undelivered``, and a letter whose sender is no worker."""
        body, sender = self.body, self.letter.sender
        if body.error or sender.kind.startswith("zc."):
            self._replace(None, is_running=False, retry_ms=0, problem=_text_of(error))
            self._writes().callbacks.append(partial(log.error, PARKED, *self._about(), self.body.problem))
        else:
            self.consume()
            failure = encode(failure_code(error, True, is_declared))
            returned = Body(body.method, body.arguments, body.life).replace(error=failure, trace=body.trace)
            post_body(self._state, sender, returned)

    def _replace(self, due_ms: int | None = 0, **fields: Any) -> None:
        self.body = self.body.replace(**fields)
        self._writes().replace(self.letter.id, with_body(self.letter, self.body, due_ms))

    def _writes(self) -> WriteSet:
        rows = self._state.rows or self._state.pending_rows()
        return rows.writes()

    def _retry_ms(self, attempts: int) -> int:
        return max(1, self._state.writer.clock.unix_ms() + backoff_ms(attempts))

    def _about(self) -> tuple[str, ...]:
        method = self.body.method
        return (*self.letter.to, f"Undelivered({method})" if self.body.error else method, *self.letter.sender)


def _text_of(error: Exception) -> str:
    """Return the class and the text of an error, even if its ``__str__`` raises or has lone surrogates."""
    try:
        text = str(error).encode(errors="replace").decode()
    except Exception:
        text = f"<{type(error).__name__}>"
    return f"{type(error).__name__}: {text}"[:PROBLEM_LENGTH_MAX]
