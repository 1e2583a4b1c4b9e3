"""Inbox of a running durable server: it reads a page of letters after a hint, and handles each as a message.

    hint ──> read a page ──> LetterDue ──> a handler ──> LetterDue ──> ... ──> read again, if there was another hint

A page is read only when the one before is handled, and the query follows the commit of that. So no page has a letter
whose deletion is in flight. Each read begins at the first id, and leaves out the senders whose first letter waits.

A letter may kill its node, so a retry commits its attempt first. A first attempt does not, because that would cost a
commit for each letter. Instead, a server commits the mark DELIVERING before it handles letters that are no longer new,
and removes it when its inbox is empty. A successor that finds the mark commits the attempt of each letter for one page.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Coroutine
from functools import partial
from types import CoroutineType
from typing import Any

from zmqcluster.core import (
    STATE_WRITER,
    NoReply,
    Reply,
    UndroppableMessage,
    at_end,
    count_unhandled,
    current_scheduler,
    hash64,
    is_exiting,
)
from zmqcluster.errors import CallRefused, DecodeError, NoSuchMethod, Refusal, find_process_exit
from zmqcluster.exits import Crashed, Superseded
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.alarm_retries import PAUSE_MS_MAX, last_settled, roll_back
from zmqcluster.otp.durable.mail.body import time_of
from zmqcluster.otp.durable.mail.delivery import Delivery
from zmqcluster.otp.durable.mail.posting import ring_bell
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import cancel_timer, send, send_after
from zmqcluster.stores.row_store import InboxRange, Letter, Page, Stage
from zmqcluster.stores.store import Key

__all__ = ["Inbox", "LetterDue", "find_inbox", "inbox_of"]

log = logging.getLogger("zmqcluster.durable")

PAGE_LETTERS_MAX = 256
HELD_SENDERS_MAX = 10_000  # with more senders whose letters wait, the inbox is not read until the first retry
NEW_MS = 1_000  # an older letter may have killed a node already
SPREAD_MS = 1_000  # for each attempt: retries after a kill are spread, so that the culprit does not take others along
WAIT_MS = 30_000  # between two looks at a letter that this release cannot handle
DELIVERING = "zc.delivering"  # entry of the state
INBOXES: NodeKey[dict[SavedState, Inbox]] = NodeKey("durable.inboxes")
MALFORMED = "%s %r: a malformed message from %s %r is parked: %s"


class LetterDue(UndroppableMessage):
    """Message of a server to itself: it is the turn of its inbox."""


class RetryDue(LetterDue):
    """Message of a timer: a sender is no longer held back."""


LETTER_DUE, RETRY_DUE = LetterDue(), RetryDue()


def find_inbox(state: SavedState) -> Inbox | None:
    """Return the inbox of a server that has had a hint."""
    inboxes = current_scheduler().node_local.get(INBOXES)
    return None if inboxes is None else inboxes.get(state)


def inbox_of(state: SavedState) -> Inbox:
    inbox = find_inbox(state)
    if inbox is None:
        inbox = current_scheduler().node_local.setdefault(INBOXES, {})[state] = Inbox(state)
        at_end(state.pid, f"{STATE_WRITER}.inbox", inbox.on_end)
    return inbox


class Inbox:
    """The letters that one server has read and not handled. ``running`` is the one whose handler has not returned."""

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._opened_ms: int = state.writer.clock.unix_ms()
        self._letters: deque[Letter] = deque()
        self._held: dict[Key, int] = {}  # senders whose first letter waits, and until when
        self._timer: Ref | None = None
        self._is_hinted = False  # the store may have letters that were not read
        self._is_waiting = False  # for a page, or for the commit that precedes an attempt
        self._turns_count = 0  # of LETTER_DUE in the mailbox
        self._suspects_count = PAGE_LETTERS_MAX if DELIVERING in state.extra_fields else 0
        self._prepared: Delivery | None = None  # it runs after that commit
        self._returned: Delivery | None = None  # the last one whose handler has returned
        self.running: Delivery | None = None

    @property
    def is_busy(self) -> bool:
        """Whether letters are being read or handled."""
        return self._is_hinted or self._is_waiting or bool(self._letters or self._prepared or self.running)

    # --- messages

    def on_hint(self) -> None:
        if self._state.writer.stage is not Stage.NO_ROWS:
            was_busy, self._is_hinted = self.is_busy, True
            if not was_busy and not self._turns_count:
                self._read()

    def on_turn(self, server: Any, due: LetterDue) -> Any:
        """Handle the next letter, and return what a handler of a cast would."""
        if due is RETRY_DUE:
            return self.on_hint()
        self._turns_count -= 1
        if self._is_waiting or self._state.drain_reason is not None or is_stopping():
            return None  # letters may never end, and the next instance gets them
        delivery, self._prepared = self._prepared, None
        if delivery is None and not self._letters:
            return self._read() if self._is_hinted else self._rest()
        result = self._deliver(server, delivery or self._take())
        if self._letters or self.is_busy or self._held or self._timer or DELIVERING in self._state.extra_fields:
            self._ask_for_turns()
        elif (writes := self._state.pending_rows().unsettled) is not None:  # saves the turn that would only rest
            writes.callbacks.append(self._drop_returned)
        return result

    def _drop_returned(self) -> None:
        """Free the last letter. No handler is between its return and its settlement when a commit is answered."""
        self._returned = None

    def _ask_for_turns(self) -> None:
        """Give letters as many places in the mailbox as other messages have, and one at least."""
        if self._is_waiting:
            return
        others_count = count_unhandled(self._state.pid) - self._turns_count
        while not self._turns_count or (self._turns_count < others_count and self._turns_count < len(self._letters)):
            self._turns_count += 1
            send(self._state.pid, LETTER_DUE)

    # --- reading

    def _read(self) -> None:
        writer, self._is_hinted = self._state.writer, False
        now_ms = writer.clock.unix_ms()
        self._held = {sender: until_ms for sender, until_ms in self._held.items() if until_ms > now_ms}
        if len(self._held) >= HELD_SENDERS_MAX:
            self._rest()
            return
        self._is_waiting = True
        wanted = InboxRange(self._state.store_key, now_ms, PAGE_LETTERS_MAX, skipped=list(self._held))
        writer.queries.ask(writer.store.read_mail, wanted).add_done_callback(self._on_page)

    def _on_page(self, answer: asyncio.Future[Page[Letter]]) -> None:
        if answer.exception() is None:  # else the state writer has logged it, and the next scan brings a hint
            self._letters.extend(answer.result().items)
            self._is_hinted |= answer.result().may_have_more
        self._resume()

    def _resume(self) -> None:
        self._is_waiting = False
        self._ask_for_turns()

    def _rest(self) -> None:
        """Nothing is left to handle now."""
        self._suspects_count, self._returned = 0, None
        self._state.extra_fields.pop(DELIVERING, None)
        if self._timer is not None:
            cancel_timer(self._timer)
            self._timer = None
        if self._held:
            after_ms = max(1, min(self._held.values()) - self._state.writer.clock.unix_ms())
            self._timer = send_after(after_ms / 1000, self._state.pid, RETRY_DUE)

    def _take(self) -> Delivery | None:
        """Remove and return the first letter whose sender is not held back."""
        while self._letters:
            letter = self._letters.popleft()
            if letter.sender in self._held:
                continue
            try:
                delivery = Delivery(self._state, letter)
            except DecodeError as error:
                self._park_malformed(letter, error)
                continue
            body = delivery.body
            retry_ms = body.retry_ms
            if body.is_running:
                retry_ms = max(retry_ms, self._opened_ms + hash64(letter.id) % (SPREAD_MS * max(1, body.attempts)))
            # A longer pause than any backoff comes from a clock that was ahead.
            if not retry_ms or not 0 < retry_ms - self._state.writer.clock.unix_ms() <= PAUSE_MS_MAX:
                return delivery
            self._held[letter.sender] = retry_ms
        return None

    def _park_malformed(self, letter: Letter, error: DecodeError) -> None:
        log.error(MALFORMED, *letter.to, *letter.sender, error)
        writes = self._state.pending_rows().writes()
        writes.consume(letter.to, letter.id)
        writes.send(letter._replace(due_ms=None))
        writes.callbacks.append(partial(ring_bell, letter.to, None))

    # --- handling

    def _deliver(self, server: Any, delivery: Delivery | None) -> Any:
        if delivery is None:
            return None
        try:
            handler = delivery.handler(server)
        except (NoSuchMethod, DecodeError) as error:
            delivery.wait(error)
            self._held[delivery.letter.sender] = self._state.writer.clock.unix_ms() + WAIT_MS
            return None
        if not delivery.is_counted and not self._may_run(delivery, server.max_delivery_attempts):
            return None
        self.running, self._state.is_in_once = delivery, True  # nothing is settled before ``_finish``
        try:
            result = handler()
        except Refusal as refusal:
            result = refusal
        if isinstance(result, CoroutineType):
            return self._finish_later(server, delivery, result)
        return self._finish(server, delivery, result)

    def _may_run(self, delivery: Delivery, attempts_max: int) -> bool:
        """Return whether the handler may run now; otherwise write what must be committed before, or instead."""
        state, body = self._state, delivery.body
        if body.attempts >= attempts_max:
            delivery.give_up(CallRefused(state.key, "Interrupted" if body.is_running else "Failed", body.problem))
            return False
        if body.attempts or self._suspects_count:
            self._suspects_count = max(0, self._suspects_count - 1)
            delivery.count_attempt()
        elif DELIVERING in state.extra_fields or abs(state.writer.clock.unix_ms() - time_of(delivery.letter)) < NEW_MS:
            return True
        state.extra_fields[DELIVERING] = True
        self._prepared, self._is_waiting = delivery, True
        state.pending_rows().writes().callbacks.append(self._resume)
        return False

    async def _finish_later(self, server: Any, delivery: Delivery, handler: Coroutine[Any, Any, Any]) -> Any:
        try:
            result = await handler
        except Refusal as refusal:
            result = refusal
        except BaseException as error:
            if (end := find_process_exit(error)) is not None and is_exiting() and isinstance(end.reason, Crashed):
                self.on_crash(server, end.reason)  # such as that of a linked task
            raise
        return self._finish(server, delivery, result)

    def _finish(self, server: Any, delivery: Delivery, result: Any) -> Any:
        if isinstance(result, Refusal):
            if self._state.has_changed(server):
                delivery.refusal, self._state.is_in_once = result, True  # ``call_once`` has reset it
                raise result  # the restart undoes the change, see ``on_crash``
            delivery.give_up(result.error, result.is_declared)
            result = None
        else:
            delivery.consume()
        self.running, self._returned, self._state.is_in_once = None, delivery, False
        return NoReply(timeout_s=result.timeout_s) if type(result) is Reply else result

    # --- the end of the server

    def on_crash(self, server: Any, reason: Any) -> Any:
        """If a letter ends the server, save its outcome with the last settled state. Return the exit reason."""
        state, delivery = self._state, self.running or self._unsettled()
        if delivery is None or state.has_crashed or isinstance(reason, Superseded):
            return reason
        self.running = None
        state.is_in_once = True  # replies that may show the handler's change fail
        settled, extra_fields = last_settled(server)
        roll_back(state, extra_fields)
        state.extra_fields.pop(DELIVERING, None)  # the cause is known
        crash = reason if isinstance(reason, Crashed) else Crashed("ProcessExit", repr(reason), "")
        if delivery.refusal is not None:
            delivery.give_up(delivery.refusal.error, delivery.refusal.is_declared)
        else:
            error = crash.exception
            error = error if isinstance(error, Exception) else CallRefused(state.key, crash.kind, crash.text)
            delivery.fail(error, crash.trace, server.max_delivery_attempts)
        state.take_state(settled)
        state.has_crashed = True
        return TimerFailed(crash.kind, crash.text, crash.trace, crash.exception)

    def _unsettled(self) -> Delivery | None:
        """Return the letter whose handler has left a state that cannot be saved."""
        writes, delivery = self._state.pending_rows().unsettled, self._returned
        return delivery if writes is not None and delivery and delivery.letter.id in writes.consumed else None

    def on_end(self, _: Pid) -> None:
        """The process has exited. What it has not consumed stays in the store."""
        del current_scheduler().node_local[INBOXES][self._state]
        if self._timer is not None:
            cancel_timer(self._timer)
