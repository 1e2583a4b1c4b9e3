"""The servers of a node that have crashed lately, and the children of its cluster supervisors that are down.

The findings and the metrics both come from here, so they agree. A supervisor may restart a server for ever, for example
after each bad message of a Bus, and then nothing else tells an operator.

Rule: of an exception only the class and the line are kept, because its text may hold personal data.
Rule: any thread may read.
"""

import traceback
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Any, NamedTuple

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.core import Scheduler
from zmqcluster.exits import Crashed, Superseded
from zmqcluster.otp.server.handler_call_format import handler_call_of
from zmqcluster.runtime.introspection import line_among
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.shown_text import encodable
lazy from zmqcluster.cluster.replica import running_replica

# So many crashes of one class on one node within the window are a problem, as in the alert ZmqclusterServerCrashes.
CRASHES_MIN = 3
WINDOW_S = 300
SERVERS_MAX = 100  # classes; the one whose last crash is the oldest is forgotten first
REPORTED_MAX = 20
TEXT_CHARS_MAX = 256

CRASH_HISTORY: NodeKey[CrashHistory] = NodeKey("inspect.crashes")


class ServerCrashes(NamedTuple):
    """The crashes of one server class on one node. All fields after ``recent_count`` describe the last crash.

    Attributes:
        recent_count: Those within ``WINDOW_S``.
        child: The server's id, if it is the child of a cluster supervisor.
        cause: The class of the exception or exit reason.
        is_by_message: Whether ``on``, ``serve`` or ``consume`` has called the method.
        topic: That of the message. A request has none.
        line: The innermost line of the user's code.
    """

    server: str
    recent_count: int
    age_s: float
    child: str | None
    cause: str
    is_by_message: bool
    topic: str | None
    line: str | None


class DownChild(NamedTuple):
    """A child of a cluster supervisor. Its ``state`` is "failed" or "waiting", and ``node`` has tried it last."""

    supervisor: str
    child: str
    state: str
    node: str


class ClassCrashes(NamedTuple):
    last: ServerCrashes
    last_s: float
    by_second: deque[tuple[int, int]]  # a second of the loop's clock, and its crashes


class CrashHistory:
    """It is fed with the fields of the event ``gen_server.terminated``."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._clock = scheduler.loop.time
        self._classes: dict[str, ClassCrashes] = {}

    def add(self, fields: Mapping[str, Any]) -> None:
        reason = fields["reason"]
        if isinstance(reason, Superseded):  # a newer instance runs elsewhere
            return
        now_s = self._clock()
        server = encodable(fields["server"])
        earlier = self._classes.get(server)
        by_second = deque[tuple[int, int]](maxlen=WINDOW_S) if earlier is None else earlier.by_second
        if by_second and by_second[-1][0] == int(now_s):
            by_second[-1] = (int(now_s), by_second[-1][1] + 1)
        else:
            by_second.append((int(now_s), 1))
        cause = reason.kind if isinstance(reason, Crashed) else type(reason).__name__
        call = handler_call_of(fields["last_message"])
        topic = None if call is None or call.message is None else _brief(call.message.topic)
        child, line = _brief(fields["child"]), _brief(_line_of(reason))
        last = ServerCrashes(server, 0, 0.0, child, encodable(cause), call is not None, topic, line)
        self._classes[server] = ClassCrashes(last, now_s, by_second)
        if len(self._classes) > SERVERS_MAX:
            del self._classes[min(self._classes, key=lambda each: self._classes[each].last_s)]

    def read(self) -> list[ServerCrashes]:
        """Return the classes with the most recent crashes first."""
        now_s = self._clock()
        found = []
        for last, last_s, by_second in self._classes.copy().values():
            count = sum(count for second, count in by_second.copy() if now_s - second < WINDOW_S)
            found.append(last._replace(recent_count=count, age_s=now_s - last_s))
        return sorted(found, key=lambda each: (-each.recent_count, each.age_s))


def _brief(text: str | None) -> str | None:
    return text and encodable(text[-TEXT_CHARS_MAX:])


def _line_of(reason: object) -> str | None:
    error = reason.exception if isinstance(reason, Crashed) else None
    if error is None:
        return None
    calls = reversed(list(traceback.walk_tb(error.__traceback__)))
    return line_among((frame.f_code.co_filename, number, frame.f_code.co_name) for frame, number in calls)


def recent_crashes(scheduler: Scheduler) -> list[ServerCrashes]:
    history = scheduler.node_local.get(CRASH_HISTORY)
    return [] if history is None else history.read()


def down_children(scheduler: Scheduler) -> Iterator[DownChild]:
    """Yield those of the whole cluster, as far as this node's supervisors know them."""
    for scope, _ in SUPERVISORS.items(scheduler.node_local):
        replica: Any = running_replica(scheduler, SUPERVISORS.prefix + scope)
        for record in () if replica is None else replica.down_children():
            yield DownChild(scope, record.id, record.state, record.owner.node)


def fault_fields(scheduler: Scheduler) -> dict[str, list[tuple[Any, ...]]]:
    """Return plain tuples for the inspector's answer, which tools of other releases decode too."""
    return {
        "crashes": [tuple(each) for each in recent_crashes(scheduler)[:REPORTED_MAX]],
        "down": [tuple(each) for each in islice(down_children(scheduler), REPORTED_MAX)],
    }
