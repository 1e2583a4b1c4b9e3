"""Crash report of a server: its names and ancestors, the last message, the waiting client, the state, the reason.

Rules: an expected exit is not reported, see ``exits.is_expected``. A report never harms the server, even if its state
cannot be shown. The log has values only with ``inspect_values``; the telemetry event has the objects themselves.
Source: gen_server terminate report, proc_lib crash report.
"""

import logging
from collections.abc import Callable
from typing import Any

from zmqcluster import core, telemetry
from zmqcluster.core import TIMEOUT, Call, Cast, Down, Exit, current_scheduler
from zmqcluster.exits import Crashed, is_expected
from zmqcluster.ids import Pid
from zmqcluster.integrations.sentry import report_server_crash
from zmqcluster.native.brief_text import outline
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.native.wire_names import wire_name
from zmqcluster.network.protocol.restart_policy import is_crash_by_message
from zmqcluster.otp.server.handler_call_format import handler_call_of
from zmqcluster.otp.server.handler_calls import USE_RAISES, may_log_crash
from zmqcluster.otp.server.server_classes import attributes_of
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import RateLimit
lazy from zmqcluster.support.secret_text import masked_text

_log = logging.getLogger("zmqcluster.gen_server")

EVENT = "zmqcluster.gen_server.terminated"
ANCESTORS_MAX = 32
CAUSES: NodeKey[RateLimit] = NodeKey("otp.crash_causes")

REPORT = """%(server)s %(pid)r terminates
  initial call: %(initial_call)s, %(child_text)snames: %(names)s, ancestors: %(ancestors)s
  last message: %(last_message)s
  client: %(client)r
  state: %(state)s
  reason: %(reason)r
%(trace)s"""

TEXT_CHARS_MAX = 4_000  # the length of a state or a message in the log


def report_crash(server: Any, message: Any, reason: Any, *, cause: str | None = None) -> None:
    """Log the exit of the running server if it is a crash, and emit ``zmqcluster.gen_server.terminated``.

    Args:
        cause: a cause shared by many crashes, such as an unusable store. One crash a minute is logged per cause.
    """
    if is_expected(reason):
        return
    now_ms = int(core.current_scheduler().loop.time() * 1000)
    is_by_message = is_crash_by_message(reason)
    is_logged = may_log_crash(server, reason) if is_by_message else cause is None or _causes().allows(cause, now_ms)
    if not (is_logged or telemetry._has_handlers(EVENT)):  # bad messages may cause thousands of crashes a second
        return
    pid = core.self()
    state = formatted_status(server)
    fields = {
        "server": type(server).__name__,
        "pid": pid,
        "child": _child_id(pid),
        "names": (core.current_scheduler().describe(pid) or {}).get("names", []),
        "initial_call": f"{wire_name(type(server))}.init",
        "ancestors": _ancestors(),
        "last_message": message,
        "client": message.client if isinstance(message, Call) else None,
        "state": state,
        "reason": reason,
    }
    child = f"child: {fields['child']!r}, " if fields["child"] else ""
    trace = getattr(reason, "trace", "")
    if is_by_message:
        trace += USE_RAISES
    last_text = message_text(message) + _topic_text(message)
    state_text = value_text(state) if shows_values() else state_outline(server)
    logged = {**fields, "last_message": last_text, "state": state_text}  # a formatter may write all fields

    def log() -> None:
        if not isinstance(reason, TimerFailed):  # the alarm or the letter has a line of its own
            _log.error(REPORT, {**logged, "child_text": child, "trace": trace}, extra={"zmqcluster": logged})

    if is_logged:
        error = reason.exception if isinstance(reason, Crashed) else None
        report_server_crash(error, f"{fields['server']} terminates: {value_text(reason)}", log)
    telemetry.emit(EVENT, **fields)


def _causes() -> RateLimit:
    return core.current_scheduler().node_local.setdefault(CAUSES, RateLimit())


def formatted_status(server: Any) -> Any:
    """What ``format_status`` returns; if it raises, a text that says so."""
    try:
        return server.format_status()
    except Exception as error:
        return f"format_status raised {error!r}"


def _child_id(pid: Pid) -> str | None:
    """The id of the running server among the children of a cluster supervisor; None elsewhere."""
    parent = core.parent()
    supervisor: Any = None if parent is None else core.current_scheduler().server_of(parent)
    return supervisor.child_id_of(pid) if hasattr(supervisor, "child_id_of") else None


def _ancestors() -> list[Pid]:
    """The parent of the running server, its parent, and so on, as long as they are alive on this node."""
    scheduler = core.current_scheduler()
    ancestors: list[Pid] = []
    parent = core.parent()
    while parent is not None and len(ancestors) < ANCESTORS_MAX:
        ancestors.append(parent)
        parent = (scheduler.describe(parent) or {}).get("parent")
    return ancestors


def _topic_text(message: Any) -> str:
    call = handler_call_of(message)
    return "" if call is None or call.message is None else f", for a message to {call.message.topic!r}"


# --- the text of a state or a message: names and types, and values only with ``inspect_values``


def shows_values() -> bool:
    """Return whether the running node has the setting ``inspect_values``."""
    return bool(getattr(current_scheduler().owner, "inspect_values", False))


def message_text(message: Any) -> str:
    """Return the text of a message of the running server, such as ``Call(sign_in(str, str))``."""
    if shows_values():
        return value_text(message)
    is_own = message is TIMEOUT or isinstance(message, Call | Cast | Down | Exit)  # these reprs have no arguments
    return _cut(_safely(repr, message)) if is_own else outline(message)


def state_outline(server: Any) -> str:
    """Return the names and types of a server's attributes, such as ``{api_key: str, users: dict}``."""
    return _cut(f"{{{', '.join(f'{name}: {outline(value)}' for name, value in attributes_of(server).items())}}}")


def value_text(value: Any) -> str:
    """Return the beginning of a value's repr, with recognized secrets masked. Never raises."""
    return masked_text(_cut(_safely(request_text, value)))


def request_text(message: Any) -> str:
    """Return the repr of a message. That of a call or a cast has the values of its arguments here."""
    if not isinstance(message, Call | Cast):
        return repr(message)
    if message.method is None:
        return f"{type(message).__name__}({message.request!r})"
    named = [f"{name}={value!r}" for name, value in (message.keywords or {}).items()]
    return f"{type(message).__name__}({message.method}({', '.join([*map(repr, message.request), *named])}))"


def _safely(text_of: Callable[[Any], str], value: Any) -> str:
    try:
        return text_of(value)
    except Exception as error:
        return f"<{type(value).__qualname__}, whose repr raised {error!r}>"


def _cut(text: str) -> str:
    return text if len(text) <= TEXT_CHARS_MAX else f"{text[:TEXT_CHARS_MAX]}… ({len(text)} characters)"
