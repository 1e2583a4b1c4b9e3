"""Recent events of a node as sentences: what changed before a dashboard was opened.

    telemetry ──> RecentEvents, the last 500 ──> NodeReport ──> dashboard

Reasons and stacks are kept. The state and the messages of a crash report are not, because they may hold personal data.
So may the exception of a durable server: its text is kept only with the setting ``inspect_values``.
An overload is one event however long it lasts: each report replaces the last one, with the sum of both.
"""

import logging
import time
import traceback
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Literal, NamedTuple

from zmqcluster import telemetry
from zmqcluster.core import current_scheduler, message
from zmqcluster.exits import Crashed
from zmqcluster.network.node_identity import is_command_name
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.overload import REASONS, describe_overload
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.server_faults import CRASH_HISTORY, CrashHistory
from zmqcluster.tools.monitoring.worker_counts import directories
lazy from zmqcluster.support.secret_text import masked_text

EVENTS_MAX = 500
ABOUT_CHARS_MAX, TEXT_CHARS_MAX, DETAIL_CHARS_MAX = 200, 1_000, 4_000
FULL_MS = 10_000  # minimum time between two events of full mailboxes, which may drop thousands of messages a second
PREFIX = "zmqcluster."
OVERLOAD = "overload"  # the kind of its events is followed by a dot and the reason
OVERLOAD_GAP_MS = 30_000  # without a report for so long, an overload has ended
RAISED = "went down: it raised "  # followed by the class of the exception
STAYS_DOWN = "stays down after too many restarts"
MILD_REASONS = ("sender_paused", "node_unreachable", "no_receiver", "message_invalid")
WHY_DOWN = {
    nodedown_reasons.CONNECTION_CLOSED: "its process ended, or the connection broke",
    nodedown_reasons.SILENCE: "its heartbeats stopped",
    nodedown_reasons.CUT_OFF: "the network to it is cut, but other nodes still reach it",
    nodedown_reasons.HUNG: "its event loop was blocked for too long",
    nodedown_reasons.INCARNATION: "it was restarted",
}

RECENT_EVENTS: NodeKey[RecentEvents] = NodeKey("inspect.events")

Level = Literal["good", "look", "bad"]
Fields = Mapping[str, Any]


@message(tag="inspect.event")
@frozen
class Event:
    """A recent event on a node, such as a crash, as listed in a ``NodeReport``.

    Attributes:
        number: A sequence number, which increases on each node.
        clock_ms: When the event happened, as Unix time in milliseconds.
        kind: The name of the telemetry event, without its prefix.
        level: The severity of the event.
        about: The subject of the event, such as a node or a server.
        text: The rest of a sentence that begins with ``about``.
        detail: A stack trace, or an empty string.
    """

    number: int
    clock_ms: int
    kind: str
    level: Level
    about: str
    text: str
    detail: str = ""


class EventFormat(NamedTuple):
    """How the fields of a telemetry event become the parts of an ``Event``."""

    level: Level
    about: Callable[[Fields], object]
    text: Callable[[Fields], str]
    detail: Callable[[Fields], str] = lambda _: ""


def _node_of(fields: Fields) -> str | None:
    """Return the node on which an event has happened; None if the fields do not say."""
    node: str | None = fields.get("node") or getattr(fields.get("pid"), "node", None)
    return node


def _as_text(part: Callable[[Fields], object], fields: Fields) -> str:
    """Return a part of a sentence as text that can be sent. What a program raises may fail to be printed."""
    try:
        return encodable(str(part(fields)))
    except Exception as error:
        return f"(cannot be formatted: {type(error).__name__})"


def _peer(fields: Fields) -> object:
    return fields["peer"]


def _reason(fields: Fields) -> str:
    reason = fields["reason"]
    return f"{reason.kind}: {reason.text}" if hasattr(reason, "kind") else repr(reason)


def _trace(fields: Fields) -> str:
    return str(getattr(fields["reason"], "trace", ""))


def _class_of_reason(fields: Fields) -> str:
    reason = fields["reason"]
    return reason.kind if isinstance(reason, Crashed) else type(reason).__name__


def _frames(fields: Fields) -> str:
    """The stack of an exception, without its text."""
    error = getattr(fields["reason"], "exception", None)
    return "" if error is None else "".join(traceback.format_tb(error.__traceback__))


