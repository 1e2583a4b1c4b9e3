"""Life cycle of a durable server: its state is loaded before ``init``, and saved before a reply shows a change of it.

    start ──> load ──> init ──> [ handler ──> settle ──> the state differs: Committer.save, hold the reply ]*
                                                 └─────> it does not: reply, after the changes before it

Loading takes no lock. Conflicts are detected at the write (optimistic concurrency): if another instance has committed a
later change, the store refuses this one, this instance stops, and its held calls fail with NotSaved. A handler that
raises leaves the last settled state.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from zmqcluster.core import (
    Call,
    CommitTracker,
    Exit,
    Stop,
    current_scheduler,
    exit_first,
    new_pair,
    put_first,
)
from zmqcluster.errors import NotSaved, Refusal, ServerExited, StateTooNew, UsageError
from zmqcluster.exits import BadReturn, Crashed, ExitReason, NameConflict, Shutdown, Superseded, is_expected
from zmqcluster.ids import Pid
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.otp.durable.agenda import AgendaDue, Feature
from zmqcluster.otp.durable.alarms import TRACES, Alarms
from zmqcluster.otp.durable.fields import DurableFields
from zmqcluster.otp.durable.indexes.server_entries import (
    assume_entries,
    attach_entries,
    rewrite_entries,
    update_entries,
)
from zmqcluster.otp.durable.jobs.attempt import AttemptEnded
from zmqcluster.otp.durable.jobs.end_letters import hint_own_inbox
from zmqcluster.otp.durable.jobs.host import ServerJobs, check_store
from zmqcluster.otp.durable.jobs.record import ENDED, FAILED, JOBS
from zmqcluster.otp.durable.letters.inbox import Inbox, InboxTurn, MailHint
from zmqcluster.otp.durable.lost_casts import report_lost_casts
from zmqcluster.otp.durable.refusals import on_refusal
from zmqcluster.otp.durable.retention.retention import Retention
from zmqcluster.otp.durable.rows.declarations import open_collections
from zmqcluster.otp.durable.rows.stored_format import ROWS
from zmqcluster.otp.durable.saved_state import Forgotten, SavedState
from zmqcluster.otp.durable.state_format import (
    ALARMS,
    DEADLINE,
    MARKS,
    REPEATS,
    RETRIES,
    is_placeholder,
    next_wake_ms,
    split_entries,
)
from zmqcluster.otp.durable.state_writer import StateWriter, awake_servers, current_writer
from zmqcluster.otp.durable.unknown_attributes import convert, restore_unknown, warn_of_unknown
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.current_test import CURRENT
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.stores.store import Key, Saved

__all__ = [
    "DUPLICATE", "NO_QUORUM", "LoadedState", "ServerState",
    "begin_to_end", "handle_info", "load_state", "restore_state", "wait_until_saved",
]

# A server whose state has one of these entries starts with that feature.
FEATURES: dict[str, Callable[[SavedState], Feature]] = {
    **dict.fromkeys((ALARMS, REPEATS, RETRIES[ALARMS], MARKS[ALARMS], TRACES), Alarms),
    **dict.fromkeys((JOBS, FAILED), ServerJobs),
    DEADLINE: Retention,
}

# Exit reasons with which a cluster supervisor stops an instance that has, or may have, a duplicate. It must not drain.
DUPLICATE, NO_QUORUM = Shutdown("duplicate"), Shutdown("no quorum")

LoadedState = tuple[StateWriter, Key, Saved, float]  # before its server has a process; and when the load began


class StateLoad:
    """Takes the answer of the state writer. Unlike a future, it wakes its server without a callback of the loop."""

    __slots__ = ("done", "promise", "saved")
    saved: Saved

    def __init__(self) -> None:
        self.promise = current_scheduler().promise()
        self.done = self.promise.done

    def set_result(self, saved: Saved) -> None:
        self.saved = saved  # a test's node would copy a reply
        self.promise.reply(None)

    def set_exception(self, error: BaseException) -> None:
        self.promise.fail(error)


async def load_state(server: Any, name: Any) -> None:
    """Give a durable server its state, before its ``init``. ``name`` is a str, or a Via such as registry.via(key)."""
    key = getattr(name, "key", name)
    if not isinstance(key, str) or not key:
        cls = type(server).__name__
        raise UsageError(f"the state of {cls} is saved under its name: write {cls}.start(name=...), not name={name!r}")
    fields, writer, load = server._durable, current_writer(), StateLoad()
    state = server._saved = _state_class(fields)(fields, new_pair(Key, fields.kind, key), writer)
    writer.gate.load(state.store_key, load)
    await load.promise
    state.restore(server, load.saved)
    if load.saved.state is not None and load.saved.version < fields.version:
        await state.convert(server, load.saved)


def restore_state(server: Any, loaded: LoadedState, register: Callable[[Pid], None] | None, pid: Pid) -> None:
    """Register a durable child, and give it its state. Called as the new process, before its ``init``."""
    if register is not None:
        register(pid)
    writer, key, saved, asked_s = loaded
    state = server._saved = _state_class(server._durable)(server._durable, key, writer)
    state.confirmed_s = asked_s
    state.restore(server, saved)


class ServerState(SavedState):
    """The state of a server, as the core and the state writer see it."""

    __slots__ = ("_before_init",)
    fields: DurableFields
    writer: StateWriter  # pyright: ignore[reportIncompatibleVariableOverride]
    update_entries, attach_entries = update_entries, attach_entries  # for the core

    def __init__(self, fields: DurableFields, key: Key, writer: StateWriter) -> None:
        CommitTracker.__init__(self, fields, key, writer)
        self._agenda = self._end_error = None
        self._before_init: dict[str, bytes] | None = None  # fields that were loaded

    async def convert(self, server: Any, saved: Saved) -> None:
        """Run ``code_change`` on a state that an older version of the class has saved."""
        self.start_from(saved.revision, saved.state or b"")  # forces a save, which adds missing field names
        await convert(server, self.extra_fields, saved.version)
        self._before_init = self.fields.encoded_fields(server) if self.fields.has_init else None

    def restore(self, server: Any, saved: Saved) -> None:
        """Set the fields of ``server`` to what was saved, or to their defaults."""
        self.writer.check_stores()
        fields = self.fields
        if fields.has_jobs:
            check_store(self)
        if fields.indexes or fields not in self.writer.indexes.classes:
            self._host(fields)
        revision, version, state = saved
        if state is None:
            fields.set_defaults(server)
            self.start_from(revision, fields.first_state)  # a server that has changed nothing is not saved
            if fields.collections:
                open_collections(self, fields)
            return
        self.is_stored = True
        if version > fields.version:
            raise StateTooNew(self.store_key.kind, self.store_key.name, version, fields.version)
        self.extra_fields = fields.load(server, state, self.store_key.name)
        self.start_from(revision, fields.unchanged(server, self.extra_fields, state))
        if (fields.collections or ROWS in self.extra_fields) and version == fields.version:
            open_collections(self, fields)
        if fields.indexes and version == fields.version and not is_placeholder(state):  # which has no entries
            assume_entries(self, server, state)
        if fields.has_init:  # remember the fields before ``init``, see ``check_kept``
            self._before_init = fields.encoded_fields(server)

    def _host(self, fields: DurableFields) -> None:
        self.writer.indexes.host(fields)
        if fields.indexes:
            self.writer.indexes.store_for(fields.indexes[0].place, is_open=True)
            rewrite_entries(self)

    def restore_unknown(self, server: Any) -> None:
        """Give a server whose class has changed the saved values of fields that its old class did not know."""
        self._host(server._durable)
        restore_unknown(server, self.extra_fields)
        awake_servers(self.store_key.kind).classes[server._durable] = None

    def begin(self, server: Any) -> None:
        """Save what ``init`` has changed, and all changes from now on."""
        if self._before_init:
            self.check_init(server)
        if self.rows is not None and self.rows.reads is not None:
            self.rows.reads.check(None)
        if self.extra_fields:
            warn_of_unknown(server, self.extra_fields, self.store_key.name)
        self.writer.add(self)
        self.hide(server)
        if self.extra_fields or self._agenda is not None:
            self._begin_features()
        self.settle(server, None, None)
        self.has_begun = True
        if self.is_stored and self.confirmed_s <= self.writer.forgotten_s:  # it may be the one that was forgotten
            self.check_now()
        if self.writer.orphaned_casts and (casts := self.writer.orphaned_casts.pop(self.store_key, None)):
            put_first(casts)

    def _begin_features(self) -> None:
        if self._agenda is not None:  # ``init`` has made it
            self._agenda.hide()
        for entry, feature in FEATURES.items():
            if entry in self.extra_fields:
                self.feature(feature)
        for each in () if self._agenda is None else self._agenda.features.values():
            each.begin()
        if ENDED in self.extra_fields:
            hint_own_inbox(self)

    def check_init(self, server: Any) -> None:
        """Raise UsageError if ``init`` has erased a saved field. It does nothing once the server has begun."""
        if self._before_init:
            self.fields.check_kept(self._before_init, server)
            self._before_init = None

    def on_exit(self) -> None:
        """Clean up after the process has exited. The core calls it if ``begin`` was called."""
        self.show()
        self.writer.remove(self)
        if self._end_error is not None:
            if self.writer.refused.get(self.store_key) is self:
                del self.writer.refused[self.store_key]
            self.fail_held(self._end_error, self._end_error)
        elif self.has_unsaved() and node().links is not None:  # another node may load the state before this commit
            error = ServerExited(self.pid, Shutdown("before the store has answered"))
            self.fail_held(error, error)
        if self.is_in_once:
            self.fail_withheld(ServerExited(self.pid, Shutdown("in the middle of a once() call")))
        if self._agenda is not None:
            self._agenda.on_exit()
            self._agenda = None  # the garbage collector does not see this cycle

    def may_drain(self, reason: Shutdown, is_linked: bool) -> bool:
        """Whether the server drains its mailbox before it exits. It does only if something enforces a deadline."""
        return reason not in (DUPLICATE, NO_QUORUM) and self._end_error is None and (not is_linked or is_stopping())

    def on_casts_left(self, casts: list[Any], reason: Any) -> None:
        """Keep or report the plain casts left in the mailbox at exit. Their senders do not retry them."""
        if isinstance(reason, Crashed | BadReturn):
            self.writer.orphaned_casts.keep(self.store_key, casts)
        else:
            report_lost_casts(self.store_key.kind, self.key, len(casts), f"it has exited with {reason!r}")

    # --- the state writer

    def on_answer(self, answer: bool | Exception | None, *, is_unsure: bool = False) -> None:
        CommitTracker.on_answer(self, answer)
        if isinstance(answer, Exception):
            reason = reason_of(answer)
            self._end(ServerExited(self.pid, reason) if is_unsure else answer, reason)
        elif not answer:
            if self._agenda is not None:
                self._agenda.on_superseded()
            self._end(NotSaved(*self.store_key), Superseded(*self.store_key))

    def _end(self, problem: Exception, reason: ExitReason) -> None:
        """End the server: another instance has saved a later state, or the store refuses this one."""
        self._end_error = ServerExited(self.pid, reason)
        self.on_refused(problem, self._end_error if isinstance(problem, NotSaved) else problem)
        if self.is_awake:
            self.writer.refused[self.store_key] = self
        self.writer.remove(self)
        exit_first(self.writer.pid, self.pid, reason)


class ExpiringState(ServerState):
    """The state of a class with ``forget_after_s``. Each change carries its deadline; other classes pay nothing."""

    __slots__ = ()

    def restore(self, server: Any, saved: Saved) -> None:
        """At the deadline, the defaults of new attributes are no change, or each such deploy would begin a period."""
        super().restore(server, saved)
        fields, entries = self.fields, self.extra_fields
        if DEADLINE not in entries or entries[DEADLINE][0] > self.writer.clock.unix_ms():
            return
        fixed = {*fields.defaults, *split_entries(saved.state or b"")}  # a factory may be random, so its value is saved
        if saved.version == fields.version and fields.names_set <= fixed:
            values = {name: vars(server)[name] for name in fields.names}
            self.start_from(saved.revision, fields.encode({**entries, **values}))

    def begin(self, server: Any) -> None:
        self.feature(Retention)
        super().begin(server)

    def take_state(self, server: Any) -> None:
        if self.has_changed(server):
            self.feature(Retention).begin_period()
            super().take_state(server)

    def next_wake_ms(self) -> int | None:
        return next_wake_ms(self.extra_fields)


class RefusalState(ServerState):
    """The state of a class with ``roll_back_refusals``, or of one that a test may warn of; others pay nothing."""

    __slots__ = ("undo_log",)

    def __init__(self, fields: DurableFields, key: Key, writer: StateWriter) -> None:
        super().__init__(fields, key, writer)
        self.undo_log = [] if fields.roll_back_refusals else None

    def take_state(self, server: Any) -> None:
        super().take_state(server)
        if self.undo_log:
            self.undo_log.clear()

    def settle(self, server: Any, call: Call | None, reply: Any) -> bool:
        if type(reply) is Refusal:
            on_refusal(self, server, reply)
        return CommitTracker.settle(self, server, call, reply)


class ExpiringRefusalState(RefusalState, ExpiringState):
    __slots__ = ()


def _state_class(fields: DurableFields) -> type[ServerState]:
    if fields.roll_back_refusals or (CURRENT and fields.roll_back_refusals is None):
        return RefusalState if fields.forget_after_s is None else ExpiringRefusalState
    return ServerState if fields.forget_after_s is None else ExpiringState


# --- around the user's handlers: see native/process/durable_server.pxi


def handle_info(server: Any, message: Any) -> Any:
    """``handle_info`` of a durable server."""
    state: ServerState = server._saved
    if isinstance(message, InboxTurn):
        return state.feature(Inbox).on_turn(server)
    if isinstance(message, AttemptEnded):
        return state.feature(ServerJobs).on_attempt_ended(message.attempt)
    if isinstance(message, AgendaDue):
        return state.agenda.on_due(server, message)
    if isinstance(message, MailHint):
        return state.feature(Inbox).on_hint()
    if isinstance(message, Exit) and message.pid == state.writer.pid:  # it is idle, or its state was refused
        return Stop(message.reason)  # also if it traps exits
    if isinstance(message, Forgotten):
        return state.on_answer(False)
    return server.handle_info(message)


def begin_to_end(server: Any, message: Any, reason: Any) -> Any:
    """Called before ``terminate``, with the message that has ended the server. Return its exit reason."""
    state: ServerState = server._saved
    if state._agenda is not None:
        reason = state._agenda.on_end(server, reason)
    if not is_expected(reason):
        state.has_crashed = True
    is_ordered = isinstance(reason, Shutdown | Superseded)
    is_own_message = isinstance(message, AgendaDue | InboxTurn)
    state.ends_by_itself = not (is_ordered or isinstance(reason, TimerFailed) or is_own_message)
    return reason


async def wait_until_saved(server: Any, reason: Any) -> None:
    """Commit the last changes of a durable server that is stopping."""
    state: ServerState | None = getattr(server, "_saved", None)  # None: its state could not be loaded
    if state is None:
        return
    if state.has_begun and (count := server._count_postponed_casts()):
        why = f"it had postponed them, and has exited with {reason!r}"
        report_lost_casts(state.store_key.kind, state.key, count, why)
    is_duplicate = reason == DUPLICATE or isinstance(reason, NameConflict)
    if is_expected(reason):  # a crash leaves the last good state
        state.check_init(server)  # which may have returned Ignore or Stop
        if state._agenda is not None and not is_duplicate and reason != NO_QUORUM:  # a change makes the other stale
            for feature in state._agenda.features.values():
                feature.on_shutdown(reason)
        state.settle(server, None, None)
    if state.has_unsaved():
        await state.wait()
    if is_duplicate:
        state.writer.on_duplicate_ended()
