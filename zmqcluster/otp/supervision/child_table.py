"""Table of one supervisor's children in start order, found by id or pid; and the supervisor reports about them.

Invariant: ``find_pid`` finds exactly the entries that have a pid.
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Literal

from zmqcluster import telemetry
from zmqcluster.core import hide_from_collector, message
from zmqcluster.core import self as current_pid
from zmqcluster.exits import Killed, is_expected
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.network.protocol.restart_policy import is_crash_by_message
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.runtime.process import cancel_timer, start_timer
from zmqcluster.support.frozen import frozen

STEP_CHILDREN_MAX = 500  # listed in one step, which takes some milliseconds

_log = logging.getLogger("zmqcluster.supervisor")

Strategy = Literal["one_for_one", "one_for_all", "rest_for_one"]
State = Literal["running", "restarting", "stopped"]


@message(tag="supervisor.ChildInfo")
@frozen
class ChildInfo:
    """A child in the result of ``which_children``."""

    id: str
    pid: Pid | None
    state: State
    kind: str


@dataclass(slots=True, eq=False)
class ChildEntry:
    """A child, running or not. ``timer`` is set during a backoff of ``delay_s`` before its restart."""

    spec: ChildSpec
    pid: Pid | None = None
    restarting: bool = False
    started_s: float = 0.0
    delay_s: float | None = None
    timer: Ref | None = None

    def start_backoff(self, delay_s: float, message: Any) -> None:
        """Send ``TimerFired(self.timer, message)`` to the running supervisor in ``delay_s``."""
        self.restarting, self.delay_s = True, delay_s
        self.timer = start_timer(delay_s, current_pid(), message)
        _report_backoff(self)

    def cancel_backoff(self) -> None:
        if self.timer is not None:
            cancel_timer(self.timer)
            self.timer = None

    def reset_backoff(self) -> None:
        """Let the next backoff begin with the shortest delay."""
        self.delay_s = None

    def expect_restart(self) -> None:
        """Note that a restart has failed, and will be retried."""
        self.restarting = True

    def cancel_restart(self) -> None:
        self.restarting = False

    @property
    def state(self) -> State:
        if self.restarting:
            return "restarting"
        return "stopped" if self.pid is None else "running"

    def info(self) -> ChildInfo:
        return ChildInfo(self.spec.id, self.pid, self.state, self.spec.kind)


async def list_in_steps(infos: Iterable[ChildInfo]) -> list[ChildInfo]:
    """Return ``infos`` as a list, built in steps because 100,000 at once would block the event loop."""
    listed: list[ChildInfo] = []
    for info in infos:
        hide_from_collector(info)
        listed.append(info)
        if len(listed) % STEP_CHILDREN_MAX == 0:
            await asyncio.sleep(0)
    return listed


class ChildTable:
    """The children of one supervisor."""

    def __init__(self) -> None:
        self._entries: dict[str, ChildEntry] = {}
        self._running: dict[Pid, ChildEntry] = {}

    def __iter__(self) -> Iterator[ChildEntry]:
        """The entries in start order. The table may change during the iteration."""
        return iter(list(self._entries.values()))

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, spec: ChildSpec) -> ChildEntry:
        entry = self._entries[spec.id] = ChildEntry(spec)
        return entry

    def remove(self, entry: ChildEntry) -> None:
        self._entries.pop(entry.spec.id, None)

    def pop_last(self) -> ChildEntry:
        return self._entries.popitem()[1]

    def find(self, id: str) -> ChildEntry | None:
        return self._entries.get(id)

    def find_pid(self, pid: Pid) -> ChildEntry | None:
        return self._running.get(pid)

    def set_running(self, entry: ChildEntry, pid: Pid, now_s: float) -> None:
        entry.pid, entry.restarting = pid, False
        entry.started_s = now_s
        self._running[pid] = entry

    def set_ended(self, entry: ChildEntry) -> Pid | None:
        """Remove the pid of a child and return it; None if the child does not run."""
        pid, entry.pid = entry.pid, None
        if pid is not None:
            del self._running[pid]
        return pid

    def restart_group(self, entry: ChildEntry, strategy: Strategy) -> list[ChildEntry]:
        """The children that restart together with ``entry``, and ``entry``, in start order."""
        if strategy == "one_for_one":
            return [entry]
        entries = list(self)
        return entries if strategy == "one_for_all" else entries[entries.index(entry) :]

    def counts(self) -> dict[str, int]:
        supervisors = [entry.spec.kind for entry in self].count("supervisor")
        return {
            "specs": len(self),
            "active": len(self._running),
            "supervisors": supervisors,
            "workers": len(self) - supervisors,
        }


# --- reports. Source: supervisor reports and progress reports of OTP's sasl


def report_error(context: str, entry: ChildEntry, pid: Pid | None, reason: Any) -> None:
    """Log an error of a child of the running supervisor, and emit ``zmqcluster.supervisor.report``.

    Args:
        context: ``child_terminated``, ``start_error``, ``shutdown_error`` or ``shutdown``.
        pid: the child's current or last pid.
    """
    fields = {"supervisor": current_pid(), "context": context, "offender": _offender(entry, pid), "reason": reason}
    if not (isinstance(reason, TimerFailed) or is_crash_by_message(reason)):  # the server has a bounded log of these
        text = "supervisor %(supervisor)r: %(context)s of %(offender)r: %(reason)r"
        _log.error(text, fields, extra={"zmqcluster": fields})
    telemetry.emit("zmqcluster.supervisor.report", **fields)


def report_stop(spec: ChildSpec, pid: Pid, reason: Any) -> None:
    """Report a child that was asked to stop and did not shut down gracefully."""
    if not is_expected(reason) and not (isinstance(reason, Killed) and spec.shutdown_s == 0):
        report_error("shutdown_error", ChildEntry(spec, pid), pid, reason)


def report_progress(entry: ChildEntry) -> None:
    """Log that a child has started, at debug level for our own classes; emit ``zmqcluster.supervisor.progress``."""
    fields = {"supervisor": current_pid(), "started": _offender(entry, entry.pid)}
    level = logging.DEBUG if entry.spec.server.__module__.startswith("zmqcluster.") else logging.INFO
    _log.log(level, "supervisor %(supervisor)r started %(started)r", fields, extra={"zmqcluster": fields})
    telemetry.emit("zmqcluster.supervisor.progress", **fields)


def _report_backoff(entry: ChildEntry) -> None:
    """Log at info level that a child restarts in ``delay_s``, and emit ``zmqcluster.supervisor.backoff``."""
    fields = {"supervisor": current_pid(), "waiting": _offender(entry, entry.pid), "delay_s": entry.delay_s}
    _log.info("supervisor %(supervisor)r starts %(waiting)r in %(delay_s)s s", fields, extra={"zmqcluster": fields})
    telemetry.emit("zmqcluster.supervisor.backoff", **fields)


def _offender(entry: ChildEntry, pid: Pid | None) -> dict[str, Any]:
    spec = entry.spec
    return {
        "id": spec.id,
        "pid": pid,
        "server": spec.server.__qualname__,
        "restart": spec.restart,
        "shutdown_s": spec.shutdown_s,
        "kind": spec.kind,
    }
