"""Remote service of a node: it runs exported functions for other nodes, as processes or for their result.

    caller ── call to the node itself ──> RemoteService ──SPAWN──> a process; the reply is its pid
      ^                                                 └─CALL───> a process that runs the function once
      └── value, RemoteError or RemoteExit; ServerExited if a signal ended the process ──┘

Each function runs in a process of its own, so it may take long, crash or be killed without effect on others. The caller
gets exactly one outcome, unless the session ends or it stops waiting. In those cases the function keeps running.

A process that its owner is to link or monitor waits until that is done, so that its real exit reason arrives, however
soon it ends:

    owner ── spawn ──────> a process that waits
      └── link or monitor, then Proceed ──────> function(*arguments)

The function never runs if the owner exits first, if its node goes down, or if no Proceed arrives within
``PROCEED_S_MAX``: an owner that stopped waiting for the pid sends none.
Source: erpc, spawn_request/5.
"""

import asyncio
import inspect
import traceback
from collections.abc import Callable, Sequence
from typing import Any, Final

from zmqcluster import errors
from zmqcluster.core import (
    Behaviour,
    Call,
    Down,
    coroutine_of,
    current_scheduler,
    demonitor,
    encode,
    is_exiting,
    message,
    message_bytes,
    monitor,
    receive,
    trace_function,
)
from zmqcluster.errors import (
    CallRefused,
    ClusterError,
    NoProcessError,
    NotExported,
    ProcessExit,
    RemoteBusy,
    RemoteError,
    RemoteExit,
)
from zmqcluster.exits import Normal
from zmqcluster.ids import Pid
from zmqcluster.native.error_copies import RefusedCopy
from zmqcluster.native.plain_function import named_after
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.remote.exported_functions import exported_function
from zmqcluster.support.constants import REMOTE_CALLS_MAX
from zmqcluster.support.frozen import frozen

CALL: Final = "$call"  # request: name, arguments; keywords are the function's
SPAWN: Final = "$spawn"  # request: name, arguments, owner or None; keywords are the process's

NODE_ID: Final = 0  # the process id that stands for the node itself
PROCEED_S_MAX = 60.0  # much longer than a message takes, and short enough that waiting processes do not pile up

Arguments = tuple[Any, ...]
Keywords = dict[str, Any]

TRACE_CHARS_MAX = 10_000  # the end of a traceback, which is its most useful part
TEXT_CHARS_MAX = 10_000
DETAIL_BYTES_MAX = 64 * 1024


def node_pid(node: str) -> Pid:
    """The destination for messages and calls to ``node`` itself, with any incarnation."""
    return Pid(str(node), 0, NODE_ID)  # it may be a NodeName


class NodeMessage:
    """Base of messages to a node itself. They are handled while their frame is read.

    So they take effect before any later message of the same sender to a process of that node.
    """

    __slots__ = ()

    def on_arrival(self) -> None:
        """Called on the receiving node, outside of any process. It must be quick."""
        raise NotImplementedError


@message(tag="remote.Go")
@frozen
class Proceed:
    """The owner has linked or monitors the process: the function may run."""

    owner: Pid


class RemoteService:
    """Handles the calls of other nodes to one node.

    Args:
        allowed: modules whose public functions may all be run, besides those decorated with ``remote``.
    """

    def __init__(self, allowed: Sequence[str] = ()) -> None:
        self._allowed = tuple(allowed)
        self._running_count = 0  # functions that run for their result
        self._running_bytes = 0  # size of their arguments, which would otherwise count in a mailbox

    def on_call(self, call: Call) -> None:
        """Hook of the Scheduler: a call to the node itself arrived."""
        self.perform(call, call.method, call.request, call.keywords)

    def perform(self, call: Call, method: str | None, request: Any, keywords: Keywords | None) -> None:
        """Handle a call, and settle it now or later. Never raises."""
        name = None
        try:
            if method == SPAWN:
                name, arguments, owner = request
                call.reply(self._spawn(name, arguments, owner, **(keywords or {})))
            elif method == CALL:
                name, arguments = request
                self._call(call, name, arguments, keywords or {})
            else:
                call.fail(NoProcessError(current_scheduler().node))
        except ClusterError as error:
            call.fail(error)
        except Exception as error:
            call.fail(remote_error(current_scheduler().node, str(name), error))

    def function(self, name: str) -> Callable[..., Any]:
        """Return the function that this node exports as ``name``. Raises NotExported."""
        function = exported_function(name, self._allowed)
        if function is None:
            raise NotExported(current_scheduler().node, name)
        return function

    # --- spawn

    def _spawn(
        self,
        function_name: str,
        arguments: Arguments,
        owner: Pid | None,
        *,
        name: str | None = None,
        bound: int | None = None,
        policy: str = "drop_new",
    ) -> Pid:
        function = self.function(function_name)
        if owner is None:
            coroutine = coroutine_of(function, arguments)
        else:
            coroutine = named_after(function, _run_after_go(owner, function, arguments))
        try:
            pid: Pid = current_scheduler().spawn_for_peer(coroutine, name=name, bound=bound, policy=policy)
        except BaseException:
            coroutine.close()
            raise
        return pid

    # --- call

    def _call(self, call: Call, name: str, arguments: Arguments, keywords: Keywords) -> None:
        function, scheduler = self.function(name), current_scheduler()
        if self._running_count >= REMOTE_CALLS_MAX or self._running_bytes > scheduler.mailbox_bytes_max:
            report_overload(scheduler, "call_refused", "remote functions")
            raise RemoteBusy(scheduler.node, self._running_count)
        running = trace_function(call, name, self._run(call, name, function, arguments, keywords))
        scheduler.start_server(RUNNER, None, running, promise=call, label=name)

    async def _run(
        self, call: Call, name: str, function: Callable[..., Any], arguments: Arguments, keywords: Keywords
    ) -> None:
        """The process of one call. If a signal ends it, the core fails the call."""
        size_bytes = message_bytes(arguments) + (message_bytes(keywords) if keywords else 0)
        self._running_count += 1
        self._running_bytes += size_bytes
        try:
            result = function(*arguments, **keywords)
            if inspect.isawaitable(result):
                result = await result
            if not is_exiting():
                call.reply(result)
        except ProcessExit as end:
            if not is_exiting():
                call.fail(RemoteExit(current_scheduler().node, portable_reason(end.reason), False))
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            end_child_of_loop(error)
            if not is_exiting():
                call.fail(remote_error(current_scheduler().node, name, error))
        finally:
            self._running_count -= 1
            self._running_bytes -= size_bytes
        raise ProcessExit(Normal())