def _worker_of(fields: Fields) -> tuple[str, str] | None:
    """Return the kind and the key of the running server, which has crashed; None if it is not durable."""
    server = current_scheduler().server_of(fields["pid"])
    if (durable := getattr(server, "_durable", None)) is None:
        return None
    return durable.kind, getattr(getattr(server, "_saved", None), "key", None) or fields["child"] or ""


def _function(fields: Fields) -> str:
    return " ".join(map(str, (fields["label"], *fields["names"])))


def _server(fields: Fields) -> str:
    """The server class, and the name or the child id that identifies the server."""
    which = fields.get("child") or ", ".join(map(str, fields["names"]))
    return f"{fields['server']} {which}" if which else fields["server"]


def _children(fields: Fields, count: int) -> str:
    sharded = [each.starter.supervisor.scope for each in directories(current_scheduler()) if each.in_use[0]]
    noun = "shard" if fields["scope"] in sharded else "worker"
    return f"one {noun}" if count == 1 else f"{count:,} {noun}s"


FORMATS = {
    "node.up": EventFormat("good", _peer, lambda _: "is up"),
    "node.down": EventFormat("bad", _peer, lambda f: f"went down: {WHY_DOWN.get(f['reason'], f['reason'])}"),
    "node.refused": EventFormat("bad", _peer, lambda f: f"was refused: {f['detail']}"),
    "node.stalled": EventFormat("look", _peer, lambda f: f"has had its event loop blocked for {f['lag_ms']} ms"),
    "loop.stalled": EventFormat(
        "look",
        lambda f: f["node"],
        lambda f: f"had its event loop blocked for {f['lag_ms'] / 1000:.1f} s",
        lambda f: f["stack"],
    ),
    "gen_server.terminated": EventFormat("bad", _server, lambda f: f"crashed: {_reason(f)}", _trace),
    "process.crashed": EventFormat("bad", _function, lambda f: f"crashed: {_reason(f)}", _trace),
    "supervisor.child_failed": EventFormat(
        "bad", lambda f: f["child"], lambda f: f"{STAYS_DOWN}: {_reason(f)}", _trace
    ),
    "job.failed": EventFormat(
        "bad", lambda f: f"{f['kind']}/{f['key']}", lambda f: f"failed in the job {f['job']}: {_reason(f)}", _trace
    ),
    "supervisor.taken": EventFormat(
        "look", lambda f: f["scope"], lambda f: f"starts {_children(f, f['count'])} of {f['lost']} on {f['node']}"
    ),
    "supervisor.given": EventFormat(
        "good",
        lambda f: f["scope"],
        lambda f: f"has moved {_children(f, sum(f['counts'].values()))} from {f['node']}: {f['why']}",
    ),
    "mailbox.long": EventFormat("look", lambda f: f["pid"], lambda f: f"has {f['queued']:,} messages waiting"),
    "mailbox.full": EventFormat("bad", lambda f: f["pid"], lambda f: f"has a full mailbox of {f['bound']:,} messages"),
    OVERLOAD: EventFormat(
        "bad",
        lambda f: f["subject"],
        lambda f: f"had {describe_overload(f['reason'], f['count'])}",
        lambda f: f"{REASONS[f['reason']].advice}.",
    ),
}
LEFT = EventFormat("good", _peer, lambda _: "left")
CRASHED = EventFormat("bad", _peer, lambda f: f"{RAISED}{f['crash']}")


def record_events() -> RecentEvents:
    """Record the events of the current node until it stops. Those that it has recorded before are kept."""
    scheduler = current_scheduler()
    new = RecentEvents(scheduler.node, shows_values=own_node().inspect_values)
    events = scheduler.node_local.setdefault(RECENT_EVENTS, new)
    events.attach()
    shutdown_plan(scheduler).after_leaving.append(events.detach)  # a stop may skip the inspector's ``terminate``
    return events


