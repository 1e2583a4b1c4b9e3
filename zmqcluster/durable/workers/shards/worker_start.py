"""Start of one worker of a shard. Its process exists at once, so messages wait in its mailbox while its state loads.

Each start has a *ticket*, its place in the node's start queue. If the queue refuses all calls that wait for a worker,
the ticket is *abandoned*, and the start is dropped before ``init``. ``InitPacing`` spreads slow ``init`` methods over
iterations of the event loop.
"""

import asyncio
from collections import deque
from typing import Any, NoReturn, Protocol

from zmqcluster.core import STATE_WRITER, count_unhandled, current_scheduler, refuse_late_calls
from zmqcluster.durable.workers.start_queue import StartQueue, Ticket
from zmqcluster.errors import StartFailed, StateUnreachable
from zmqcluster.exits import Normal, Superseded
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.restart_policy import IGNORED
from zmqcluster.otp.server.start import ServerStart
from zmqcluster.runtime.remote.service import portable_reason
from zmqcluster.runtime.scheduler_hooks import reason_of


class ShardsQueue(StartQueue):
    """The starts in the shards of this node. While it is long, the core asks before a call starts a worker."""

    def _reply_s(self) -> float:
        """Return the time for the call's commit, which waits for a batch of loads, and then takes about as long."""
        writer = self._scheduler.node_local.get(STATE_WRITER)
        return 0.0 if writer is None else 2 * writer.load_s

    def _set_long(self, is_long: bool) -> None:
        self._scheduler.count_long_start_queues(is_long - self.is_long)
        self.is_long = is_long


class WorkerTicket(Ticket):
    """The place in the queue of a worker whose calls wait in the mailbox of ``pid``."""

    __slots__ = ("pid",)

    pid: Pid

    def shed(self, wait_s: float, now_s: float, queue_length: int) -> int:
        refused_count = refuse_late_calls(self.pid, wait_s, queue_length)
        self.is_abandoned = refused_count > 0 and not self.has_messages()
        return refused_count

    def has_messages(self) -> bool:
        return count_unhandled(self.pid) > 1  # the start itself counts


class NotNeeded(Exception):
    """The calls for which a worker was started have been refused, and no other message waits for it."""


class Owner(Protocol):
    """The part of ``LocalShards`` that a start needs."""

    queue: StartQueue
    pacing: InitPacing

    def on_started(self, key: str, pid: Pid) -> None: ...

    def on_not_started(self, key: str, pid: Pid, is_unreachable: bool) -> bool: ...


class WorkerStart(ServerStart):
    """The start of one worker. Nobody awaits it: the calls in the mailbox get the error of a failed start.

    Attributes:
        is_restart: the worker is needed even if no message waits for it.
    """

    __slots__ = ("_init_began_s", "_is_dropped", "_is_unreachable", "_key", "_owner", "_time", "is_restart", "ticket")

    def __init__(self, owner: Owner, server: type[Any], key: str) -> None:
        ServerStart.__init__(self, object.__new__(server), (), {}, None, None, None, key)
        self._owner = owner
        self._key = key
        self._time = current_scheduler().loop.time
        self._init_began_s: float | None = None
        self._is_unreachable = False
        self._is_dropped = False
        self.is_restart = False
        self.ticket = WorkerTicket()

    def on_spawned(self, pid: Pid) -> None:
        """Tell the ticket in whose mailbox the calls wait."""
        self.ticket.pid = pid

    def mark_as_restart(self) -> None:
        self.is_restart = True

    async def _load_state(self) -> None:
        ticket = self.ticket
        if ticket.turn is not None:
            await ticket.turn
            self._check_needed()
        await ServerStart._load_state(self)
        turn = None if ticket.is_abandoned else self._owner.pacing.turn()
        if turn is not None:
            await turn
        if ticket.is_abandoned:
            self._check_needed()
        self._init_began_s = self._time()

    def _check_needed(self) -> None:
        if self.ticket.is_abandoned and not self.is_restart and not self.ticket.has_messages():
            raise NotNeeded

    async def finish(self, result: Any, error: BaseException | None = None) -> None:
        self._init_began_s = None  # the rest of its time is spent waiting
        await ServerStart.finish(self, result, error)

    def _has_started(self) -> None:
        now_s = self._time()
        if self._init_began_s is not None:
            self._owner.pacing.on_init(now_s - self._init_began_s)
        ServerStart._has_started(self)
        self._owner.queue.complete(self.ticket, now_s)
        self._owner.on_started(self._key, self.server._saved.pid)

    def _end_with_error(self, error: BaseException, cause: str | None = None) -> NoReturn:
        if type(error) is NotNeeded:
            self._is_dropped = True
            self._end(Normal())
        if cause is not None and isinstance(error, StateUnreachable):  # of its own state: it has not failed
            self._is_unreachable = True
            self._end(reason_of(error), error)
        ServerStart._end_with_error(self, error, cause)

    def on_end(self, pid: Pid, reason: object) -> StartFailed | None:
        """The process has ended before its ``init`` returned. Return the error for its callers; None: they retry."""
        self._owner.queue.discard(self.ticket)
        has_failed = self._owner.on_not_started(self._key, pid, self._is_unreachable)
        if not has_failed or self._is_dropped or isinstance(reason, Superseded):
            return None
        return StartFailed(type(self.server).__name__, IGNORED if self.is_ignored else portable_reason(reason))


SLOW_S = 0.0005
QUICK_S = 0.00005  # what a start takes anyway
STEP_S = 0.005  # for those of one iteration
SLOW_COUNT = 4  # in a row; a single one may have met a garbage collection


class InitPacing:
    """Pacing of an ``init`` that blocks the event loop, for one kind on one node: each iteration runs only a few.

    A thousand in the run queue would keep the workers that are awake waiting for all of them.
    """

    def __init__(self) -> None:
        self._loop = current_scheduler().loop
        self._slow_count = 0
        self._took_s = 0.0  # the last one
        self._waiting: deque[asyncio.Future[None]] = deque()

    def on_init(self, took_s: float) -> None:
        """An ``init`` has held the loop for so long."""
        self._took_s = took_s
        self._slow_count = self._slow_count + 1 if took_s > SLOW_S else 0

    def turn(self) -> asyncio.Future[None] | None:
        """Return what the next ``init`` must wait for, if anything."""
        if self._slow_count < SLOW_COUNT and not self._waiting:
            return None
        if not self._waiting:
            self._loop.call_soon(self._release)
        self._waiting.append(self._loop.create_future())
        return self._waiting[-1]

    def _release(self) -> None:
        for _ in range(min(len(self._waiting), 1 + int(STEP_S / max(self._took_s, QUICK_S)))):
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
        if self._waiting:
            self._loop.call_soon(self._release)
