"""The life cycle of a durable server: its state is loaded before ``init``, and saved before a reply shows a change.

    start ──> load ──> init ──> [ handler ──> settle ──> the state differs: commit it, and hold the reply until then ]*
                                                 └─────> it does not: reply, after the changes before it

Terms:

- The *fields* are the saved attributes. The *extra fields* are the other entries of the state.
- A *feature*, such as alarms or jobs, is an object of one server that keeps its entries in the extra fields. The
  server's *agenda* holds its features, and calls them when their work is due.
- To *settle* is to encode the state after a handler, and to queue it for a commit if it has changed.
- The *writer* is the node's one process that loads and commits states.

Rules:

- Loading takes no lock. Conflicts are detected at the write (optimistic concurrency): if another instance has committed
  a later change, the store refuses this one, this instance stops, and its held calls fail with NotSaved.
- A handler that raises leaves the last settled state.
- So does a call that is refused, unless the class sets ``roll_back_refusals`` to False: see rollback.py.
"""

import logging
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

from zmqcluster.core import (
    Call,
    Cast,
    CommitTracker,
    Exit,
    Stop,
    current_scheduler,
    exit_first,
    new_pair,
    put_first,
    runs_handler,
)
from zmqcluster.durable.alarms import TRACES, Alarms
from zmqcluster.durable.cleanup.retention import Retention
from zmqcluster.durable.indexes.maintenance import IndexingState
from zmqcluster.durable.jobs.attempt import AttemptEnded
from zmqcluster.durable.jobs.cancellation import CUTOFFS, CancelledStarts, SweepDue
from zmqcluster.durable.jobs.commands import sweep_starts
from zmqcluster.durable.jobs.host import ServerJobs, check_store
from zmqcluster.durable.jobs.outcomes import hint_own_inbox
from zmqcluster.durable.jobs.record import ENDED, FAILED
from zmqcluster.durable.mail.inbox import Inbox, InboxTurn, MailHint
from zmqcluster.durable.rows.declarations import changing_code, open_collections
from zmqcluster.durable.rows.stored_format import ROWS
from zmqcluster.durable.server.field_checks import UnannotatedAttributes, check_not_renamed
from zmqcluster.durable.server.lost_starts import MarkedStart, may_be_suspect
from zmqcluster.durable.server.rollback import RestartDue, keep_fields, roll_back, should_restart, take_down
from zmqcluster.durable.state.agenda import FORGOTTEN, AgendaDue
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.fields import DurableFields, convert
from zmqcluster.durable.state.saved_state import Forgotten, SavedState
from zmqcluster.durable.state.state_format import (
    ALARMS,
    DEADLINE,
    JOBS,
    MARKS,
    REPEATS,
    RETRIES,
    is_placeholder,
    next_wake_ms,
    split_entries,
)
from zmqcluster.durable.state.state_writer import (
    StateWriter,
    awake_servers,
    current_writer,
    handlers_time_left_s,
    report_lost_casts,
    report_lost_messages,
)
from zmqcluster.errors import NotSaved, Refusal, ServerExited, StateTooNew, UsageError
from zmqcluster.exits import BadReturn, Crashed, ExitReason, NameConflict, Shutdown, Superseded, is_expected
from zmqcluster.ids import Pid
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.otp.server.server_classes import attributes_of, set_attributes
from zmqcluster.otp.state_machine_events import TimeoutFired
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.lifecycle.shutdown import DUPLICATE, NO_QUORUM
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.stores.store import Key, Saved

log = logging.getLogger("zmqcluster.durable")

# A server whose state has one of these entries starts with that feature.
FEATURES: dict[str, Callable[[SavedState], Feature]] = {
    **dict.fromkeys((ALARMS, REPEATS, RETRIES[ALARMS], MARKS[ALARMS], TRACES), Alarms),
    **dict.fromkeys((JOBS, FAILED), ServerJobs),
    CUTOFFS: CancelledStarts,
    DEADLINE: Retention,
}