class RecentEvents:
    """The last events of the node ``name``, from ``attach`` to ``detach``."""

    def __init__(self, name: str, *, shows_values: bool = False) -> None:
        self._name = name
        self._shows_values = shows_values
        self._crashes: dict[tuple[str, str], Event] = {}  # of durable servers, by kind and key; the oldest first
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._number = 0
        self._full_ms = -FULL_MS  # time of the last event of a full mailbox
        self._overloads: dict[tuple[str, str], tuple[Event, int]] = {}  # the last event and its count

    def attach(self) -> None:
        self.detach()  # an earlier incarnation of the node, which has crashed in a simulation
        for kind in FORMATS:
            telemetry.attach(f"{PREFIX}recent {self._name}", f"{PREFIX}{kind}", self._add)

    def detach(self) -> None:
        for kind in FORMATS:
            telemetry.detach(f"{PREFIX}recent {self._name}", f"{PREFIX}{kind}")

    def since(self, number: int) -> list[Event]:
        """Return the events after the one with this ``number``, the oldest first."""
        return [event for event in self._events if event.number > number]

    def last_crash(self, worker: tuple[str, str]) -> Event | None:
        """Return the last crash of the durable server with this kind and key, or of one of its jobs."""
        return self._crashes.get(worker)

    def _add(self, event: str, fields: Fields) -> None:
        if (_node_of(fields) or self._name) != self._name:
            return  # of another node in this program
        if fields.get("node_type") == "hidden":
            return  # a command such as ``top``
        kind, now_ms = event.removeprefix(PREFIX), time.time_ns() // 1_000_000
        if kind == "node.stalled" and is_command_name(fields["peer"]):
            return
        if kind == "mailbox.full":
            if abs(now_ms - self._full_ms) < FULL_MS:
                return
            self._full_ms = now_ms
        if kind == "gen_server.terminated" and "last_message" in fields:  # a program may emit this event too
            scheduler = current_scheduler()
            scheduler.node_local.setdefault(CRASH_HISTORY, CrashHistory(scheduler)).add(fields)
        if kind == OVERLOAD:
            self._add_overload(now_ms, fields)
        elif kind == "gen_server.terminated" and "state" in fields and (worker := _worker_of(fields)):
            self._append(now_ms, kind, self._of_worker(kind, "crashed"), fields)
            self._keep_as_last_crash(worker)
        elif kind == "job.failed":
            self._append(now_ms, kind, self._of_worker(kind, f"failed in the job {fields['job']}"), fields)
            self._keep_as_last_crash((fields["kind"], fields["key"]))
        elif kind == "supervisor.child_failed" and any(key == fields["child"] for _, key in self._crashes):
            self._append(now_ms, kind, self._of_worker(kind, STAYS_DOWN), fields)
        elif kind == "node.down" and "crash" in fields:
            self._append(now_ms, kind, CRASHED, fields)
        else:
            form = LEFT if fields.get("reason") == nodedown_reasons.LEFT else FORMATS[kind]
            self._append(now_ms, kind, form, fields)

    def _keep_as_last_crash(self, worker: tuple[str, str]) -> None:
        self._crashes.pop(worker, None)
        self._crashes[worker] = self._events[-1]
        if len(self._crashes) > EVENTS_MAX:
            del self._crashes[next(iter(self._crashes))]

    def _of_worker(self, kind: str, what: str) -> EventFormat:
        form = FORMATS[kind]
        if self._shows_values:
            return form._replace(text=lambda f: masked_text(form.text(f)), detail=lambda f: masked_text(form.detail(f)))
        return form._replace(text=lambda f: f"{what}: {_class_of_reason(f)}", detail=_frames)

    def _add_overload(self, now_ms: int, fields: Fields) -> None:
        if fields["level"] < logging.WARNING:
            return
        reason, count = fields["reason"], fields["count"]
        last, last_count = self._overloads.get((reason, fields["subject"]), (None, 0))
        if last is not None and abs(now_ms - last.clock_ms) < OVERLOAD_GAP_MS:
            count += last_count
            if last in self._events:
                self._events.remove(last)
        form = FORMATS[OVERLOAD]._replace(level="look" if reason in MILD_REASONS else "bad")
        self._append(now_ms, f"{OVERLOAD}.{reason}", form, {**fields, "count": count})
        self._overloads[reason, fields["subject"]] = self._events[-1], count

    def _append(self, now_ms: int, kind: str, form: EventFormat, fields: Fields) -> None:
        self._number += 1
        self._events.append(
            Event(
                self._number,
                now_ms,
                kind,
                form.level,
                _as_text(form.about, fields)[:ABOUT_CHARS_MAX],
                _as_text(form.text, fields)[:TEXT_CHARS_MAX],
                _as_text(form.detail, fields)[-DETAIL_CHARS_MAX:],
            )
        )
