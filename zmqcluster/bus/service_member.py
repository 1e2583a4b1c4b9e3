"""One member of a service: a server that queues requests, and runs up to ``concurrency`` of them at a time.

    call with the encoded arguments ──> waiting ──> a task ──> the encoded result, or the fields of a RemoteError
    call with LOAD ───────────────────> the fields of a Load, at once

Invariant: a request that fails with ``Overloaded`` or ``NoProcessError`` did not run, and never will.
Rule: each request is a deferred reply, which is what the drain of groups waits for.
"""

from __future__ import annotations

import asyncio
import logging
from collections import OrderedDict
from dataclasses import dataclass
from functools import partial
from typing import Any

from zmqcluster.bus.service_balancer import LOAD
from zmqcluster.bus.service_function import ServiceFunction
from zmqcluster.core import Call, NoReply, at_end, current_scheduler, never_pause, time_left_s
from zmqcluster.core import self as current_pid
from zmqcluster.errors import CallTimeout, NoProcessError, Overloaded, RemoteError
from zmqcluster.ids import Pid
from zmqcluster.node_log import RateLimit
from zmqcluster.otp.server.system_server import SystemServer

__all__ = ["ServiceMember"]

log = logging.getLogger("zmqcluster.bus")

WAITING_MAX = 10_000
WAITING_BYTES_MAX = 64 * 1024 * 1024
ARGUMENT_OVERHEAD_BYTES = 48  # the memory of an argument beside its content
SMOOTHING = 0.25  # the weight of the latest request in the mean duration


@dataclass(slots=True)
class WaitingRequest:
    arguments: tuple[bytes, ...]
    size_bytes: int
    expiry: asyncio.TimerHandle | None = None


class ServiceMember(SystemServer):
    """Answers requests with ``function``."""

    _sheds_load = True

    def init(self, function: ServiceFunction) -> None:
        never_pause()  # a caller that reads no replies must not delay the others
        self._function = function
        self._scheduler = current_scheduler()
        self._loop = self._scheduler.loop
        self._waiting: OrderedDict[Call, WaitingRequest] = OrderedDict()
        self._waiting_bytes = 0
        self._running: dict[asyncio.Task[bytes | RemoteError], float] = {}  # since when, the oldest first
        self._mean_s = 0.0
        self._logged = RateLimit()
        at_end(current_pid(), "service", self._on_end)

    def handle_call(self, request: Any, caller: Call) -> Any:
        if type(request) is str and request == LOAD:
            return self._load()
        if type(request) is not tuple or not all(type(argument) is bytes for argument in request):
            return super().handle_call(request, caller)
        left_s = time_left_s()
        if len(self._waiting) >= WAITING_MAX or self._waiting_bytes >= WAITING_BYTES_MAX:
            caller.fail(Overloaded(self._function.name, left_s, len(self._waiting), "its queue is full"))
        elif len(self._running) < self._function.concurrency:
            self._start(caller, request)
        else:
            waiting = WaitingRequest(request, sum(len(argument) + ARGUMENT_OVERHEAD_BYTES for argument in request))
            if left_s is not None:
                waiting.expiry = self._loop.call_later(left_s, self._expire, caller)
            self._waiting[caller] = waiting
            self._waiting_bytes += waiting.size_bytes
        return NoReply()

    def refuse_waiting(self) -> None:
        """Send the callers whose requests have not begun to other members."""
        for caller in list(self._waiting):
            self._remove(caller)
            caller.fail(NoProcessError(self._function.name))

    def _load(self) -> tuple[int, int, float]:
        now_s = self._loop.time()
        # If even the newest request is old, the function is blocked, however fast it used to be.
        newest_s = next(reversed(self._running.values()), now_s)
        count = len(self._running) + len(self._waiting)
        return count, self._function.concurrency, max(self._mean_s, now_s - newest_s)

    def _remove(self, caller: Call) -> WaitingRequest:
        waiting = self._waiting.pop(caller)
        self._waiting_bytes -= waiting.size_bytes
        if waiting.expiry is not None:
            waiting.expiry.cancel()
        return waiting

    def _expire(self, caller: Call) -> None:
        self._remove(caller)
        caller.fail(CallTimeout(self._function.name, 0.0))

    def _start(self, caller: Call, arguments: tuple[bytes, ...]) -> None:
        task = self._loop.create_task(self._function.run(arguments), context=self._scheduler.context.copy())
        self._running[task] = self._loop.time()
        task.add_done_callback(partial(self._on_done, caller), context=self._scheduler.context.copy())

    def _start_next(self) -> None:
        while self._waiting and len(self._running) < self._function.concurrency:
            caller, waiting = next(iter(self._waiting.items()))
            is_late = waiting.expiry is not None and waiting.expiry.when() <= self._loop.time()
            if is_late or caller.done():
                self._expire(caller)
            else:
                self._start(caller, self._remove(caller).arguments)

    def _on_done(self, caller: Call, task: asyncio.Task[bytes | RemoteError]) -> None:
        try:
            outcome = task.result()
        except (Exception, asyncio.CancelledError) as error:  # it was cancelled, or had no thread or loop to run on
            outcome = self._function.failure(error)
        began_s = self._running.pop(task, None)
        if began_s is None:  # this member has exited, and the caller knows
            return
        now_s = self._loop.time()
        self._mean_s += SMOOTHING * (now_s - began_s - self._mean_s)
        self._start_next()
        if isinstance(outcome, bytes):
            caller.reply(outcome)
            return
        caller.reply(outcome.args)
        if self._logged.allows(outcome.kind, int(now_s * 1000)):
            log.warning("service %r: a request failed with %s: %.200r", self._function.name, outcome.kind, outcome.text)

    def _on_end(self, _: Pid) -> None:
        for caller in list(self._waiting):
            self._remove(caller)
        for task in self._running:
            task.cancel()
        self._running.clear()
        self._function.close()