# What a handler cannot receive. The prefixes are those of the library's methods, such as a job's, and of system calls.
RESERVED_MESSAGES = (AgendaDue, AttemptEnded, Forgotten, InboxTurn, MailHint, RestartDue, SweepDue, TimeoutFired)
RESERVED_METHODS = ("@", "$")

# Exit reasons with which a cluster supervisor stops an instance that has, or may have, a duplicate. It must not drain.

LAST_COMMIT_S = 4.0  # for a worker whose slow handler has delayed its stop, from the end of that handler

# A state that was loaded before its server has a process. The last item is the time at which the load began.
LoadedState = tuple[StateWriter, Key, Saved, float]


# --- the start


async def load_state(server: Any, name: Any) -> None:
    """Give a durable server its state, before its ``init``. ``name`` is a str, or a Via such as registry.via(key)."""
    key = getattr(name, "key", name)
    if not isinstance(key, str) or not key:
        cls = type(server).__name__
        raise UsageError(f"the state of {cls} is saved under its name: write {cls}.start(name=...), not name={name!r}")
    fields = server._durable
    writer = current_writer()
    load = StateLoad()
    state = _state_class(fields)(fields, new_pair(Key, fields.kind, key), writer)
    server._attach_saved(state)
    writer.gate.load(state.store_key, load)
    await load.promise
    if may_be_suspect(fields, writer, state.store_key, load.saved):
        await state.mark_start(load.saved)
    state.restore(server, load.saved)
    if load.saved.state is not None and load.saved.version < fields.version:
        await state.convert(server, load.saved)


def restore_state(server: Any, loaded: LoadedState, register: Callable[[Pid], None] | None, pid: Pid) -> None:
    """Register a durable child, and give it a state that is loaded already. Called in its process, before ``init``."""
    if register is not None:
        register(pid)
    writer, key, saved, asked_s = loaded
    fields = server._durable
    state = _state_class(fields)(fields, key, writer)
    server._attach_saved(state)
    state.confirmed_s = asked_s
    state.restore(server, saved)


def _state_class(fields: DurableFields) -> type[ServerState]:
    """Return the class for the state of a server. Only a server that expires pays for that."""
    return ServerState if fields.forget_after_s is None else ExpiringState


class StateLoad:
    """Takes the writer's answer to a load. Unlike a future, it wakes its server without a callback of the loop."""

    __slots__ = ("done", "promise", "saved")
    saved: Saved

    def __init__(self) -> None:
        self.promise = current_scheduler().promise()
        self.done = self.promise.done

    def set_result(self, saved: Saved) -> None:
        self.saved = saved  # it is not the reply itself, because the node of a test copies replies
        self.promise.reply(None)

    def set_exception(self, error: BaseException) -> None:
        self.promise.fail(error)


