"""Retries of one call to a worker: the slow path, for a call that has failed or needs more than to be sent.

    it did not run: the worker has ended, or was stale ─────────────────> repeated
    it may have run: its node is lost, or ended the worker ──┬─> repeated, if it counts once or is read-only
                                                             └─> else the error is raised

No retry starts after the timeout of the call, or after Overloaded, because it would add to the load. Only a job's step
waits out Overloaded, which would be saved as its failure. Retries go through the route of the worker, which keeps their
order.
"""

from __future__ import annotations

import asyncio
import contextvars
from typing import Any

from zmqcluster.cluster.workers.call_starts import start_for_call
from zmqcluster.cluster.workers.route import MAYBE_DONE, NOT_DONE, PAUSES_S, Outgoing
from zmqcluster.cluster.workers.send_budget import CALL_BYTES, bytes_of
from zmqcluster.cluster.workers.send_queue import current_send_queue
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import Place, WorkerVia, node_at
from zmqcluster.core import SLOW_STARTS_CAUSE, Scheduler, WorkerRequest, current_scheduler, with_this_sender
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    NoConnectionError,
    NoProcessError,
    NotSaved,
    Overloaded,
    ServerExited,
    StartFailed,
)
from zmqcluster.exits import Crashed
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.agenda import spread_backoff_ms
from zmqcluster.otp.durable.jobs.tries import STEP
from zmqcluster.otp.durable.once import STEP_RETRY, TOO_LATE, TRY
from zmqcluster.runtime.fairness import let_others_run

__all__ = ["CallRetries"]

ENDED_PAUSE_S = 0.05
REFUSAL_DELAY_S = 0.001  # a caller that retries without a pause must not hold the loop
LAST_REFUSED: NodeKey[int] = NodeKey("workers.last_refused")  # the id of a task or process
NOT_REPEATED = "It was not retried, because the worker no longer stores replies that old: it could count twice."


