"""State of one durable server: loaded before its ``init``, and saved before a reply shows a change of it.

    start ──> load ──> init ──> [ handler ──> settle ──> the state differs: StateWriter.save, hold the reply ]*
                                                 └─────> it does not: reply, after the changes before it

Loading takes no lock. Conflicts are detected at the write (optimistic concurrency): if another instance has committed a
later change, the store refuses this one, this instance stops, and its held calls fail with NotSaved. A handler that
raises leaves the last settled state.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Any

from zmqcluster.core import (
    CommitTracker,
    UndroppableMessage,
    current_scheduler,
    exit_first,
    new_pair,
    put_first,
)
from zmqcluster.errors import NotSaved, ProcessExit, ServerExited, StateTooNew, UsageError
from zmqcluster.exits import BadReturn, Crashed, ExitReason, Shutdown, Superseded
from zmqcluster.ids import Pid
from zmqcluster.otp.durable.alarm_tables import ALARMS, TIMEOUTS, next_wake_ms
from zmqcluster.otp.durable.alarm_timers import Alarms, begin_alarms
from zmqcluster.otp.durable.awake_servers import awake_servers
from zmqcluster.otp.durable.fields import DurableFields
from zmqcluster.otp.durable.jobs.server_jobs import ServerJobs, check_store, jobs_of
from zmqcluster.otp.durable.jobs.stored_format import JOBS
from zmqcluster.otp.durable.lost_casts import lost_casts
from zmqcluster.otp.durable.pending_rows import PendingRows
from zmqcluster.otp.durable.reply_rows import ReplyRows
from zmqcluster.otp.durable.rows.versions import open_collections
from zmqcluster.otp.durable.state_writer import StateWriter, current_writer
from zmqcluster.otp.durable.unknown_attributes import convert, restore_unknown, warn_of_unknown
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.stores.store import Key, Saved

__all__ = ["DUPLICATE", "Forgotten", "LoadedState", "SavedState", "load_state", "restore_state"]

# Exit reasons with which a cluster supervisor stops an instance that has, or may have, a duplicate. It must not drain.
DUPLICATE, NO_QUORUM = Shutdown("duplicate"), Shutdown("no quorum")

LoadedState = tuple[StateWriter, Key, Saved, float]  # before its server has a process; and when the load began


class Forgotten(UndroppableMessage):
    """The server has forgotten itself in its last handler."""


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
    state = server._saved = SavedState(fields, new_pair(Key, fields.kind, key), writer)
    writer.load(state.store_key, load)
    await load.promise
    state.restore(server, load.saved)
    if load.saved.state is not None and load.saved.version < fields.version:
        await state.convert(server, load.saved)


def restore_state(server: Any, loaded: LoadedState, register: Callable[[Pid], None] | None, pid: Pid) -> None:
    """Register a durable child, and give it its state. Called as the new process, before its ``init``."""
    if register is not None:
        register(pid)
    writer, key, saved, asked_s = loaded
    state = server._saved = SavedState(server._durable, key, writer)
    state.confirmed_s = asked_s
    state.restore(server, saved)


class SavedState(CommitTracker):
    """The persistent state of a running server. The base class holds the last state and the waiting replies."""

    __slots__ = ("_before_init", "_end_error", "alarms", "jobs", "replies")

    def __init__(self, fields: DurableFields, key: Key, writer: StateWriter) -> None:
        CommitTracker.__init__(self, fields, key, writer)
        self._end_error: ServerExited | None = None  # for calls after a refused change: replies may show that change
        self._before_init: dict[str, bytes] | None = None  # fields that were loaded
        self.alarms: Alarms | None = None  # until the server has one
        self.jobs: ServerJobs | None = None  # until the server has one
        self.replies: ReplyRows | None = None  # until its first ``once`` call on a store with rows

    # --- the server

    @property
    def key(self) -> str:
        """The name under which the state is saved, unique within its kind."""
        name: str = self.store_key.name
        return name

    @property
    def has_forgotten_itself(self) -> bool:
        """Whether its running handler has deleted the state: see ``end_after_handler``."""
        return self.confirmed_s == math.inf

    def pending_rows(self) -> PendingRows:
        """Return the rows and mail that wait for a commit. Only a server that calls this pays for them."""
        if self.rows is None:
            self.rows = PendingRows(self)
            self.writer.row_sweep.kinds.add(self.store_key.kind)
        rows: PendingRows = self.rows
        return rows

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
        if (fields.collections or self.extra_fields) and version == fields.version:
            open_collections(self, fields)
        if fields.has_init:  # remember the fields before ``init``, see ``check_kept``
            self._before_init = fields.encoded_fields(server)

    def restore_unknown(self, server: Any) -> None:
        """Give a server whose class has changed the saved values of fields that its old class did not know."""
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
        begin_alarms(self)
        if JOBS in self.extra_fields:
            jobs_of(self).begin()
        self.settle(server, None, None)
        self.has_begun = True
        if self.is_stored and self.confirmed_s <= self.writer.forgotten_s:  # it may be the one that was forgotten
            self.check_now()
        self.writer.orphaned_casts.give(self.store_key)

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
        if self.alarms is not None:
            self.alarms.end()
        if self.replies is not None:
            self.replies.close()
        if self.jobs is not None:
            jobs, self.jobs = self.jobs, None  # the garbage collector does not see this cycle
            jobs.on_exit(self.has_crashed and self._end_error is None and not self.has_unsaved())

    def may_drain(self, reason: Shutdown, is_linked: bool) -> bool:
        """Whether the server drains its mailbox before it exits. It does only if something enforces a deadline."""
        return reason not in (DUPLICATE, NO_QUORUM) and self._end_error is None and (not is_linked or is_stopping())

    def on_casts_left(self, casts: list[Any], reason: Any) -> None:
        """Keep or report the plain casts left in the mailbox at exit. Their senders do not retry them."""
        if isinstance(reason, Crashed | BadReturn):
            self.writer.orphaned_casts.keep(self.store_key, casts)
        else:
            lost_casts().report(self.store_key.kind, self.key, len(casts), f"it has exited with {reason!r}")

    def end_after_handler(self) -> None:
        """The running handler has deleted the saved state. Its reply is sent, and nothing more is saved."""
        self.on_deleted()
        put_first([Forgotten()])

    def restart_timers(self) -> None:
        """The wall clock has jumped: start the timers of alarms and timeouts again."""
        if self.alarms is not None:
            self.alarms.restart_timers()
        if self.jobs is not None:
            self.jobs.wake()
        if TIMEOUTS in self.extra_fields and (server := current_scheduler().server_of(self.pid)) is not None:
            server._restart_timeouts(self.pid)

    # --- timeouts of a state machine: {name: (Unix time in ms, content)}

    def set_timeout(self, name: str, delay_s: float, content: Any) -> None:
        """Save when a timeout is due, and the content of its event."""
        self.put(TIMEOUTS, name, (self.writer.clock.unix_ms_after(delay_s), content))

    def drop_timeout(self, name: str) -> None:
        self.put(TIMEOUTS, name, None)

    def timeouts(self) -> list[tuple[str, float, Any]]:
        """Return name, remaining seconds and content of each timeout, the earliest first."""
        timeouts = sorted(self.extra_fields.get(TIMEOUTS, {}).items(), key=lambda entry: int(entry[1][0]))
        now_ms = self.writer.clock.unix_ms()
        return [(name, max(0, due_ms - now_ms) / 1000, content) for name, (due_ms, content) in timeouts]

    def put(self, table: str, name: str, value: Any) -> None:
        """Set an entry of a table in the extra fields; None removes it. An empty table is not saved."""
        entries = self.extra_fields.setdefault(table, {})
        entries.pop(name, None)
        if value is not None:
            entries[name] = value
        if not entries:
            del self.extra_fields[table]

    def next_wake_ms(self) -> int | None:
        """Return when a server that sleeps must be started again."""
        entries = self.extra_fields  # this is called at each change of a server with rows or mail
        return next_wake_ms(entries) if ALARMS in entries or TIMEOUTS in entries else None

    # --- waiting for the store

    async def save_now(self, server: Any) -> None:
        """Commit the current state, or check its revision. If it is stale the server exits, even if it traps exits."""
        if self.rows is not None and self.rows.created is not None:
            raise UsageError("saved() would commit half of a code_change: its change is committed when it has returned")
        if self.is_in_once:
            raise UsageError(
                "saved() would commit a once() call without its reply, or a part of a message of on_commit() or "
                "enqueue(), so it could count twice: "
                'call zc.set_alarm("receipt", 0) instead, and do the rest in handle_info'
            )
        self.settle(server, None, None)
        if not self.has_forgotten_itself:
            await self.is_current()
        if self._end_error is not None:
            raise ProcessExit(self._end_error.reason)

    async def is_current(self) -> bool:
        """Check the revision. If another instance has committed a later state or it was deleted, this one stops."""
        if self._end_error is not None:
            return False
        confirmed = current_scheduler().promise()
        self.confirm(confirmed)
        try:
            await confirmed
        except Exception:  # the error of ``on_answer``, with which the server ends
            return False
        return True

    async def wait(self) -> None:
        """Wait until all changes are committed or refused."""
        if self.has_unsaved():
            await self.notify_when_saved(asyncio.get_running_loop().create_future())

    # --- the state writer

    def is_kept_by(self, pid: Pid) -> bool:
        """Whether ``pid`` is the process that ends this server when it is idle, or when its state is refused."""
        return bool(pid == self.writer.pid)

    def on_answer(self, answer: bool | Exception | None, *, is_unsure: bool = False) -> None:
        """Handle the store's answer to the last change or revision check, or a failed periodic check.

        Args:
            answer: None if the store refuses the change now, but may have committed it on an earlier attempt.
            is_unsure: the answer to an earlier attempt was lost, so the same holds for an error.
        """
        if isinstance(answer, Exception):
            reason = reason_of(answer)
            self._end(ServerExited(self.pid, reason) if is_unsure else answer, reason)
        elif answer:
            self.on_saved()
        else:
            if answer is None:
                self.on_answer_lost()
            self._end(NotSaved(*self.store_key), Superseded(*self.store_key))

    def _end(self, problem: Exception, reason: ExitReason) -> None:
        """End the server: another instance has saved a later state, or the store refuses this one."""
        self._end_error = ServerExited(self.pid, reason)
        self.on_refused(problem, self._end_error if isinstance(problem, NotSaved) else problem)
        if self.is_awake:
            self.writer.refused[self.store_key] = self
        self.writer.remove(self)
        exit_first(self.writer.pid, self.pid, reason)
