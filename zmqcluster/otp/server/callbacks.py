"""Calls to the callbacks of a server class: the table for the core, and the paths that the core leaves to Python.

    handler ──a value───────> the core replies                       no Python of this file runs
            ──ServerAction──> apply_action ──> Reply, NoReply, Continue: serve on
            │                         └──> Stop, or BadReturn for one that has no meaning here ─┐
            ──raises────────> end_with_error ───────────────────────────────────────────────────┼──> terminate, report,
    parent's end ───────────> end_with_parent ──────────────────────────────────────────────────┘    reply, end
    graceful stop ──────────> end_after_stop ──> terminate, report, last save

Each path is a coroutine that the core steps as the server itself. Meanwhile the server takes no other message.
Source: gen_server:loop/7.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from zmqcluster.core import (
    HANDLER_PREFIX,
    Behaviour,
    Call,
    CallMethod,
    Cast,
    CastMethod,
    Continue,
    NoReply,
    Reply,
    ServerAction,
    Stop,
    begin_own_terminate,
    is_exiting,
    set_message_timeout,
)
from zmqcluster.errors import AlreadyReplied, ProcessExit
from zmqcluster.exits import BadReturn
from zmqcluster.ids import Pid
from zmqcluster.native.brief_text import brief_call, outline
from zmqcluster.otp.server.crash_report import report_crash
from zmqcluster.otp.server.durability import Durability, DurableHandlers
from zmqcluster.otp.server.handler_calls import blamed_on_message, hidden_calls, report_own_exit, survives_late_failure
from zmqcluster.otp.server.system_calls import SYSTEM_CALLS
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.lifecycle.shutdown import DUPLICATE, NO_QUORUM, limit_drain
from zmqcluster.runtime.scheduler_hooks import reason_of
from zmqcluster.support.constants import CLEANUP_S_MAX

CALLBACKS = ("init", "handle_call", "handle_cast", "handle_info", "handle_continue", "terminate", "code_change")


def behaviour_of(cls: type[Any]) -> Behaviour:
    """The table of handlers of a server class."""
    calls, casts = _typed_methods(cls)
    read_only = [name for name in calls if getattr(cls, name).read_only]
    read_only += [HANDLER_PREFIX + name for name in read_only]
    handlers = DurableHandlers(calls | hidden_calls(calls, casts), cls.handle_call, cls.handle_info)
    declared = list(calls.values())  # the calls that run code of the program
    durable: Durability | None = cls._durable
    if durable is not None:
        handlers = durable.wrap_handlers(handlers)
        declared = [function for name, function in calls.items() if not durable.is_own_call(name)]
    return Behaviour(
        cls.__qualname__,
        {**handlers.calls, **SYSTEM_CALLS},
        casts,
        handle_call=handlers.handle_call,
        handle_cast=cls.handle_cast,
        handle_info=handlers.handle_info,
        on_action=cls._on_action,
        on_parent_exit=end_with_parent,
        on_exception=cls._on_exception,
        # A server that awaits needs context variables of its own.
        isolated=any(
            inspect.iscoroutinefunction(function)
            for function in (*declared, *casts.values(), *(getattr(cls, name) for name in CALLBACKS))
        ),
        bound=cls.mailbox_bound,
        policy=cls.mailbox_policy,
        on_exit=handlers.on_exit,
        read_only=read_only,
        on_stop=partial(end_after_stop, handlers.on_exit) if cls._overrides_terminate() else None,
        may_finish=may_finish,
    )


def _typed_methods(cls: type[Any]) -> tuple[dict[str, Callable[..., Any]], dict[str, Callable[..., Any]]]:
    """The functions of the typed calls and casts. A subclass may override a call with a cast, or with neither."""
    found = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    calls = {name: value.handler for name, value in found.items() if isinstance(value, CallMethod)}
    casts = {name: value.function for name, value in found.items() if isinstance(value, CastMethod)}
    return calls, casts


async def apply_action(server: Any, message: Any, action: ServerAction) -> None:
    """Apply the ServerAction that a handler returned and, after a Continue, the one that handle_continue returns."""
    call = message if isinstance(message, Call) else None
    callback = "handle_continue" if message is None else None  # None stands for the handler of the message
    while True:
        match action:
            case Stop():
                await _end(server, message, action.reason, action)
            case Continue():
                if action.has_reply and call is not None:
                    await _reply(server, call, action.reply)
                following = await _continue(server, action)
                if not isinstance(following, ServerAction) and not is_action_class(following):
                    return
                action, callback = following, "handle_continue"
                if isinstance(action, Continue):
                    await asyncio.sleep(0)  # a chain of Continues must delay only this server's messages
                continue
            case Reply() if call is not None:
                await _reply(server, call, action.value)
            case NoReply():
                pass
            case _:
                await _end(server, message, bad_return(callback or _call_text(message), action), None)
        if action.timeout_s is not None:
            set_message_timeout(action.timeout_s)
        return


def _call_text(message: Any) -> str:
    """The call of the handler that got ``message``, such as ``handle_info(str)``."""
    if not isinstance(message, Call | Cast):
        return f"handle_info({brief_call(None, message, None)})"
    text = brief_call(message.method, message.request, message.keywords)
    if message.method is not None:
        return text
    return f"{'handle_call' if isinstance(message, Call) else 'handle_cast'}({text})"


def is_action_class(value: object) -> bool:
    """Whether a callback has returned a class, such as ``Stop`` where it meant ``Stop()``."""
    return isinstance(value, type) and issubclass(value, ServerAction)


def bad_return(callback: str, value: Any) -> BadReturn:
    """The exit reason of a server whose ``callback`` returned ``value``."""
    if is_action_class(value):
        return BadReturn(callback, f"the class {value.__name__}: write {value.__name__}()")
    return BadReturn(callback, f"{type(value).__name__}(...)" if isinstance(value, ServerAction) else outline(value))


async def _reply(server: Any, call: Call, value: Any) -> None:
    try:
        call.reply(value)
    except AlreadyReplied as error:
        await end_with_error(server, call, error)


async def _continue(server: Any, action: Continue) -> Any:
    try:
        return await maybe_await(server.handle_continue(action.value))
    except BaseException as error:
        return await end_with_error(server, action, error)


async def end_with_parent(server: Any, reason: Any) -> None:
    """Stop a server that traps exits, because its parent has exited."""
    await _end(server, None, reason, None)


def may_finish(pid: Pid, reason: Any, is_linked: bool) -> bool:
    """Return whether a busy server that is stopped gracefully first handles the messages that it has accepted."""
    if reason in (DUPLICATE, NO_QUORUM):
        return False
    if not is_linked:
        return True
    if not is_stopping():
        return False  # the parent has exited, and may restart at once with a new server under the same name
    limit_drain(pid, CLEANUP_S_MAX)
    return True


async def end_after_stop(
    last_save: Callable[[Any, Any], Awaitable[None]] | None, server: Any, reason: Any, was_interrupted: bool
) -> None:
    """Call terminate during the cleanup of a server that was stopped gracefully. A failure is reported as a crash.

    A durable server saves the changes of ``terminate``, unless an interrupted handler has left half of its own.
    """
    try:
        await maybe_await(server.terminate(reason))
    except Exception as error:
        reason = reason_of(error)
        report_crash(server, None, reason)
    if last_save is not None and not was_interrupted:
        await last_save(server, reason)


async def handle_exception(server: Any, message: Any, error: BaseException) -> None:
    """The handler of ``message`` has raised an exception."""
    if not survives_late_failure(server, message, error):
        await end_with_error(server, message, error)


async def end_with_error(server: Any, message: Any, error: BaseException) -> None:
    """Stop a server whose handler raised an exception or called ``exit(reason)``."""
    _raise_if_ending(error)
    report_own_exit(message, error)
    await _end(server, message, blamed_on_message(server, message, reason_of(error)), None)


async def _end(server: Any, message: Any, reason: Any, stop: Stop | None) -> None:
    """Call terminate, report a crash, reply, and exit, in this order."""
    if server._durable is not None:
        reason = server._durable.begin_to_end(server, message, reason)
    begin_own_terminate()
    try:
        terminating = server.terminate(reason)
        if terminating is not None:
            await maybe_await(terminating)
    except BaseException as error:
        _raise_if_ending(error)
        reason = reason_of(error)
    report_crash(server, message, reason)
    if stop is not None and stop.has_reply and isinstance(message, Call):
        message.reply(stop.reply)
    raise ProcessExit(reason)


def _raise_if_ending(error: BaseException) -> None:
    """Re-raise ``error`` if the core is unwinding the server after an exit signal."""
    if is_exiting():
        raise error


async def maybe_await(value: Any) -> Any:
    """Return the result of a callback that may be async."""
    return await value if value is not None and inspect.isawaitable(value) else value
