"""Callers in messages: a server sends the caller of a request to another process, on any node, and that one replies.

    handle_call(request, caller) ── send(worker, (caller, ...)) ──> Caller(node, incarnation, id)
    Call.reply <── the node that has the call <── CallerReply(id, value) ──┘ reply(caller, value)
    Call.fail  <──────────────────────────────── CallFailure(id, error) ───┘ reply(caller, Refusal(error))

A Call stays on the node whose server received it. The message contains its id there, and a reply goes to that node.
Rule: finished calls are removed when the table has doubled since the last time.
Source: the From of gen_server, which is a pid and an alias, and so can be sent in a message.
"""

from asyncio import AbstractEventLoop
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from zmqcluster.core import (
    Call,
    Cast,
    Process,
    Scheduler,
    current_scheduler,
    failure_code,
    failure_error,
    message,
    note_foreign_caller,
)
from zmqcluster.errors import AlreadyReplied, Refusal, ServerExited, UsageError
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.message_types import register_stand_in
from zmqcluster.runtime.introspection import variables_of
from zmqcluster.runtime.process import send
from zmqcluster.runtime.remote.service import NodeMessage, node_pid, portable_reason
from zmqcluster.support.frozen import frozen

SWEPT_MIN = 64  # a smaller table is not searched for finished calls

VALUES_MAX = 2_000  # values that a search of a process visits, in some hundred microseconds
DEPTH_MAX = 4  # of that search: self.jobs[7].caller
PLAIN = (str, bytes, int, float, type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, Pid, Ref)
UNSEARCHED = (*PLAIN, AbstractEventLoop)  # a loop has the callbacks and timers of all processes


class Callers:
    """The calls of one node whose callers were sent in messages."""

    def __init__(self) -> None:
        self._ids: dict[Call, int] = {}
        self._calls: dict[int, Call] = {}
        self._last_id = 0
        self._swept_count = SWEPT_MIN

    def __len__(self) -> int:
        return len(self._calls)

    def id_of_call(self, call: Call) -> int:
        """Return the id of ``call`` for replies; the same each time."""
        call_id = self._ids.get(call)
        if call_id is None:
            if len(self._calls) >= 2 * self._swept_count:
                self._sweep()
            call_id = self._last_id = self._last_id + 1
            self._ids[call], self._calls[call_id] = call_id, call
        return call_id

    def _sweep(self) -> None:
        self._ids = {call: call_id for call, call_id in self._ids.items() if not call.done()}
        self._calls = {call_id: call for call, call_id in self._ids.items()}
        self._swept_count = max(SWEPT_MIN, len(self._calls))

    def find(self, call_id: int) -> Call | None:
        """Return the call with this id; None if it was finished long ago."""
        return self._calls.get(call_id)


@message(tag="caller")
@frozen
class Caller:
    """Arrives in place of a ``Call`` that was sent in a message."""

    node: str
    incarnation: int
    id: int

    def __post_init__(self) -> None:
        note_foreign_caller()

    def reply(self, value: Any) -> None:
        """Reply, as ``Call.reply``; a second reply raises AlreadyReplied only on the node of the call.

        Raises:
            EncodeError: the value cannot be encoded.
            UsageError: it is a Refusal, and the node of the call is not connected.
        """
        if isinstance(value, Refusal):
            self._fail(value.error, None)
        else:
            self._deliver(CallerReply(self.incarnation, self.id, value))

    def give_up(self, pid: Pid, reason: Any) -> None:
        """Notify the caller that ``pid``, which was to reply, has crashed, if its node is connected."""
        with suppress(UsageError):
            self._fail(ServerExited(pid, portable_reason(reason)), pid)

    def _fail(self, error: Exception, crashed: Pid | None) -> None:
        owner: Any = current_scheduler().owner
        if self.node != owner.name and owner.terms(self.node) is None:
            raise UsageError(f"{self.node} cannot be told of {error!r}: it is not connected; reply with a value")
        self._deliver(CallFailure(self.incarnation, self.id, *failure_code(error, crashed is None), crashed))

    def _deliver(self, answer: CallerReply | CallFailure) -> None:
        if self.node == current_scheduler().node:
            answer.deliver()
        else:
            send(node_pid(self.node), answer)


register_stand_in(Call, Caller)


def is_lost(call: Call) -> bool:
    """Whether the reply to a call was deferred, and its server has not kept the caller to reply itself."""
    server = call.put_off_by
    return server is not None and not may_have(current_scheduler(), server, call)


def _open_call(incarnation: int, call_id: int) -> Call | None:
    """The call of this node with this id; None if the node was restarted since, or the call was finished long ago."""
    scheduler = current_scheduler()
    call: Call | None = scheduler.owner.callers.find(call_id) if incarnation == scheduler.incarnation else None
    return call


