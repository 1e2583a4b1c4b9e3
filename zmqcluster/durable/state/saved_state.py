"""SavedState: the state of one running durable server, as its features and its handlers see it.

A *feature* is a part of a server that most servers do not need, such as its alarms, its inbox or its jobs. This file
imports none of them. A feature keeps its own entries, named ``zc.*``, in ``extra_fields``. It adds rows and letters to
``pending_rows``, and has the ``agenda`` call it later. All of that is committed together with the server's attributes.

A state is *settled* when a handler returns: it is then encoded, and queued for the next commit if it has changed.

The functions at the end of the file find the state of the server that calls them.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Any

from zmqcluster.core import CommitTracker, UndroppableMessage, caller, current_scheduler, dictionary, put_first
from zmqcluster.core import self as current_pid
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.commit.pending_rows import PendingRows
from zmqcluster.durable.state.agenda import Agenda
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.state_format import ALARMS, JOBS, TIMEOUTS, next_wake_ms
from zmqcluster.errors import NotInProcess, ProcessExit, ServerExited, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.otp.server.handler_calls import STORED_KEY
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.stores.store import Key

ASLEEP = Shutdown("asleep")  # the exit reason after ``sleep_after_s``, or above ``max_awake``
OWN_KEY = "zmqcluster.own_key"  # in the dictionary of a process that runs beside a durable server
DRY_RUN = "zmqcluster.dry_run"  # in the dictionary of a process: the server of indexes/saved_attributes.py


class Forgotten(UndroppableMessage):
    """Message of a server to itself: its last handler has deleted its state, so it must stop."""


class SavedState(CommitTracker):
    """The base class, in the core, holds the last settled state and the replies that wait for its commit.

    The subclass in server_state.py adds the start and the end of the server.
    """

    __slots__ = ("_agenda", "_end_error")
    store_key: Key
    writer: Committer
    rows: PendingRows | None
    _agenda: Agenda | None  # None until the server has a feature
    _end_error: ServerExited | None  # for calls after a refused change: replies may show that change

    # --- its features

    @property
    def agenda(self) -> Agenda:
        if self._agenda is None:
            self._agenda = Agenda(self, self.writer)
        return self._agenda

    def feature[F: Feature](self, cls: Callable[[SavedState], F]) -> F:
        """Return the server's feature of this class. It is made at its first use, because most servers have none."""
        agenda = self._agenda or self.agenda
        found = agenda.features.get(cls)
        if found is None:
            found = agenda.features[cls] = cls(self)
            if self.is_awake:
                agenda.hide()
        return found  # type: ignore[return-value]

    def find[F: Feature](self, cls: type[F]) -> F | None:
        """Return a feature if the server has used it."""
        return None if self._agenda is None else self._agenda.features.get(cls)  # type: ignore[return-value]

    @property
    def is_busy(self) -> bool:
        """Whether a feature keeps the server awake."""
        return self._agenda is not None and any(each.is_busy for each in self._agenda.features.values())

    def on_clock_jump(self) -> None:
        if self._agenda is not None:
            self._agenda.on_clock_jump()

    # --- the server

    @property
    def key(self) -> str:
        """The name under which the state is saved, unique within its kind."""
        return self.store_key.name

    @property
    def is_leaving(self) -> bool:
        """Whether the server or its node stops. Work that may never end is then left to the next instance."""
        return self.drain_reason is not None or is_stopping()

    @property
    def has_forgotten_itself(self) -> bool:
        """Whether its running handler has deleted the state: see ``end_after_handler``."""
        return self.confirmed_s == math.inf

    def pending_rows(self) -> PendingRows:
        """Return the rows and mail that wait for a commit. Only a server that calls this pays for them."""
        if self.rows is None:
            self.rows = PendingRows(self, self.writer)
        return self.rows

    def end_after_handler(self) -> None:
        """The running handler has deleted the saved state. Its reply is sent, and nothing more is saved."""
        self.on_deleted()
        put_first([Forgotten()])

    def put(self, table: str, name: str, value: Any) -> None:
        """Set an entry of a table in the extra fields; None removes it. An empty table is not saved."""
        entries = self.extra_fields.setdefault(table, {})
        entries.pop(name, None)
        if value is not None:
            entries[name] = value
        if not entries:
            del self.extra_fields[table]

    def on_rollback(self, undo: Callable[[], object]) -> None:
        """Have ``undo`` called if the running handler is a call that is refused and rolled back."""
        if self.undo_log is None:
            self.undo_log = []
        self.undo_log.append(undo)

    def replace_extra_fields(self, entries: dict[str, Any]) -> None:
        self.extra_fields = entries

    def take_settled(self, settled: object, entries: dict[str, Any]) -> None:
        """Queue the last settled attributes with these entries, and leave out what a running handler has changed since.

        This does not count as a use of the server, and begins no new period of ``forget_after_s``.
        """
        unsettled = (self.extra_fields, self.rows, self.indexed)
        self.extra_fields = entries
        self.rows = None
        self.indexed = None
        try:
            CommitTracker.take_state(self, settled)
        finally:
            self.extra_fields, self.rows, self.indexed = unsettled

    def next_wake_ms(self) -> int | None:
        """Return when the server must be started again if it sleeps; None if nothing is due."""
        entries = self.extra_fields
        # This runs at each change of a server with rows or mail, and most of those have nothing that is due.
        if ALARMS in entries or TIMEOUTS in entries or JOBS in entries:
            return next_wake_ms(entries)
        return None

    # --- waiting for the store

    async def save_now(self, server: Any) -> None:
        """Commit the current state, or check its revision. If it is stale the server exits, even if it traps exits."""
        if self.rows is not None and self.rows.created is not None:
            raise UsageError("saved() would commit half of a code_change: its change is committed when it has returned")
        if self.is_in_once and (not _handles_stored_message() or self.has_changed(server)):
            raise UsageError(
                "saved() would commit a once() call without its reply, or a part of a message of on_commit(), "
                "enqueue() or consume(), so it could count twice: "
                "pass the rest to zc.after_commit(function, ...), or use a job or zc.set_alarm if it must be retried"
            )
        self.settle(server, None, None)
        if not self.has_forgotten_itself:
            await self.is_current()
        if self._end_error is not None:
            raise ProcessExit(self._end_error.reason)

    async def is_current(self) -> bool:
        """Ask the store whether this instance has the latest state. If not, the server stops."""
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
            await self.notify_when_saved(current_scheduler().promise())
            # After a ``Stop``, the exit precedes the reply, so that the caller can start the server again.
            if not self.ends_by_itself:
                await asyncio.sleep(0)  # its streams first pass on what the commit has confirmed