class ServerState(IndexingState):
    """The state of one running server, in its attribute ``_saved``.

    Its base classes settle changes, hold replies, and serve features and indexes. This one adds the start and the end.
    """

    __slots__ = ("_before_init", "_marked_start")
    fields: DurableFields
    writer: StateWriter  # pyright: ignore[reportIncompatibleVariableOverride]

    def __init__(self, fields: DurableFields, key: Key, writer: StateWriter) -> None:
        CommitTracker.__init__(self, fields, key, writer)
        self._agenda = None
        self._end_error = None
        self._before_init: dict[str, bytes] | None = None  # the loaded fields, for ``check_init``
        self._marked_start: MarkedStart | None = None

    # --- before ``init``

    async def mark_start(self, saved: Saved) -> None:
        """Commit that a suspect start begins, so that the next one learns of its loss. See ``MarkedStart.begin``."""
        self._marked_start = MarkedStart(self.writer, self.store_key, self.pid)
        await self._marked_start.begin(saved)

    def restore(self, server: Any, saved: Saved) -> None:
        """Set the fields of ``server`` to what was saved, or to their defaults."""
        self.writer.check_stores()
        fields = self.fields
        if fields.has_jobs:
            check_store(self)
        if fields.indexes or fields not in self.writer.indexes.classes:
            self._host_indexes(fields)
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
        if self.extra_fields and version == fields.version:
            check_not_renamed(fields, server, state, self.extra_fields, self.store_key.name)
        self.start_from(revision, fields.unchanged(server, self.extra_fields, state))
        if version == fields.version:  # else ``convert`` follows
            if fields.collections or ROWS in self.extra_fields:
                open_collections(self, fields)
            if fields.indexes and not is_placeholder(state):  # a placeholder has no entries in the indexes
                self.assume_entries(server, state)
        if fields.has_init:
            self._before_init = fields.encoded_fields(server)

    def _host_indexes(self, fields: DurableFields) -> None:
        """Tell the node which indexes this class has, and have the next commit write the server's entries in them."""
        self.writer.indexes.host(fields)
        if fields.indexes:
            self.writer.indexes.store_for(fields.indexes[0].place, is_open=True)
            self.rewrite_entries()

    async def convert(self, server: Any, saved: Saved) -> None:
        """Run ``code_change`` on a state that an older version of the class has saved."""
        self.start_from(saved.revision, saved.state or b"")  # forces a save, which adds missing field names
        await convert(server, self.extra_fields, saved.version, changing_code(server))
        self._before_init = self.fields.encoded_fields(server) if self.fields.has_init else None

    # --- after ``init``

    def begin(self, server: Any) -> None:
        """Save what ``init`` has changed, and all changes from now on."""
        if self._marked_start is not None:
            self._marked_start.end()
        if self._before_init:
            self.check_init(server)
        if self.rows is not None and self.rows.reads is not None:
            self.rows.reads.check(None)
        if self.extra_fields:
            saved_names = (*self.extra_fields, *self.extra_fields.get(ROWS, ()))
            self.fields.warn_of_unknown(saved_names, self.store_key.name)
        self.writer.add(self)
        self.hide(server)  # from the garbage collector
        if self.writer.orphaned_casts:  # these were left in the mailboxes of crashed instances
            casts = self.writer.orphaned_casts.pop(self.store_key, None)
            if casts:
                put_first(casts)
        if self.extra_fields or self._agenda is not None:
            self._begin_features()
        self.settle(server, None, None)
        self.has_begun = True
        if self.fields.unannotated:
            self.unannotated = UnannotatedAttributes(server, self.fields.unannotated)
        # This node has forgotten a state since this one was loaded, and it may have been this one.
        if self.is_stored and self.confirmed_s <= self.writer.forgotten_s:
            self.check_now()

    def check_init(self, server: Any) -> None:
        """Raise UsageError if ``init`` has erased a saved field. It does nothing once the server has begun."""
        if self._before_init:
            self.fields.check_kept(self._before_init, server)
            self._before_init = None

    def _begin_features(self) -> None:
        """Start the features that the state has entries of, and those that ``init`` has used."""
        if self._agenda is not None:
            self._agenda.hide()  # from the garbage collector
        for entry, feature_class in FEATURES.items():
            if entry in self.extra_fields:
                self.feature(feature_class)
        if self._agenda is not None:
            for feature in self._agenda.features.values():
                feature.begin()
        if ENDED in self.extra_fields:  # a letter to ``handle_job_ended`` may wait in the inbox
            hint_own_inbox(self)

    def restore_unknown(self, server: Any) -> None:
        """Adopt the new class of a running server, with the saved values of fields that the old class did not know."""
        fields: DurableFields = server._durable
        self._host_indexes(fields)
        fields.restore_unknown(server, self.extra_fields)
        self.unannotated = UnannotatedAttributes(server, fields.unannotated) if fields.unannotated else None
        awake_servers(self.store_key.kind).classes[fields] = None

    def is_reserved(self, message: object) -> bool:
        """Return whether ``receive`` must leave a message in the mailbox, because the server's own work needs it.

        The core calls this for each message that a handler may take. Most are sent once, and their feature then waits.
        """
        if isinstance(message, Call | Cast):
            return (message.method or "").startswith(RESERVED_METHODS)
        if isinstance(message, Exit):
            return message.pid == self.writer.pid
        return isinstance(message, RESERVED_MESSAGES)

    # --- a call that is refused; the core calls these methods

    def on_refusal(self, server: Any, call: Call | None, refusal: Refusal) -> None:
        was_raised = refusal.__traceback__ is not None  # else the handler has failed some other call, which waited
        if not was_raised or not self.fields.roll_back_refusals or self.has_crashed:
            return
        if roll_back(self, server) and not self.is_restarting and should_restart(self, server, call):
            self.is_restarting = True
            put_first([RestartDue()], self.pid)

    async def restart(self, server: Any) -> Any:
        """Handle ``RestartDue``, and return what ``init`` returns."""
        self.unannotated = None
        attributes = attributes_of(server)
        await take_down(self, server)
        self._before_init = self.fields.encoded_fields(server)
        alarms = self.find(Alarms)
        try:
            with nullcontext() if alarms is None else alarms.in_init():
                result = await server._init_again()
            self.check_init(server)
        except BaseException:
            set_attributes(server, attributes | attributes_of(server))  # ``terminate`` follows, and needs them
            raise
        self.is_restarting = False
        if self.fields.unannotated:
            self.unannotated = UnannotatedAttributes(server, self.fields.unannotated)
        return result

    def on_shared_call(self, server: Any) -> None:
        """A call begins while something besides the process refers to the server, or to the value of a field."""
        self.kept_objects = keep_fields(server)

    # --- the store's answers

    def on_answer(self, answer: bool | Exception | None, *, is_unsure: bool = False) -> None:
        """Take the result of a commit. Unless it is True, the server ends.

        Args:
            answer: an exception if the commit has failed; False or None if another instance has a later state.
            is_unsure: the commit that has failed may have taken effect all the same.
        """
        CommitTracker.on_answer(self, answer)
        if isinstance(answer, Exception):
            reason = reason_of(answer)
            problem = ServerExited(self.pid, reason) if is_unsure else answer
            self._end(problem, reason)
        elif not answer:
            if self._agenda is not None:
                self._agenda.on_superseded()
            # A restart would run ``init``, which may create the state again, although only a grant had woken it.
            is_forgotten = self.writer.gate.take_announcement(self.store_key)
            lost_count = 0 if self.is_refused or self.has_forgotten_itself else self.count_lost_messages()
            if lost_count:
                report_lost_messages(*self.store_key, lost_count)
            self._end(NotSaved(*self.store_key), FORGOTTEN if is_forgotten else Superseded(*self.store_key))

    def _end(self, problem: Exception, reason: ExitReason) -> None:
        """Fail the held calls, and end the server before its next message."""
        self._end_error = ServerExited(self.pid, reason)
        self.on_refused(problem, self._end_error if isinstance(problem, NotSaved) else problem)
        if self.is_awake:
            self.writer.refused[self.store_key] = self
        self.writer.remove(self)
        exit_first(self.writer.pid, self.pid, reason)

    # --- the end; the core calls these methods

    def may_drain(self, reason: Shutdown, is_linked: bool) -> bool:
        """Return whether the server handles the messages in its mailbox before it exits."""
        if reason in (DUPLICATE, NO_QUORUM) or self._end_error is not None:
            return False
        return not is_linked or is_stopping()  # otherwise nothing enforces a deadline for the drain

    def may_delay_stop(self) -> bool:
        """Return whether a worker whose ``shutdown_s`` is over gets more time, because its node can still wait."""
        has_just_returned = self.writer.now_s() - self.used_s < LAST_COMMIT_S
        return handlers_time_left_s(self.store_key.kind) > 0 and (runs_handler(self.pid) or has_just_returned)

    def on_casts_left(self, casts: list[Any], reason: Any) -> None:
        """Keep or report the plain casts left in the mailbox at exit. Their senders do not retry them."""
        if isinstance(reason, Crashed | BadReturn):
            self.writer.orphaned_casts.keep(self.store_key, casts)
        else:
            report_lost_casts(self.store_key.kind, self.key, len(casts), f"it has exited with {reason!r}")

    def on_exit(self) -> None:
        """Clean up after the process has exited, if ``begin`` was called."""
        self.show()  # to the garbage collector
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
        is_committed = not self.has_unsaved() and not self.is_refused
        if is_committed and self.rows is not None and self.rows.reads is None:  # a task may still have a Log or a Table
            self.rows = None  # this cycle would keep the encoded state until a full collection


