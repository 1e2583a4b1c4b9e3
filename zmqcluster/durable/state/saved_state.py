"""SavedState: the state of one running durable server, as its features and its handlers see it.

A *feature* is a part of a server that most servers do not need, such as its alarms, its inbox or its jobs. This file
imports none of them. A feature keeps its own entries, named ``zc.*``, in ``extra_fields``. It adds rows and letters to
``pending_rows``, and has the ``agenda`` call it later. All of that is committed together with the server's attributes.

A state is *settled* when a handler returns: it is then encoded, and queued for the next commit if it has changed.

An *after-commit callback* runs once the change of a handler is committed. It is kept with the rows and letters that its
handler has written, so whatever discards the handler's change discards the callback too.
"""

import asyncio
import inspect
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from zmqcluster.core import (
    CommitTracker,
    UndroppableMessage,
    at_end,
    caller,
    current_scheduler,
    dictionary,
    put_first,
    send_as_worker,
)
from zmqcluster.core import self as current_pid
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.commit.pending_rows import PendingRows
from zmqcluster.durable.state.agenda import Agenda
from zmqcluster.durable.state.feature import Feature
from zmqcluster.durable.state.state_format import ALARMS, JOBS, TIMEOUTS, next_wake_ms
from zmqcluster.errors import ConfigError, NotInProcess, ProcessExit, ServerExited, TooManyCallbacks, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.native.data_copies import copy_data
from zmqcluster.otp.server.handler_calls import STORED_KEY
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import spawn
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.durable")

ASLEEP = Shutdown("asleep")  # the exit reason after ``sleep_after_s``, or above ``max_awake``
OWN_KEY = "zmqcluster.own_key"  # in the dictionary of a process that runs beside a durable server
DRY_RUN = "zmqcluster.dry_run"  # in the dictionary of a process: the server of indexes/saved_attributes.py

RUNNING_MAX = 50_000  # callbacks on a node; one that already waits for its commit starts in any case
CALLBACK_BYTES = 2_048  # the memory of a callback's process, which counts towards the bound of one commit
RUNNING: NodeKey[set[Pid]] = NodeKey("durable.commit_callbacks")
FAILED = "%s %r: after_commit(%s) has failed, and is not retried. Such errors are not logged again for a minute"
INTERRUPTED = "%s %r: after_commit(%s) was interrupted, and is not retried. Others are not logged for a minute"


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


# --- the state of the server that calls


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
    except UsageError:  # the server handles a letter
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


# --- after-commit callbacks


def after_commit[**P](function: Callable[P, object], /, *arguments: P.args, **keywords: P.kwargs) -> None:
    """Call a function after the change of the current handler has been committed.

    Unlike ``saved``, this also works in a call with ``once``, and in a message of ``on_commit`` or ``enqueue``. If the
    change is discarded, the function is not called. The function runs **at most once**: it is not retried if it raises
    an exception, and it is lost if the node dies or does not learn of the commit. Use a job for work that must happen.

    The function runs on the event loop, in a process of its own, so pass it values and not ``self``. For blocking code,
    write ``after_commit(asyncio.to_thread, send_mail, address)``. The reply does not wait for the function. A node that
    shuts down gives it 5 seconds after the servers have stopped.

    The data among the arguments is copied at once: lists, dicts, sets, arrays, dataclasses and models, at any depth. A
    later handler cannot change what the function gets. Other objects, such as a client, are passed as they are.

    The functions of one server start in the order of its commits, and what they send or broadcast arrives in the order
    of sending. A function that first awaits something may be overtaken by the next one.

    Args:
        function: A plain or async function.
        *arguments: The positional arguments for the function.
        **keywords: The keyword arguments for the function.
    Raises:
        UsageError: The caller is not a handler of a durable server.
        ConfigError: ``function`` is not callable.
        TooManyCallbacks: The node is already running 50,000 such functions.
    """
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        given = type(function).__name__
        raise ConfigError(f"after_commit takes a function, not a {given}: write after_commit(send, order_id)")
    if is_dry_run():
        return
    state = own_state("after_commit()")
    name = getattr(function, "__qualname__", type(function).__name__)
    bound = partial(function, *arguments, **keywords)  # this takes over the arguments of another ``partial``
    arguments_now, keywords_now = copy_data((bound.args, bound.keywords))
    callback = CommitCallback(state.writer, state.store_key, name, partial(bound.func, *arguments_now, **keywords_now))
    if state.has_forgotten_itself:  # the deletion was the server's last commit
        callback()
    elif len(_running()) >= RUNNING_MAX:
        report_overload(current_scheduler(), "callback_refused", state.store_key.kind)
        raise TooManyCallbacks(RUNNING_MAX)
    else:
        state.pending_rows().reserve(CALLBACK_BYTES, "the callback", name).callbacks.append(callback)


def start_after_deletion(state: SavedState) -> None:
    """Start the callbacks of a handler that has forgotten its server: the deletion is its commit."""
    if state.rows is not None and state.rows.unsettled is not None:
        for callback in state.rows.unsettled.callbacks:
            if isinstance(callback, CommitCallback):
                callback()


@dataclass(slots=True)
class CommitCallback:
    """One callback. Once it runs it belongs to the node, so its server may sleep, move or crash meanwhile."""

    writer: Committer
    key: Key
    name: str
    function: Callable[[], object]

    def __call__(self) -> None:
        """Start the callback in a process of its own. The state writer calls this, and must run no program code."""
        running = _running()
        pid = spawn(self._run)
        if at_end(pid, CommitCallback, running.discard):
            running.add(pid)

    async def _run(self) -> None:
        send_as_worker(self.key)
        try:
            result = self.function()
            if inspect.isawaitable(result):
                await result
        except Exception as error:
            if self.writer.may_log((self.key.kind, self.name, type(error).__name__)):
                log.exception(FAILED, *self.key, self.name)
        except asyncio.CancelledError:
            if self.writer.may_log((self.key.kind, self.name, INTERRUPTED)):
                log.warning(INTERRUPTED, *self.key, self.name)
            raise


def _running() -> set[Pid]:
    node_local = current_scheduler().node_local
    if RUNNING not in node_local:
        running = node_local[RUNNING] = set[Pid]()
        shutdown_plan().finish_checks.append(lambda: not running)
    return node_local[RUNNING]