def is_dry_run() -> bool:
    """Whether the caller runs a server's code only to convert a stored state, so that nothing it does is saved."""
    try:
        return DRY_RUN in dictionary()
    except NotInProcess:
        return False


def own_server() -> Any:
    """Return the running server, or the server of a dry run; None if there is neither."""
    server = current_scheduler().server_of(current_pid())
    return dictionary().get(DRY_RUN) if server is None else server


def _handles_stored_message() -> bool:
    """Return whether the running handler's idempotency key is one that a Bus has added."""
    try:
        call = caller()
    except UsageError:  # it handles a letter
        return False
    return call.method == "@once" and bool(call.request[1].startswith(STORED_KEY))


def own_state(function: str) -> SavedState:
    """Return the state of the running server. Raises UsageError, which names ``function``, if it is not durable."""
    server = current_scheduler().server_of(current_pid())
    if server is None:
        server = own_server()
    if server is None or server._durable is None:
        raise UsageError(f"{function} is for the handlers of a durable server")
    state: SavedState = server._saved
    return state


def own_key() -> str:
    """Return the key of the current durable server: ``"aisha"`` in the worker that others call as ``donors["aisha"]``.

    The server's state is saved under this key. For a server that is not part of ``Workers``, the key is its id in a
    cluster supervisor, or the name with which it was started.

    Raises:
        UsageError: The caller is neither a durable server nor one of its jobs.
    """
    is_server = current_scheduler().server_of(current_pid()) is not None
    key: Key | None = None if is_server else dictionary().get(OWN_KEY)
    return own_state("own_key()").key if key is None else key.name


async def saved() -> None:
    """Wait until the current durable server's changes are committed, and confirm that no other instance has a newer
    state.

    Await it before a side effect, or before a read that must not be stale. If this instance is stale, it exits during
    the call.

    Raises:
        UsageError: The method was called with ``once``, so its change must be committed together with its reply. Or
            it was called by ``consume``, and has changed the state. Use ``after_commit`` there.
    """
    await own_state("saved()").save_now(current_scheduler().server_of(current_pid()))