class ExpiringState(ServerState):
    """The state of a class with ``forget_after_s``. Each change saves a new deadline, after which it is deleted."""

    __slots__ = ()

    def restore(self, server: Any, saved: Saved) -> None:
        """Restore the fields. If the deadline has passed, the defaults of new fields do not count as a change.

        Otherwise each deploy that adds a field would give all states a new deadline.
        """
        super().restore(server, saved)
        fields = self.fields
        entries = self.extra_fields
        is_due = DEADLINE in entries and entries[DEADLINE][0] <= self.writer.clock.unix_ms()
        if not is_due:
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


# --- around the handlers of the class


def handle_info(server: Any, message: Any) -> Any:
    """Pass a message to the feature that it is meant for, or else to the server's own ``handle_info``."""
    state: ServerState = server._saved
    if isinstance(message, InboxTurn):
        return state.feature(Inbox).on_turn(server)
    if isinstance(message, AttemptEnded):
        return state.feature(ServerJobs).on_attempt_ended(message.attempt)
    if isinstance(message, AgendaDue):
        return state.agenda.on_due(server, message)
    if isinstance(message, MailHint):
        return state.feature(Inbox).on_hint()
    if isinstance(message, SweepDue):
        return sweep_starts(state)
    if isinstance(message, Exit) and message.pid == state.writer.pid:
        # The server is idle, or its state was refused. It must stop even though it traps exits.
        return Stop(message.reason)
    if isinstance(message, RestartDue):
        return state.restart(server)
    if isinstance(message, Forgotten):
        return _stop_after_check(state) if state.has_unsaved() else state.on_answer(False)
    return server.handle_info(message)


