"""Back pressure of a send queue: limits in bytes on its unconfirmed casts and its waiting calls.

    casts   above ROUTE_BYTES_MAX of one worker, or half of BYTES_MAX ──> the process that casts is paused
            above BYTES_MAX ────────────────────────────────────────────> the cast raises
    calls   above CALLS_BYTES_MAX while the store has a problem ────────> the call is refused
            above four times as much, not only for a moment ────────────> the same, if it would wait in a route

A sender can only be paused at an await, so the casts of the turn that passes the bound are accepted, up to
BURST_BYTES_MAX. The bound rises by a little more than their excess, until half of BYTES_MAX is reached again: a process
that continues to cast is paused, and does not fail.

A pause ends after PAUSE_S, unless a burst of twice ROUTE_BYTES_MAX is draining. If nothing was confirmed in that time,
workers may be waiting for each other in a cycle. A server that has messages to handle is then exempt for another
PAUSE_S.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

from zmqcluster.cluster.workers.via import WorkerVia
from zmqcluster.core import STATE_WRITER, count_unhandled, current_scheduler, message_bytes, pause_self
from zmqcluster.core import self as current_pid
from zmqcluster.errors import MailboxFull, Overloaded
from zmqcluster.ids import Pid
from zmqcluster.runtime.overload import report_overload

__all__ = ["CALL_BYTES", "CAST_BYTES", "SendBudget", "bytes_of"]

MIB = 1024 * 1024
BYTES_MAX = 112 * MIB  # about 75,000 small casts
SHARED_BYTES_MAX = BYTES_MAX - 16 * MIB  # the rest is for workers that keep up
BURST_BYTES_MAX = 1024 * MIB
ROUTE_BYTES_MAX = 16 * MIB
CALLS_BYTES_MAX = 32 * MIB
CAST_BYTES = 1_300  # memory of a cast and its receipt, without the arguments
CALL_BYTES = 4_000  # memory of a call and the task that awaits it
ROUTE_BYTES = 5_000  # memory of a route and its process
PAUSE_S = 1.0

Pauses = dict[Pid, Callable[[], None]]  # the function that resumes each process


def bytes_of(arguments: tuple[Any, ...], keywords: dict[str, Any] | None) -> int:
    """Return the memory of the arguments of a message: here, and once more where it is handled."""
    return 2 * (message_bytes(arguments) + (message_bytes(keywords) if keywords else 0))


class Route(Protocol):
    """The part of ``WorkerRoute`` that the budget needs."""

    via: WorkerVia
    casts_count: int
    casts_bytes: int


class SendBudget:
    """The budget of one node."""

    def __init__(self) -> None:
        self.casts_bytes = 0  # with their routes
        self.free_bytes = min(ROUTE_BYTES_MAX, BYTES_MAX // 2)  # up to here no cast is refused, and nobody paused
        self.calls_bytes = 0
        self._calls_count = 0
        self._scheduler = current_scheduler()
        self._is_in_burst = False
        self._excess_bytes: int | None = None  # by which a burst has raised the bound; None without a burst
        self._calls_full_s = 0.0  # since when the calls are above their bound
        self._pauses: dict[Route, Pauses] = {}
        self._confirmed: set[Route] = set()  # those of ``_pauses`` that have made progress
        self._paused: set[Pid] = set()  # all of ``_pauses``; a pause for a full connection may end sooner
        self._unpaused: set[Pid] = set()

    # --- casts

    def admit_cast(self, via: WorkerVia, route: Route | None) -> None:
        """Raise MailboxFull if there is no room for another cast to this worker."""
        is_behind = route is not None and route.casts_bytes > ROUTE_BYTES_MAX
        bytes_max = SHARED_BYTES_MAX if is_behind else BYTES_MAX
        if self.casts_bytes < bytes_max + (self._excess_bytes or 0):
            return
        if self._excess_bytes is None:
            self._is_in_burst, self._excess_bytes = True, 0
            self._scheduler.loop.call_soon(self._end_burst, bytes_max)
        if not self._is_in_burst or self.casts_bytes >= BURST_BYTES_MAX:
            report_overload(self._scheduler, "send_refused", via.scope)
            raise MailboxFull(via, 0 if route is None else route.casts_count)

    def _end_burst(self, bytes_max: int) -> None:
        self._is_in_burst, self._excess_bytes = False, max(0, self.casts_bytes - bytes_max) * 5 // 4

    def count_cast(self, route: Route, size_bytes: int) -> None:
        """Count a cast that was added to ``route``, or removed from it if ``size_bytes`` is negative."""
        if size_bytes > 0:
            self.casts_bytes += size_bytes + (ROUTE_BYTES if route.casts_count == 1 else 0)
            return
        self.casts_bytes += size_bytes - (0 if route.casts_count else ROUTE_BYTES)
        if self._excess_bytes is not None and self.casts_bytes < BYTES_MAX // 2:
            self._excess_bytes = None
        if route in self._pauses:
            self._confirmed.add(route)
            if not self._is_behind(route):
                self._resume(route)

    def throttle(self, route: Route, worker: Pid | None) -> None:
        """Pause the running process, which has just cast to ``worker``, if too much waits."""
        if not self._is_behind(route) or (resume := pause_self()) is None:
            return
        sender = current_pid()
        if sender == worker or sender in self._paused or sender in self._unpaused:
            resume()
            return
        report_overload(self._scheduler, "sender_paused", route.via.scope)
        if route not in self._pauses:
            self._pauses[route] = {}
            self._scheduler.loop.call_later(PAUSE_S, self._on_pauses_over, route, self._pauses[route], math.inf)
        self._pauses[route][sender] = resume
        self._paused.add(sender)

    def _is_behind(self, route: Route) -> bool:
        return route.casts_bytes > ROUTE_BYTES_MAX or (self.casts_bytes > BYTES_MAX // 2 and route.casts_count > 0)

    def _on_pauses_over(self, route: Route, pauses: Pauses, before_bytes: float) -> None:
        if self._pauses.get(route) is not pauses:
            return
        if route in self._confirmed and 2 * ROUTE_BYTES_MAX < route.casts_bytes < before_bytes:
            self._confirmed.discard(route)
            self._scheduler.loop.call_later(PAUSE_S, self._on_pauses_over, route, pauses, route.casts_bytes)
            return
        if route not in self._confirmed and (busy := {pid for pid in pauses if count_unhandled(pid) > 1}):
            self._unpaused |= busy
            self._scheduler.loop.call_later(PAUSE_S, self._unpaused.difference_update, busy)
        self._resume(route)

    def _resume(self, route: Route) -> None:
        self._confirmed.discard(route)
        for sender, resume in self._pauses.pop(route).items():
            self._paused.discard(sender)
            resume()

    # --- calls

    @contextmanager
    def waiting_call(self, via: WorkerVia, size_bytes: int, *, is_in_route: bool) -> Iterator[None]:
        """Count a call while it waits in its route, or for the first try to start its worker. Raises Overloaded."""
        now_s = self._scheduler.loop.time()
        if self.calls_bytes <= CALLS_BYTES_MAX:
            self._calls_full_s = now_s
        elif (writer := self._scheduler.node_local.get(STATE_WRITER)) is not None and (problem := writer.problem()):
            self._refuse(via, "store_backlog", f"too many calls wait for the store ({problem.rstrip('.')})")
        elif is_in_route and self.calls_bytes > 4 * CALLS_BYTES_MAX and now_s - self._calls_full_s > PAUSE_S:
            self._refuse(via, "call_refused", "too many calls of this node wait for their workers")
        self.calls_bytes += size_bytes
        self._calls_count += 1
        try:
            yield
        finally:
            self.calls_bytes -= size_bytes
            self._calls_count -= 1

    def _refuse(self, via: WorkerVia, reason: str, cause: str) -> None:
        report_overload(self._scheduler, reason, via.scope)
        raise Overloaded(via, None, self._calls_count, cause)
