# cython: language_level=3, annotation_typing=False
"""Inbox of a running durable server: it reads the stored messages (*letters*), and delivers each to its handler.

A *hint* tells a server that its inbox may have letters. A *page* is the result of one read. A *mark* is a committed
note that an attempt has begun: a later instance that finds it knows that the attempt may have killed its node. An
*Undelivered* returns a letter to its sender. A *parked* letter waits for an operator.

``Inbox`` reads a page after a hint, and handles each letter as one message of the server:

    state       it has            until
    idle        at most _held     a hint, or the agenda's timer for a sender that is held back
    reading     _is_waiting       the page arrives
    handling    _letters          each has had its InboxTurn; then it reads again if _is_hinted, or is idle
    marking     _prepared         the mark is committed, and the next turn comes
    running     running           the handler returns

``InboxLetter`` writes the outcome of one letter. Only the first outcome commits anything that the handler has done:

    the handler returns ───────────────> consumed, in the commit of its change
    it raises, or is lost ─────────────> replaced by a copy with the time of its retry
    it finds something full for now ───> the same, but the attempt does not count
    it refuses, or raises a last time ─> consumed, in the commit that sends Undelivered; or parked, if nobody gets that
    this release cannot call it ───────> it is held, with the later letters of its sender

A page is read only when the one before is handled, and the query follows the commit of that. So no page has a letter
whose deletion is in flight. Each read begins at the first id, and leaves out the senders whose first letter waits.

A hint may *carry* a letter that follows no unread one of its sender, which saves the read. The sender of a
``CarriedLetter`` knows that. For a worker of the same node, ``complete_s`` shows it. The inbox takes such a letter only
if its id is above all that it has read, and no read is under way or due. The store has the last word: it refuses a
commit that consumes a letter again.

A retry commits its mark first. A first attempt does not, because that would cost a commit for each letter. Instead, a
server commits DELIVERING, a mark for its whole inbox, before it handles letters that are no longer new, and removes it
when the inbox is empty. A successor that finds it marks each letter of one page. So only new letters come in large
pages, with which a receiver keeps up with many senders.

Compiled as a part of the path of a letter: see docs/internals/decisions/compiled-code.md.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator
from functools import partial
from operator import attrgetter
from types import CoroutineType
from typing import Any

from zmqcluster.core import (
    STATE_WRITER,
    CallMethod,
    CastMethod,
    NoReply,
    Reply,
    UndroppableMessage,
    at_end,
    count_unhandled,
    current_scheduler,
    decode,
    encode,
    failure_code,
    failure_error,
    new_tuple,
)
from zmqcluster.durable.commit.pending_rows import LIFE, WriteSet
from zmqcluster.durable.mail.letter import FORMAT, Body, body_of, letter_id, post_body, short_id, time_of, with_body
from zmqcluster.durable.once.once import call_once
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.agenda import FullForNow, await_each, finish_later, misfit, spread_backoff_ms
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.saved_state import ASLEEP, SavedState
from zmqcluster.durable.state.state_format import FORMER_LIVES, NEVER_MS
from zmqcluster.durable.state.tracing import Destination, Tracer
from zmqcluster.errors import CallRefused, DecodeError, NoSuchMethod, Refusal, UsageError
from zmqcluster.exits import Crashed
from zmqcluster.otp.server.callback_arguments import Undelivered
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX, backoff_ms
from zmqcluster.runtime.process import send
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.stores.row_store import InboxRange, Letter, Page, Stage
from zmqcluster.stores.store import Key

__all__ = ["AT_EXIT", "CarriedLetter", "Inbox", "InboxLetter", "InboxTurn", "MailHint", "pause_inbox"]

log = logging.getLogger("zmqcluster.durable")

MISFITS = (NoSuchMethod, DecodeError, TypeError)
PROBLEM_LENGTH_MAX = 1_000
DELAY_MS_MAX = 30_000  # of a letter that waits for room: nothing tells it when there is some
INTERRUPTED = "the worker or its node ended during the attempt"
FORGOTTEN = "the worker that sent it has been forgotten"
# Keys and the texts of errors come from users, and are logged with %r: they cannot forge a line or control a terminal.
ABOUT = "%s %r: the message %s from %s %r "
FAILED = ABOUT + "has failed at attempt %d of %d. Such errors are not logged again for a minute: %r\n%s"
LOST = ABOUT + "was lost with its worker or node at attempt %d, and may be the cause. It waits for %d s"
WAITS = ABOUT + "waits, with later ones of that sender, for a release that can handle it: %r"
DELAYED = ABOUT + "waits for room, with later ones of that sender, even if those would make room: %r"
PARKED = ABOUT + "is parked until it is retried or dropped from the command line: %r"


class InboxLetter:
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
        problem = misfit(method.function, len(arguments), *keywords)
        if problem:
            raise TypeError(f"{type(server).__qualname__}.{body.method}: {problem}")
        function = method.handler if isinstance(method, CallMethod) else method.function
        if body.has_once_key:
            return partial(
                call_once, {body.method: function}, server, body.method, body.once_key, *arguments, **keywords
            )
        return partial(function, server, *arguments, **keywords)

    def run_traced(self, tracer: Tracer, handler: Callable[[], Any]) -> Any:
        body = self.body
        letter = self.letter
        if not body.trace:
            return handler()
        name = "handle_undelivered" if body.error else body.method
        attempt = body.attempts + (not self.is_counted)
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
        self._state.agenda.on_mark()
        attempts = self.body.attempts + 1
        self._replace(attempts=attempts, is_running=True, retry_ms=self._retry_ms(attempts), problem=INTERRUPTED)

    def unmark(self) -> None:
        """Take back the mark of an attempt that does not count: it has not begun, or its instance was stale."""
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
        """Give up a letter that has no attempt left, without calling its handler."""
        problem = self.body.problem
        self.give_up(CallRefused(self._state.key, "Interrupted" if problem == INTERRUPTED else "Failed", problem))

    def hold(self, error: Exception) -> None:
        """Record why this release cannot handle the letter, which stays in the inbox."""
        if self._state.writer.may_log((self.letter.to.kind, self.body.method, WAITS)):
            log.warning(WAITS, *self._about(), str(error))
        problem = _text_of(error)
        if problem != self.body.problem:
            self._replace(problem=problem)

    def fail(self, error: Exception, trace: str, attempts_max: int) -> None:
        """Schedule the retry of a letter whose handler has raised, or give up."""
        attempts = self.body.attempts + (not self.is_counted)
        problem = _text_of(error)
        self.body = self.body.replace(attempts=attempts)
        if self._state.writer.may_log((self.letter.to.kind, self.body.method, type(error).__name__)):
            log.error(FAILED, *self._about(), attempts, 1 if self.body.error else attempts_max, problem, trace)
        if attempts >= attempts_max or self.body.error:
            self.give_up(error)
            return
        self._replace(is_running=False, retry_ms=self._retry_ms(attempts), problem=problem)

    def refuse(self, refusal: Refusal) -> bool:
        """Delay or give up a letter that its handler has refused. Return whether it stays in the inbox.

        A method that lists the error in ``raises=`` wants its sender to decide, if that is a worker. The commands of a
        job, whose names have a dot, list it only for their callers.
        """
        is_for_sender = refusal.is_declared and self._can_be_returned() and "." not in self.body.method
        if isinstance(refusal, FullForNow) and not is_for_sender:
            self.delay(refusal.error)
            return True
        self.give_up(refusal.error, refusal.is_declared)
        return False

    def _can_be_returned(self) -> bool:
        return not self.body.error and not self.letter.sender.kind.startswith("zc.")

    def delay(self, error: Exception) -> None:
        """Schedule another run of a letter whose handler has found something full. This run was no attempt."""
        writer = self._state.writer
        if writer.may_log((self.letter.to.kind, self.body.method, DELAYED)):
            log.warning(DELAYED, *self._about(), _text_of(error))
        attempts = self.body.attempts - self.is_counted
        delays = self.body.delays + 1
        retry_ms = writer.clock.unix_ms() + min(backoff_ms(delays + 1), DELAY_MS_MAX)
        self._replace(attempts=attempts, is_running=False, retry_ms=retry_ms, delays=delays, problem=_text_of(error))

    def give_up(self, error: Exception, is_declared: bool = False) -> None:
        """Return the letter to its sender. Park an ``Undelivered``, and a letter whose sender is no worker."""
        body = self.body
        sender = self.letter.sender
        if not self._can_be_returned():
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


PAGE_LETTERS_MAX = 256
BULK_LETTERS_MAX = 4_096  # more than a node commits between two reads
HELD_SENDERS_MAX = 10_000  # with more senders whose letters wait, the inbox is not read until the first retry
NEW_MS = 1_000  # an older letter may have killed a node already
CONFIRMED_S = 1.0  # an instance that may be stale reads a page without a check for this long after its last one
PAUSE_S = 30.0  # for a ``forget`` to read the inbox; if that is killed, the next scan brings a hint
DELIVERING = "zc.delivering"  # entry of the state
AT_EXIT = f"{STATE_WRITER}.inbox"  # key of the ``at_end`` with which the sender of a hint looks for letters left behind
MALFORMED = "%s %r: a malformed message from %s %r is parked: %s"


class CarriedLetter(Letter):
    """A letter without a delay that its hint may carry: its sender knows that it follows none that is unhandled."""

    __slots__ = ()


class MailHint(UndroppableMessage):
    """Message to a durable server: its inbox may have letters. It may be lost or repeated."""


class InboxTurn(UndroppableMessage):
    """Message of a server to itself: handle the next letter."""


TURN = InboxTurn()
_id_of = attrgetter("id")


class Inbox(Feature):
    """The letters that one server has read and not handled.

    Attributes:
        running: the letter whose handler has not returned.
        complete_s: when its last read was asked for, if that has left no letter in the store, not even a delayed one;
            else -inf. A worker that ran on this node before then has no letter here that this inbox was not told of.
    """

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._writer = state.writer
        self.is_open = True  # until its server stops gracefully
        self.is_bulk = False  # it reads large pages, and handles many letters as one message
        self._was_full = False  # its last page, so the next one may be large
        self._letters: list[Letter] = []  # the next is the last
        # No letter with a higher id has been read, by this instance or an earlier one.
        self._read_until_id = letter_id(state.writer.clock.unix_ms() + 1, 0, 0)
        self.complete_s = -math.inf
        self._asked_s = -math.inf  # of the read under way, if that includes the delayed letters
        self._expects_carried = False  # a letter has come from this node, so ``complete_s`` is worth knowing
        self._has_had_delayed = False  # a carried letter could pass a delayed one that has become due
        self._held: dict[Key, int] = {}  # senders whose first letter waits, and until when
        self._misfits: dict[Key, int] = {}  # by sender: how often this release could not handle that letter
        self._is_yielding = False  # at the last mark that it has found
        self._is_hinted = False  # the store may have letters that were not read
        self._is_waiting = False  # for a page, or for the commit that precedes an attempt
        self._is_read_outdated = False  # the read under way may return a letter that is gone
        self._paused_until_s: float | None = None
        self._turns_count = 0  # of TURN in the mailbox
        self._suspects_count = PAGE_LETTERS_MAX if DELIVERING in state.extra_fields else 0
        self._prepared: InboxLetter | None = None  # it runs after that commit
        self.running: InboxLetter | None = None

    @property
    def is_busy(self) -> bool:
        """Whether letters are being read or handled."""
        return self._is_hinted or self._is_waiting or bool(self._letters or self._prepared or self.running)

    @property
    def is_mid_page(self) -> bool:
        """Whether more letters have been read. Their handlers may never run."""
        return bool(self._letters)

    def read_in_bulk(self) -> None:
        """From now on read large pages, and handle many letters as one message of the server."""
        self.is_bulk = True

    # --- messages

    def on_hint(self) -> None:
        """Read the inbox now, or after the letters at hand. Any process of the node may call this."""
        if self.running:
            self._is_hinted = True
            # Each scan hints at the running letter. With shards, nothing else ends a stale instance in its handler.
            if self._needs_check():
                self._state.check_now()
        elif self._is_hinted or self._is_waiting or self._turns_count or self._letters:
            self._is_hinted = True
        elif self._writer.stages.present is not Stage.NO_ROWS:
            self._read()

    def on_letter(self) -> None:
        """As ``on_hint``, for a committed letter without a delay. A read that has not been sent yet will find it."""
        self._expects_carried = True
        if not self._is_waiting or self._prepared is not None or self._writer.queries.is_answering:
            self.on_hint()

    def on_delayed(self) -> None:
        """Note that the store has a delayed letter for this server."""
        self._has_had_delayed = True
        self.complete_s = -math.inf

    def on_carried(self, letters: list[Letter]) -> None:
        """Take committed letters in place of a page, or else read the inbox. No letter may be passed twice."""
        letters.sort(key=_id_of)
        needs_read = self._is_waiting or self._is_hinted or bool(self._held) or self._paused_until_s is not None
        has_room = len(self._letters) + len(letters) <= BULK_LETTERS_MAX
        if needs_read or not has_room or letters[0].id <= self._read_until_id or self._needs_check():
            self.on_letter()
        else:
            self._add(letters)
            self._ask_for_turns()

    def _needs_check(self) -> bool:
        state = self._state
        return state.may_be_stale() and self._writer.now_s() - state.confirmed_s > CONFIRMED_S

    def pause(self) -> None:
        """Begin no further letter for PAUSE_S."""
        self._paused_until_s = self._writer.now_s() + PAUSE_S
        self._letters.clear()

    def on_replaced(self, letter: Letter) -> None:
        """Read again, because the store may no longer have this letter. It would refuse a commit that consumes it."""
        self._letters.clear()
        self._held.pop(letter.sender, None)
        if not letter.due_ms and letter.id > self._read_until_id:  # a hint may yet carry it
            self._read_until_id = letter.id
        if self._prepared is None:
            self._is_read_outdated = self._is_waiting
        elif self._prepared.letter.id == letter.id:
            self._prepared = None
        self._is_hinted = True
        self._ask_for_turns()

    def next_due_ms(self) -> int | None:
        return min(self._held.values()) if self._held and not self.is_busy else None

    def run_due(self, now_ms: int) -> None:
        self.on_hint()

    def on_turn(self, server: Any) -> Any:
        """Handle the next letter, and return what a handler of a cast would."""
        state = self._state
        self._turns_count -= 1
        if self._is_waiting or state.is_leaving:
            return None
        delivery = self._prepared
        self._prepared = None
        if delivery is None and not self._letters:
            return self._read() if self._is_hinted else self._rest()
        result = self._deliver(server, delivery or self._take())
        if self.is_bulk and isinstance(result, CoroutineType):
            result = await_each(self._deliver_more(server, result))
        if self._letters or self.running or self._held or DELIVERING in state.extra_fields:
            self._ask_for_turns()
        elif self._is_hinted:
            self._read()  # this change is settled before the committer takes the query
        return result

    def _ask_for_turns(self) -> None:
        """Give letters as many places in the mailbox as other messages have, and one at least."""
        if self._is_waiting:
            return
        others_count = count_unhandled(self._state.pid) - self._turns_count if len(self._letters) > 1 else 0
        while not self._turns_count or (self._turns_count < others_count and self._turns_count < len(self._letters)):
            self._turns_count += 1
            send(self._state.pid, TURN)

    # --- reading

    def _read(self) -> None:
        state = self._state
        writer = self._writer
        self._is_hinted = False
        self.complete_s = -math.inf
        now_ms = writer.clock.unix_ms()
        if self._held:
            self._held = {sender: until_ms for sender, until_ms in self._held.items() if until_ms > now_ms}
            if len(self._held) >= HELD_SENDERS_MAX:
                state.agenda.plan()
                return
        if state.may_be_stale() and writer.now_s() - state.confirmed_s > CONFIRMED_S:
            state.check_now()  # its answer comes before the page
        self._is_waiting = True
        is_large = self.is_bulk or (self._was_full and DELIVERING not in state.extra_fields)
        count_max = BULK_LETTERS_MAX if is_large and not self._suspects_count else PAGE_LETTERS_MAX
        may_be_complete = self._expects_carried and not self._has_had_delayed and not self._held
        self._asked_s = writer.now_s() if may_be_complete else -math.inf
        until_ms = NEVER_MS if may_be_complete else now_ms
        wanted = new_tuple(InboxRange, state.store_key, until_ms, count_max, b"", tuple(self._held))
        writer.queries.add(writer.row_store.read_mail, wanted, self)

    def done(self) -> bool:
        """Return whether the server has ended.

        This method and the next two make the inbox an ``AnswerReceiver`` of queries.
        """
        return not self._state.is_awake

    def set_result(self, page: Page[Letter]) -> None:
        if self._is_read_outdated:
            self._is_read_outdated = False
            self._is_hinted = True
            self._resume()
            return
        letters = page.items
        if self._asked_s > -math.inf:
            letters = self._without_delayed(letters)
            if not page.may_have_more and not self._has_had_delayed:
                self.complete_s = self._asked_s
        if self._paused_until_s is None or self._writer.now_s() >= self._paused_until_s:
            self._add(letters)
            self._is_hinted = self._is_hinted or page.may_have_more
            self._was_full = len(self._letters) >= PAGE_LETTERS_MAX
        if letters and letters[-1].id > self._read_until_id:
            self._read_until_id = letters[-1].id
        self._resume()

    def _without_delayed(self, letters: list[Letter]) -> list[Letter]:
        """Return the letters that are due, and note whether there are others."""
        now_ms = self._writer.clock.unix_ms()
        due = [letter for letter in letters if (letter.due_ms or 0) <= now_ms]
        if len(due) < len(letters):
            self.on_delayed()
        return due

    def _add(self, letters: list[Letter]) -> None:
        """Queue letters, which are sorted by id, and let the next commit wait for their handlers."""
        self._letters[:0] = letters[::-1]
        self._writer.on_letters_read(len(letters))
        if self.is_bulk:
            self._writer.defer_commit(partial(bool, self._letters))

    def set_exception(self, _: BaseException) -> None:
        self._resume()  # the committer has logged it, and the next scan brings a hint

    def _resume(self) -> None:
        self._is_waiting = False
        self._ask_for_turns()

    def _rest(self) -> None:
        """Become idle: remove the mark of the inbox, and plan the retries of the senders that are held back."""
        self._suspects_count = 0
        self._misfits = {sender: count for sender, count in self._misfits.items() if sender in self._held}
        if not (self._held and self._is_yielding):  # else the commit would stop the rival
            self._state.extra_fields.pop(DELIVERING, None)
        self._state.agenda.plan()

    def _take(self) -> InboxLetter | None:
        """Remove and return the first letter whose sender is not held back."""
        while self._letters:
            letter = self._letters.pop()
            if letter.sender in self._held:
                continue
            try:
                delivery = InboxLetter(self._state, letter)
            except DecodeError as error:
                self._park_malformed(letter, error)
                continue
            if delivery.body.is_running:
                self._is_yielding = self._state.agenda.yields()
                if self._is_yielding:
                    self._held[letter.sender] = self._state.agenda.yields_until_ms
                    self._letters.clear()
                    self._is_hinted = False
                    break
                delivery.on_lost()
            retry_ms = delivery.body.retry_ms
            # A longer pause than any backoff comes from a clock that was ahead.
            if not retry_ms or not 0 < retry_ms - self._writer.clock.unix_ms() <= BACKOFF_MS_MAX:
                return delivery
            self._held[letter.sender] = retry_ms
        return None

    def _park_malformed(self, letter: Letter, error: DecodeError) -> None:
        log.error(MALFORMED, *letter.to, *letter.sender, error)
        self._state.pending_rows().writes().replace(letter.id, letter._replace(due_ms=None))

    # --- handling

    def _deliver(self, server: Any, delivery: InboxLetter | None) -> Any:
        """Call the handler of a letter, unless it is held or needs a mark first.

        Return what a handler of a cast would.
        """
        if delivery is None:
            return None
        try:
            handler = delivery.handler(server)
        except MISFITS as error:
            delivery.hold(error)
            count = self._misfits[delivery.letter.sender] = self._misfits.get(delivery.letter.sender, 0) + 1
            self._held[delivery.letter.sender] = self._writer.clock.unix_ms() + backoff_ms(count + 1)
            return None
        if not delivery.is_counted and not self._may_run(delivery, server.max_delivery_attempts):
            return None
        agenda = self._state.agenda
        if agenda.attempting is not self:  # saves a call into Python for each further letter
            agenda.on_attempt(self)
        self.running = delivery
        self._state.pause_settling()  # until ``_finish``
        try:
            tracer = tracing.tracer
            result = handler() if tracer is None else delivery.run_traced(tracer, handler)
        except Exception as error:
            result = agenda.refusal_of(error)
            if result is None:
                raise
        if isinstance(result, CoroutineType):
            return finish_later(agenda, server, result, partial(self._finish, server, delivery))
        return self._finish(server, delivery, result)

    def _deliver_more(self, server: Any, first: Any) -> Iterator[Any]:
        """Yield the results of up to a page of letters, which are handled as one message.

        A turn for each letter would not keep up with many senders. If one fails, the others are rolled back too.
        """
        yield first
        for _ in range(PAGE_LETTERS_MAX - 1):
            if self._is_waiting or self._state.is_leaving or self._state.is_restarting or not self._letters:
                return
            yield self._deliver(server, self._take())

    def _may_run(self, delivery: InboxLetter, attempts_max: int) -> bool:
        """Return whether the handler may run now; otherwise write what must be committed before, or instead."""
        state = self._state
        body = delivery.body
        if body.attempts >= attempts_max:
            delivery.give_up_unhandled()
            return False
        if body.attempts or body.retry_ms or self._suspects_count:
            self._suspects_count = max(0, self._suspects_count - 1)
            delivery.mark()
        elif DELIVERING in state.extra_fields or abs(self._writer.clock.unix_ms() - time_of(delivery.letter)) < NEW_MS:
            return True
        if not delivery.is_counted and state.fields.cls._observes_jobs:  # its handlers are ours, and kill no node
            return True
        state.extra_fields[DELIVERING] = True
        if len(self._letters) >= PAGE_LETTERS_MAX and not self.is_bulk:
            del self._letters[: len(self._letters) - PAGE_LETTERS_MAX + 1]
            self._is_hinted = True
        self._prepared = delivery
        self._is_waiting = True
        state.pending_rows().writes().callbacks.append(self._resume)
        return False

    def _finish(self, server: Any, delivery: InboxLetter, result: Any) -> Any:
        """Write the outcome of a handler that has returned or refused."""
        if isinstance(result, Refusal):
            if self._state.has_changed(server):
                delivery.refusal = result
                self._state.pause_settling()  # ``call_once`` has resumed it
                raise result  # the restart undoes the change, see ``on_failure``
            if delivery.refuse(result):
                self._held[delivery.letter.sender] = delivery.body.retry_ms
            result = None
        else:
            delivery.consume()
        rows = self._state.rows
        assert rows is not None
        self.running = None
        rows.on_delivered(delivery)
        self._state.resume_settling()
        return NoReply(timeout_s=result.timeout_s) if type(result) is Reply else result

    # --- the end of the server

    def on_failure(self, server: Any, reason: Any) -> Any:
        """If a letter ends the server, save its outcome with the last settled state. Return the exit reason."""
        state = self._state
        delivery = self.running or state.pending_rows().delivered  # which has left a state that cannot be saved
        if delivery is None:
            return reason
        self.running = None
        state.pause_settling()  # replies that may show the handler's change fail
        settled = state.agenda.roll_back(server)
        state.extra_fields.pop(DELIVERING, None)  # the cause is known
        crash = reason if isinstance(reason, Crashed) else Crashed("ProcessExit", repr(reason), "")
        if delivery.refusal is not None:
            delivery.refuse(delivery.refusal)
        else:
            error = crash.exception
            error = error if isinstance(error, Exception) else CallRefused(state.key, crash.kind, crash.text)
            delivery.fail(error, crash.trace, server.max_delivery_attempts)
        return state.agenda.commit_failure(settled, crash)

    def on_shutdown(self, reason: Any) -> None:
        """Close the inbox of a server that stops gracefully. The letters that it has not consumed stay in the store."""
        self.is_open = False
        if self._prepared is not None and self._prepared.is_counted:
            self._prepared.unmark()
        if reason == ASLEEP and not self.is_busy:  # it is left to sleep, and the scan starts it for a retry
            at_end(self._state.pid, AT_EXIT, None)


@remote(name="zmqcluster.letters:pause_inbox")
def pause_inbox(kind: str, name: str) -> None:
    """If this node runs the server, keep it from consuming the letters that ``forget`` is about to return."""
    writer = current_scheduler().node_local.get(STATE_WRITER)
    state = None if writer is None else writer.instance_of(Key(kind, name))
    inbox = None if state is None else state.find(Inbox)
    if inbox is not None:
        inbox.pause()