async def _stop_after_check(state: ServerState) -> None:
    """Stop a server that has forgotten itself. Its last reply is held behind a revision check that is under way."""
    await state.wait()
    if not state.is_refused:
        state.on_answer(False)


def begin_to_end(server: Any, message: Any, reason: Any) -> Any:
    """Note why a server ends, and return its exit reason. Called before ``terminate``, with the last message."""
    state: ServerState = server._saved
    state.unannotated = None  # ``terminate`` may assign them
    if state._agenda is not None:
        reason = state._agenda.on_end(server, reason)
    if not is_expected(reason):
        state.on_crashed()
    is_ordered = isinstance(reason, Shutdown | Superseded)
    is_own_work = isinstance(reason, TimerFailed) or isinstance(message, AgendaDue | InboxTurn)
    state.ends_by_itself = not is_ordered and not is_own_work
    return reason


async def wait_until_saved(server: Any, reason: Any) -> None:
    """Commit the last changes of a durable server that is stopping."""
    state: ServerState | None = getattr(server, "_saved", None)
    if state is None:  # it has ended before its load began
        return
    state.unannotated = None  # ``terminate`` may have assigned them
    is_duplicate = reason == DUPLICATE or isinstance(reason, NameConflict)
    if is_expected(reason) and reason != FORGOTTEN:  # a crash leaves the last settled state
        state.check_init(server)  # ``begin`` was not called if ``init`` has returned Ignore or Stop
        if state.is_restarting:  # a stop has come first, and ``terminate`` may have saved what was refused
            roll_back(state, server)
        # If another instance may be running, a change by a feature would make that instance stale.
        may_have_rival = is_duplicate or reason == NO_QUORUM
        if state._agenda is not None and not may_have_rival:
            for feature in state._agenda.features.values():
                feature.on_shutdown(reason)
        state.settle(server, None, None)
    if state.has_unsaved():
        await state.wait()
    if is_duplicate:
        state.writer.on_duplicate_ended()
