"""Call to a worker, with its retries.

    it did not run: the worker has ended, or was stale ─────────────────> repeated
    it may have run: its node is lost, or ended the worker ──┬─> repeated, if it counts once or is read-only
                                                             └─> else the error is raised

No retry starts after the timeout of the call, or after Overloaded, because it would add to the load. Retries go through
the route of the worker, which keeps their order.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.cluster.workers.mail.sends import Enqueue, OnCommit
from zmqcluster.cluster.workers.outbox import current_outbox, gives_receipts
from zmqcluster.cluster.workers.outbox_budget import CALL_BYTES, bytes_of
from zmqcluster.cluster.workers.route import MAYBE_DONE, NOT_DONE, PAUSES_S, Outgoing
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import Place, WorkerVia, node_at
from zmqcluster.core import BoundCall, current_scheduler, with_this_sender
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    NoConnectionError,
    NoProcessError,
    NotSaved,
    Overloaded,
    ServerExited,
)
from zmqcluster.exits import Crashed
from zmqcluster.otp.durable.jobs.running_step import STEP
from zmqcluster.otp.durable.once import TOO_LATE, TRY
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.stores.store import Key

__all__ = ["WorkerCall"]

ENDED_PAUSE_S = 0.05
NOT_REPEATED = "It was not retried, because the worker no longer stores replies that old: it could count twice."


class WorkerCall:
    """A call method of one worker. ``method`` is bound to its name."""

    __slots__ = ("_method", "_starter")

    def __init__(self, starter: WorkerStarter, method: BoundCall[..., Any]) -> None:
        self._starter = starter
        self._method = method

    def within(self, timeout_s: float | None) -> WorkerCall:
        """Return the same method with another timeout in seconds."""
        return WorkerCall(self._starter, self._method.within(timeout_s))

    def once(self, key: str) -> WorkerCall:
        """Return the same method with an idempotency key: see ``BoundCall.once``."""
        return WorkerCall(self._starter, self._method.once(key))

    @property
    def on_commit(self) -> OnCommit:
        """The same message without a reply, sent exactly once if the running handler's change is committed."""
        method = self._method
        to = Key(method.dest.scope, method.dest.key)
        return OnCommit(to, getattr(self._starter.server, method.name), once_key=method.once_key)

    @property
    def enqueue(self) -> Enqueue:
        """The same message without a reply, committed to the worker's inbox from outside a durable server."""
        method = self._method
        to = Key(method.dest.scope, method.dest.key)
        return Enqueue(to, getattr(self._starter.server, method.name), 0.0, method.once_key, method.timeout_s)

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Call the method. If the worker has stopped, start it and retry, unless the call could then run twice."""
        step = STEP.get()
        if step is not None and (counted := step.counted(self._method, arguments, keywords)) is not self._method:
            return await WorkerCall(self._starter, counted)(*arguments, **keywords)
        method, outbox, scheduler = self._method, current_outbox(), current_scheduler()
        via, number, began_s = method.dest, next(outbox.numbers), scheduler.loop.time()
        is_called, pid, tries_count = False, None, 0
        stamp = 0 if method.once_key is None else outbox.next_stamp()
        ended: Place | None = None
        unsure: ClusterError | None = None  # the error of the first attempt that may have run
        while True:
            try:
                pid = via.whereis()
                if tries_count or (outbox.routes and via in outbox.routes and not outbox.routes[via].is_open(pid)):
                    send = partial(self._send, arguments, keywords, stamp, unsure is not None)
                    with outbox.budget.waiting_call(via, CALL_BYTES + bytes_of(arguments, keywords), is_in_route=True):
                        pid, call = await self._send_in_turn(number, send, began_s, ended)
                    is_called = True
                    return await call
                if pid is None:
                    with outbox.budget.waiting_call(via, CALL_BYTES + bytes_of(arguments, keywords), is_in_route=False):
                        await self._starter.start(via.key, method.timeout_s)
                    pid = via.whereis()
                is_called = True
                if stamp:
                    return await self._send(arguments, keywords, stamp, False, pid)
                return await method(*arguments, **keywords)
            except ClusterError as error:
                is_ours = not is_called or _is_about(error, via, pid)
                is_not_done = not is_called or isinstance(error, NOT_DONE)
                is_late = method.timeout_s is not None and scheduler.loop.time() >= began_s + method.timeout_s
                if is_late or not is_ours or not self._may_repeat(error, is_called):
                    await let_others_run(scheduler)
                    if unsure is not None and isinstance(error, CallTimeout) and error.server == TOO_LATE:
                        unsure.add_note(NOT_REPEATED)
                        raise unsure from None
                    if unsure is not None and is_ours and isinstance(error, Overloaded):
                        raise CallTimeout(via, method.timeout_s) from error  # an earlier try may have run
                    if unsure is not None and is_ours and is_not_done and not isinstance(error, CallTimeout):
                        raise unsure from error  # the last error would say that nothing was done
                    raise
                unsure = unsure or (None if is_not_done else error)
                ended = pid if is_called and is_not_done else None
            if ended is None:
                await asyncio.sleep(PAUSES_S[min(tries_count, len(PAUSES_S) - 1)])
            elif tries_count >= len(PAUSES_S):  # its instances keep ending; before that it keeps its place in the order
                await asyncio.sleep(ENDED_PAUSE_S)
            is_called, tries_count = False, tries_count + 1

    def _may_repeat(self, error: ClusterError, is_called: bool) -> bool:
        """Whether a retry may succeed, and is safe."""
        if isinstance(error, Overloaded):
            return False
        is_harmless = self._method.once_key is not None or self._method.read_only or not is_called
        if isinstance(error, ServerExited):
            return is_harmless and not isinstance(error.reason, Crashed)
        return isinstance(error, NOT_DONE) or (is_harmless and isinstance(error, MAYBE_DONE))

    def _send(
        self, arguments: tuple[Any, ...], keywords: dict[str, Any], stamp: int, is_retry: bool, pid: Place | None
    ) -> Any:
        """Send the call, with its stamp if it has an idempotency key: see otp/durable/once.py."""
        if stamp and pid is not None and gives_receipts(pid):
            keywords = {**keywords, TRY: (stamp, is_retry)}
        return self._method(*arguments, **keywords)

    async def _send_in_turn(
        self, number: int, send: Callable[[Place], Any], began_s: float, ended: Place | None
    ) -> tuple[Place, Any]:
        """Have the route send the call behind the earlier messages. Return the instance that got it, and the call."""
        via, scheduler = self._method.dest, current_scheduler()
        limit_s = self._starter.limit_of_wait(self._method.timeout_s)
        turn = scheduler.promise(via, None if limit_s is None else max(0.0, began_s + limit_s - scheduler.loop.time()))
        sent: list[tuple[Place, Any]] = []
        as_caller = with_this_sender(lambda pid: sent.append((pid, send(pid))))
        route = current_outbox().route(via, self._starter.start)
        try:
            await route.wait_for_turn(Outgoing(number, as_caller, contextvars.copy_context(), turn), ended)
        except BaseException as error:
            for _, call in sent:
                call.cancel()  # the caller was cancelled in this very turn
            if isinstance(error, CallTimeout) and limit_s is not None:
                error.timeout_s = limit_s
            raise
        return sent[0]


def _is_about(error: ClusterError, via: WorkerVia, pid: Place | None) -> bool:
    """Whether ``error`` is about the worker that was called. If not, its method has run, and raised it as a Refusal."""
    match error:
        case NoProcessError(dest=server) | ServerExited(server=server) | CallTimeout(server=server):
            return server in (via, pid)
        case NoConnectionError():
            return pid is not None and error.node == node_at(pid)
        case NotSaved():
            return (error.kind, error.name) == (via.scope, via.key)
    return False
