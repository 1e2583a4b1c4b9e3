"""Departures of busy servers in a voluntary move: each keeps serving on its old node until it can stop without a loss.

    add ──> it handles all messages as before ──> between two handlers, with nothing unfinished ──> depart

    unfinished                                                              delays the departure for at most
    an open stream, a deferred reply, a message that was queued at ``add``  FINISH_S
    a commit that waits out an outage of the store                          FINISH_S
    the running handler, and casts that no sender would retry               HANDLER_S more
    the running steps of its jobs                                           as long as they take
    in a graceful shutdown, the drain of its own handlers on a Bus          the time of that shutdown

It has to keep serving, because a later message may be what ends its stream, or what a deferred reply waits for. So may
a later step: its jobs are drained only while it has neither. The callers of a job's ``result`` ask the next node.

A drain holds up all jobs of the server, so it is called off after DRAIN_S, and tried again later. While the server
stays for its steps, the times above begin anew.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from zmqcluster.core import (
    before_each_message,
    count_unretried,
    current_scheduler,
    exit_first,
    hurry_drain,
    work_at,
)
from zmqcluster.ids import Pid
from zmqcluster.otp.server.durability import Durability
from zmqcluster.otp.streams.source import has_open_streams
from zmqcluster.runtime.lifecycle.shutdown import drain_children, needs_drain

log = logging.getLogger("zmqcluster.cluster")

FINISH_S = 600.0
HANDLER_S = 600.0  # a handler that begins just before FINISH_S has as much time as one that ran at the start
DRAIN_S = 3.0
DRAIN_EVERY_S = 60.0
POLL_S, POLL_EACH_S = 0.1, 0.0002  # for servers that get no message; the pause grows with their number
INTERRUPTED = (
    "%s: %r moves to another node, and has not finished in %d s: this ends its %s. Servers that are affected: %d"
)
STAYS = (
    "%s: %r should move to another node, and has waited %d s for the steps of its jobs. It keeps working here. If a "
    "step hangs, cancel its job. Servers that are affected: %d"
)


def is_busy(pid: Pid) -> bool:
    """Whether an exit signal would interrupt a server of this node."""
    return any(_work_at(pid)) or has_open_streams(pid) or _waits_for_store(pid) or _runs_jobs(pid) or needs_drain(pid)


def may_delay_stop(pid: Pid) -> bool:
    """Whether a server that was told to stop may finish its handler, although its ``shutdown_s`` is over."""
    server: Any = current_scheduler().server_of(pid)
    return server is not None and server._durable is not None and bool(server._durable.may_delay_stop(server))


def stop_before_next_message(parent: Pid, pid: Pid, reason: object) -> None:
    """Send the exit signal that departs a server. The calls in its mailbox fail as not run."""
    exit_first(parent, pid, reason)
    hurry_drain(pid)


@dataclass(slots=True)
class Departure:
    name: str
    added_s: float
    began_s: float
    queued_count: int  # messages that it handles first
    drained_since_s: float = -math.inf


class Departures:
    """The busy servers of one owner.

    Args:
        owner: its name in the log.
        depart: stops a server before it returns, or returns False if the move is off. It may run in any process.
    """

    def __init__(self, owner: str, depart: Callable[[Pid], bool]) -> None:
        self._owner = owner
        self._depart = depart
        self._scheduler = current_scheduler()
        self._waiting: dict[Pid, Departure] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._warned_s = -math.inf

    def add(self, pid: Pid, name: str) -> None:
        if pid not in self._waiting:
            now_s = self._scheduler.loop.time()
            self._waiting[pid] = Departure(name, now_s, now_s, work_at(pid)[2])
            before_each_message(pid, partial(self._before_message, pid))
            self._poll_later()

    def discard(self, pid: Pid) -> None:
        """Forget a server that has ended, or is stopped for another reason."""
        if self._waiting.pop(pid, None) is not None:
            before_each_message(pid, None)

    def _before_message(self, pid: Pid) -> None:
        departure = self._waiting[pid]
        if self._may_depart(pid, departure):
            self._stop([pid])
        else:
            departure.queued_count -= 1

    def _poll_later(self) -> None:
        if self._timer is None and self._waiting:
            delay_s = POLL_S + POLL_EACH_S * len(self._waiting)
            self._timer = self._scheduler.loop.call_later(delay_s, self._poll, context=self._scheduler.context)

    def _poll(self) -> None:
        self._timer = None
        if self._scheduler.process_count:  # else the node has stopped
            self._stop([pid for pid, departure in self._waiting.items() if self._may_depart(pid, departure)])
            self._warn_of_long_steps()
            self._poll_later()

    def _warn_of_long_steps(self) -> None:
        now_s = self._scheduler.loop.time()
        if now_s - self._warned_s < FINISH_S:
            return
        late = [each for pid, each in self._waiting.items() if now_s - each.added_s >= FINISH_S and _runs_jobs(pid)]
        if late:
            self._warned_s = now_s
            log.warning(STAYS, self._owner, late[0].name, now_s - late[0].added_s, len(late))

    def _may_depart(self, pid: Pid, departure: Departure) -> bool:
        waited_s = self._scheduler.loop.time() - departure.began_s
        is_handling, owes_reply, messages_count = _work_at(pid)
        if waited_s >= FINISH_S + HANDLER_S:
            return self._has_drained(pid, departure)
        if is_handling:
            return False
        if waited_s < FINISH_S and (owes_reply or has_open_streams(pid) or _waits_for_store(pid)):
            _set_moving(pid, False)
            return False
        if not self._has_drained(pid, departure):
            return False
        if needs_drain(pid):
            drain_children([pid])
            return False
        if departure.queued_count <= 0 or not messages_count or waited_s >= FINISH_S:
            departure.queued_count = count_unretried(pid)
        return not departure.queued_count

    def _has_drained(self, pid: Pid, departure: Departure) -> bool:
        """Return whether no job of the server runs. If one does, begin a drain or call it off, as is due."""
        if not _runs_jobs(pid):
            _set_moving(pid, True)
            return True
        now_s = self._scheduler.loop.time()
        drained_s = now_s - departure.drained_since_s
        if drained_s >= DRAIN_EVERY_S and _may_drain_jobs(pid):
            departure.drained_since_s = now_s
            _set_moving(pid, True)
        elif drained_s >= DRAIN_S:
            departure.began_s = now_s
            _set_moving(pid, False)
        return False

    def _stop(self, pids: list[Pid]) -> None:
        interrupted: list[tuple[Departure, str]] = []
        for pid in pids:
            departure, unfinished = self._waiting[pid], _unfinished(pid)
            self.discard(pid)
            if not self._depart(pid):
                _set_moving(pid, False)
            elif unfinished:
                interrupted.append((departure, unfinished))
        if interrupted:
            departure, unfinished = interrupted[0]
            waited_s = self._scheduler.loop.time() - departure.began_s
            log.warning(INTERRUPTED, self._owner, departure.name, waited_s, unfinished, len(interrupted))


def _server_at(pid: Pid) -> tuple[Any, Durability | None]:
    """Return the server of a process, and the durability of its class if it has one."""
    server = current_scheduler().server_of(pid)
    return server, getattr(server, "_durable", None)


def _work_at(pid: Pid) -> tuple[bool, bool, int]:
    """Return whether it runs a handler, whether it owes a reply other than a job's result, and its mailbox's length."""
    is_handling, deferred_count, messages_count = work_at(pid)
    if deferred_count:
        server, durable = _server_at(pid)
        if durable is not None:
            deferred_count -= durable.count_result_waiters(server)
    return is_handling, deferred_count > 0, messages_count


def _runs_jobs(pid: Pid) -> bool:
    server, durable = _server_at(pid)
    return durable is not None and durable.runs_jobs(server)


def _may_drain_jobs(pid: Pid) -> bool:
    server, durable = _server_at(pid)
    return durable is not None and durable.may_drain_jobs(server)


def _set_moving(pid: Pid, is_moving: bool) -> None:
    server, durable = _server_at(pid)
    if durable is not None:
        durable.set_moving(server, is_moving)


def _waits_for_store(pid: Pid) -> bool:
    """Whether its commit may outlast a shutdown. Other commits are no reason to stay: a busy server always has one."""
    server, durable = _server_at(pid)
    return durable is not None and durable.waits_for_store(server)


def _unfinished(pid: Pid) -> str:
    is_handling, owes_reply, _ = _work_at(pid)
    work = {"running handler": is_handling, "deferred replies": owes_reply, "streams": has_open_streams(pid)}
    return " and its ".join(name for name, exists in work.items() if exists)