@message(tag="caller.answer")
@frozen
class CallerReply(NodeMessage):
    """The reply ``value`` to the call ``id`` of a node with this ``incarnation``."""

    incarnation: int
    id: int
    value: Any

    def on_arrival(self) -> None:
        with suppress(AlreadyReplied):
            self.deliver()

    def deliver(self) -> None:
        call = _open_call(self.incarnation, self.id)
        if call is not None:
            call.reply(self.value)


@message(tag="caller.failure")
@frozen
class CallFailure(NodeMessage):
    """The error for the caller of the call ``id``: its code and detail, as in a FAIL envelope.

    ``crashed`` is the process that was to reply, or None if it refused the call.
    """

    incarnation: int
    id: int
    code: str
    detail: Any
    crashed: Pid | None

    def on_arrival(self) -> None:
        with suppress(AlreadyReplied):
            self.deliver()

    def deliver(self) -> None:
        call = _open_call(self.incarnation, self.id)
        if call is None:
            return
        error = failure_error(self.code, self.detail, self.crashed)
        if self.crashed is None or is_lost(call):
            call.fail(error)


# --- lost callers


def tell_lost_callers(process: Process, reason: Any) -> None:
    """Fail the calls whose only possible replier has crashed or was killed.

        handle_call ── spawn(work, caller), then NoReply ──> work raises, or is killed ──> ServerExited for the caller

    A server that returns NoReply leaves the reply to whichever process holds the caller. When a process exits, the
    callers it held are searched for in the variables of its code, in its server state, and in its unhandled messages. A
    process that exits with Normal has no such code any more, and may have handed the reply to another process on
    purpose.

    A call fails only if nobody else can reply: neither the server, nor the process that sent the exit signal, nor a
    process that is notified of the exit and may take over. If finding that out takes too long, the caller waits until
    its timeout.

    Args:
        process: the exiting process, which still has its names, its state and its messages.
        reason: its exit reason.
    """
    ended_by, *contents = process.contents()
    variables = [*variables_of_error(getattr(reason, "exception", None)), *variables_of_error(ended_by)]
    found: list[Call | Caller] = []
    with suppress(Exception):  # TooManyValues, or what an object of the program raises when it is inspected
        for value in values_within([*contents, *variables]):
            if isinstance(value, Call | Caller):
                found.append(value)
    if not found:
        return
    scheduler = current_scheduler()
    pid = Pid(scheduler.node, scheduler.incarnation, process.id)
    others = {each for each in process.informed_pids() if each.node == scheduler.node and each != pid}
    for caller in found:
        if isinstance(caller, Call) and caller.put_off_by in (None, pid):
            continue  # the core fails it when the process has ended
        if any(may_have(scheduler, each, caller) for each in others - {getattr(caller, "client", None)}):
            continue
        if isinstance(caller, Caller):
            caller.give_up(pid, reason)
        elif is_lost(caller):
            caller.fail(ServerExited(pid, reason))


# --- searching a process: a server's state, the variables of its code, and its unhandled messages


class TooManyValues(Exception):
    """There are more than ``VALUES_MAX`` values."""


def may_have(scheduler: Scheduler, pid: Pid, value: object) -> bool:
    """Whether a process holds ``value``. Also true if it holds too much, or an object that cannot be inspected."""
    try:
        return any(type(each) is type(value) and each == value for each in values_within(_contents(scheduler, pid)))
    except Exception:  # TooManyValues, or what an object of the program raises: a proxy may be bound to nothing
        return True


def _contents(scheduler: Scheduler, pid: Pid) -> list[Any]:
    server, coroutine = scheduler.server_of(pid), scheduler.coroutine_at(pid)
    return [server, *variables_of(coroutine), *scheduler.messages_at(pid)]


def variables_of_error(error: BaseException | None) -> Iterator[Any]:
    """The variables of the functions that raised ``error``, and of their callers."""
    trace = None if error is None else error.__traceback__
    while trace is not None:
        if trace.tb_frame.f_locals is not trace.tb_frame.f_globals:
            yield from trace.tb_frame.f_locals.values()
        trace = trace.tb_next


def values_within(values: Iterable[Any]) -> Iterator[Any]:
    """``values`` and what is in them, the nearest first. Raises TooManyValues, and what the objects raise."""
    seen: dict[int, Any] = {}  # keeps them alive, so that no id is used again
    rows = deque([(values, 0)])
    while rows:
        row, depth = rows.popleft()
        for value in row:
            if value is None or id(value) in seen:
                continue
            if len(seen) == VALUES_MAX:
                raise TooManyValues
            seen[id(value)] = value
            yield value
            if depth < DEPTH_MAX and not isinstance(value, UNSEARCHED):
                rows.append((_parts(value), depth + 1))


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict | frozendict):
        return chain(value, value.values())
    if isinstance(value, list | tuple | set | frozenset | deque):
        return value
    if isinstance(value, Cast):
        return (value.request, value.keywords)
    slots = [name for cls in type(value).__mro__ for name in vars(cls).get("__slots__", ()) if name != "__dict__"]
    return chain(getattr(value, "__dict__", {}).values(), [getattr(value, name, None) for name in slots])