class CallRetries:
    """It continues after the first try of ``request``, if the core has made that."""

    __slots__ = (
        *("_arguments", "_began_s", "_ended", "_is_called", "_keywords", "_method", "_number", "_place", "_stamp"),
        *("_losses_count", "_overloads_count", "_step", "_refused_behind_count", "_starter", "_tries_count", "_unsure"),
    )

    def __init__(self, request: WorkerRequest) -> None:
        method, keywords, queue, began_s = request.method, request.keywords or {}, current_send_queue(), request.began_s
        step = self._step = STEP.get()
        if began_s is None and step is not None:
            method = step.counted(method, request.arguments, keywords)
        self._starter: WorkerStarter = request.starter
        self._method = method
        self._arguments = request.arguments
        self._keywords = keywords
        self._number = next(queue.numbers) if request.number is None else request.number
        self._began_s = current_scheduler().loop.time() if began_s is None else began_s
        self._stamp = 0 if method.once_key is None else queue.next_stamp()
        self._place: Place | None = request.place  # of the last try
        self._is_called = request.place is not None  # the last try got as far as sending
        self._refused_behind_count = request.refused_behind_count
        self._tries_count = 0  # that have failed
        self._losses_count = 0  # of these, the ones that were sent to a node which was then lost
        self._overloads_count = 0  # the ones that were refused as Overloaded
        self._ended: Place | None = None  # the instance that did not run the last try
        self._unsure: ClusterError | None = None  # the error of the first try that may have run

    @property
    def node(self) -> str | None:
        """The node of the last try."""
        return None if self._place is None else node_at(self._place)

    async def send(self) -> Any:
        """Send the call when the worker runs and its turn has come. Return what the caller awaits for the reply."""
        if self._tries_count:
            await self._pause()
        via, queue, self._is_called = self._method.dest, current_send_queue(), False
        if not self._tries_count and current_scheduler().long_start_queues_count:
            self._admit_start()
        place = self._place = via.whereis()
        if self._tries_count or (queue.routes and via in queue.routes and not queue.routes[via].is_open(place)):
            with queue.budget.waiting_call(via, self._size_bytes(), is_in_route=True):
                self._place, call = await self._send_in_turn()
            self._is_called = True
            return call
        if place is None:
            with queue.budget.waiting_call(via, self._size_bytes(), is_in_route=False):
                await start_for_call(self._starter, via.key, self._method.timeout_s)
            place = self._place = via.whereis()
        self._is_called = True
        return self._send_to(place)

    async def may_retry(self, error: ClusterError) -> bool:
        """Take the error of a try. False: the caller gets it. Raises another one if this one would mislead."""
        via, timeout_s, scheduler, unsure = self._method.dest, self._method.timeout_s, current_scheduler(), self._unsure
        if isinstance(error, StartFailed) and error.server == self._starter.server.__name__:
            self._is_called = False  # with shards, the call has waited in the mailbox of the failed instance
        is_ours = not self._is_called or _is_about(error, via, self._place)
        if isinstance(error, Overloaded) and await self._waits_out(error, is_ours):
            return True
        is_not_done = not self._is_called or isinstance(error, NOT_DONE)
        is_late = timeout_s is not None and scheduler.loop.time() >= self._began_s + timeout_s
        if is_ours and not is_late and self._may_repeat(error):
            self._unsure = unsure or (None if is_not_done else error)
            self._ended = self._place if self._is_called and is_not_done else None
            self._tries_count += 1
            if timeout_s is None and self._is_called and isinstance(error, NoConnectionError):
                self._losses_count += 1
                if self._losses_count > 2:  # it may be what kills them, and nothing else would end that
                    await asyncio.sleep(spread_backoff_ms(self._losses_count - 1, via.key) / 1000)
            return True
        if not isinstance(error, Overloaded) or self._is_called:
            await let_others_run(scheduler)
        elif _is_refused_again(scheduler):
            await asyncio.sleep(REFUSAL_DELAY_S)
        if unsure is not None and isinstance(error, CallTimeout) and error.server == TOO_LATE:
            unsure.add_note(NOT_REPEATED)
            raise unsure from None
        if unsure is not None and isinstance(error, Overloaded):
            raise CallTimeout(via, timeout_s) from error  # an earlier try may have run
        if unsure is not None and is_ours and is_not_done and not isinstance(error, CallTimeout):
            raise unsure from error  # the last error would say that nothing was done
        if is_ours and isinstance(error, NoProcessError):  # there is no time for the retry
            raise CallTimeout(via, timeout_s) from error
        return False

    async def _waits_out(self, error: Overloaded, is_ours: bool) -> bool:
        """A handler that has run may pass on the refusal of another server. That of a shard names only its kind."""
        if self._step is None or not (is_ours or error.server == self._starter.kind):
            return False
        self._overloads_count += 1
        self._tries_count, self._ended = self._tries_count + 1, None
        return await self._step.waits_out_overload(self._method.timeout_s, self._overloads_count, self._number)

    def _admit_start(self) -> None:
        """Raise Overloaded if the call would start a worker too late in a shard of this node."""
        via, timeout_s = self._method.dest, self._method.timeout_s
        directory = current_scheduler().node_local.get(self._starter.directory_key)
        if directory is not None and (count := self._refused_behind_count or directory.refuses(via.key, timeout_s)):
            raise Overloaded(via, timeout_s, count, SLOW_STARTS_CAUSE)

    def _may_repeat(self, error: ClusterError) -> bool:
        """Whether a retry may succeed, and is safe."""
        if isinstance(error, Overloaded):
            return False
        is_harmless = self._method.once_key is not None or self._method.read_only or not self._is_called
        if isinstance(error, ServerExited):
            return is_harmless and not isinstance(error.reason, Crashed)
        return isinstance(error, NOT_DONE) or (is_harmless and isinstance(error, MAYBE_DONE))

    async def _pause(self) -> None:
        if self._ended is None:
            await asyncio.sleep(PAUSES_S[min(self._tries_count, len(PAUSES_S)) - 1])
        elif self._tries_count > len(PAUSES_S):  # its instances keep ending; until then it keeps its turn
            await asyncio.sleep(ENDED_PAUSE_S)

    def _size_bytes(self) -> int:
        return CALL_BYTES + bytes_of(self._arguments, self._keywords)

    def _send_to(self, place: Place | None) -> Any:
        """Send the call, with its stamp if it has an idempotency key: see otp/durable/once.py."""
        keywords = self._keywords
        if self._stamp and place is not None:
            first_try = STEP_RETRY if self._step is not None and self._step.retry else False
            keywords = {**keywords, TRY: (self._stamp, self._unsure is not None or first_try)}
        return self._method(*self._arguments, **keywords)

    async def _send_in_turn(self) -> tuple[Place, Any]:
        """Have the route send the call behind the earlier messages. Return the instance that got it, and the call."""
        via, scheduler = self._method.dest, current_scheduler()
        limit_s = self._starter.limit_of_wait(self._method.timeout_s)
        left_s = None if limit_s is None else max(0.0, self._began_s + limit_s - scheduler.loop.time())
        turn = scheduler.promise(via, left_s)
        sent: list[tuple[Place, Any]] = []
        as_caller = with_this_sender(lambda place: sent.append((place, self._send_to(place))))
        route = current_send_queue().route(via, self._starter)
        try:
            await route.wait_for_turn(Outgoing(self._number, as_caller, contextvars.copy_context(), turn), self._ended)
        except BaseException as error:
            for _, call in sent:
                call.cancel()  # the caller was cancelled in this very turn
            if isinstance(error, CallTimeout) and limit_s is not None:
                error.timeout_s = limit_s
            raise
        return sent[0]


def _is_refused_again(scheduler: Scheduler) -> bool:
    """Whether the last call that this node has refused before sending it was also one of the running task."""
    last, scheduler.node_local[LAST_REFUSED] = scheduler.node_local.get(LAST_REFUSED), id(asyncio.current_task())
    return last == scheduler.node_local[LAST_REFUSED]


def _is_about(error: ClusterError, via: WorkerVia, place: Place | None) -> bool:
    """Whether ``error`` is about the worker that was called. If not, its method has run, and raised it as a Refusal."""
    match error:
        case NoProcessError(dest=server) | ServerExited(server=server) | CallTimeout(server=server):
            return server in (via, place)
        case NoConnectionError():
            return place is not None and error.node == node_at(place)
        case NotSaved():
            return (error.kind, error.name) == (via.scope, via.key)
    return False