async def _run_after_go(owner: Pid, function: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
    """Run ``function(*arguments)`` when ``owner`` has sent Proceed."""
    ref = monitor(owner)

    def is_answer(message: Any) -> bool:
        return message == Proceed(owner) or (type(message) is Down and message.ref == ref)

    try:
        answer = await receive(is_answer, timeout_s=PROCEED_S_MAX)
    except TimeoutError:
        return
    demonitor(ref, flush=True)
    if type(answer) is Proceed:
        await coroutine_of(function, arguments)


async def _never(*_: Any) -> None:
    """Never called: the process of a call handles no messages, and ends with its function."""


RUNNER: Final = Behaviour(
    "RemoteCall",
    {},
    {},
    handle_call=_never,
    handle_cast=_never,
    handle_info=_never,
    on_action=_never,
    on_parent_exit=_never,
    on_exception=_never,
    isolated=True,
)


# --- exceptions, which are sent to the caller's node as text, never as objects


def remote_error(node: str, function: str, error: BaseException) -> RemoteError:
    """Return the RemoteError for the caller of ``function``, which raised ``error``.

        raise E ── remote_error ──> RemoteError(node, function, kind, text, trace, detail) ── restored ──> ``error``

    ``detail`` has the name and fields of an error of this package, from which the caller's node creates it again. Of
    any other exception the caller gets the name of its type, its message, and the text of its traceback.
    """
    frames = error.__traceback__.tb_next if error.__traceback__ else None  # without the frame of this package
    trace = "".join(traceback.format_exception(type(error), error, frames))
    text = _text(error)[:TEXT_CHARS_MAX]
    return RemoteError(node, function, type(error).__name__, text, _encodable(trace[-TRACE_CHARS_MAX:]), _detail(error))


def restored(error: RemoteError) -> RemoteError:
    """Return the received error with the exception of this package in its detail, if any, as ``error`` and cause."""
    match error.error:
        case (str() as name, tuple() as fields):
            cause = _create(name, fields)
        case _:
            cause = None
    result = RemoteError(*error.args[:-1], cause)
    result.__cause__ = cause
    if error.trace:
        result.add_note(f"on {error.node}:\n{error.trace.rstrip()}")
    return result


def portable_reason(reason: Any) -> Any:
    """Return the exit reason, or its repr if it cannot be encoded."""
    try:
        encode(reason)
    except Exception:
        return _encodable(repr(reason)[:TEXT_CHARS_MAX])
    return reason


def _detail(error: BaseException) -> tuple[str, tuple[Any, ...]] | None:
    if isinstance(error, RefusedCopy):
        error = CallRefused(error.server, type(error).__name__, str(error))
    name = type(error).__name__
    if not isinstance(error, ClusterError) or getattr(errors, name, None) is not type(error):
        return None
    try:
        return (name, error.args) if len(encode(error.args)) <= DETAIL_BYTES_MAX else None
    except Exception:
        return None


def _create(name: str, fields: tuple[Any, ...]) -> ClusterError | None:
    cls = getattr(errors, name, None)
    if not (isinstance(cls, type) and issubclass(cls, ClusterError)):
        return None
    try:
        return cls(*fields)
    except TypeError:
        return None


def _text(error: BaseException) -> str:
    try:
        return _encodable(str(error))
    except Exception as problem:
        return f"<its str raised {type(problem).__name__}>"


def _encodable(text: str) -> str:
    return text.encode("utf-8", "replace").decode()
