"""The server that owns the tasks of one stream, and buffers their outcomes. task_stream.py has the consumer's side."""

import os
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, get_args

from zmqcluster.core import Call, Down, Exit, NoReply, Stop
from zmqcluster.core import self as current_pid
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    ConfigError,
)
from zmqcluster.exits import Kill, Normal, TimedOut
from zmqcluster.ids import Ref
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.task import DEFAULT_TIMEOUT_S, Exited, Finished, Outcome, Task, TaskResult
from zmqcluster.runtime.process import (
    cancel_timer,
    exit,
    is_duration,
    send_after,
    trap_exits,
    unlink,
)

CORES_COUNT = os.cpu_count() or 1  # read once: on Linux it costs a file read, which takes as long as a task
BUFFERED_MAX = 1_000  # finished outcomes that may wait behind a slow item

OnTimeout = Literal["exit", "kill_task"]
Starter = Callable[[Any], Awaitable[Task[Any]]]


@dataclass(frozen=True, slots=True)
class CheckedOptions:
    """``StreamOptions`` with their defaults, checked."""

    max_concurrency: int | None = None
    timeout_s: float | None = DEFAULT_TIMEOUT_S
    on_timeout: OnTimeout = "exit"
    ordered: bool = True
    zip_input_on_exit: bool = False

    def __post_init__(self) -> None:
        if self.max_concurrency is not None and (type(self.max_concurrency) is not int or self.max_concurrency < 1):
            raise ConfigError(f"max_concurrency is an int of at least 1, not {self.max_concurrency!r}")
        if self.timeout_s is not None and not is_duration(self.timeout_s):
            raise ConfigError(f"timeout_s is None or a number of seconds of at least 0, not {self.timeout_s!r}")
        if self.on_timeout not in get_args(OnTimeout):
            raise ConfigError(f"on_timeout is one of {get_args(OnTimeout)}, not {self.on_timeout!r}")

    @property
    def concurrency(self) -> int:
        return self.max_concurrency or CORES_COUNT


class RunningTask(NamedTuple):
    """A task of a stream, and the timer of its timeout."""

    position: int
    task: Task[Any]
    timer: Ref | None
    item: Any


class StreamServer(GenServer):
    """Owner of the tasks of one stream. Its parent is the consumer."""

    def init(self, starter: Starter, options: CheckedOptions, label: str, consumer_traps: bool) -> None:
        trap_exits(True)
        self._starter = starter
        self._options = options
        self._label = label
        self._consumer_traps = consumer_traps
        self._running: dict[Ref, RunningTask] = {}
        self._outcomes: dict[int, Outcome[Any]] = {}
        self._order: deque[int] = deque()  # positions in the order of delivery; unordered: only of ended tasks
        self._item_count = 0
        self._failure: ClusterError | None = None
        self._request: Call | None = None
        self._has_items = False
        self._sent_count = 0
        self._last_sent: Outcome[Any] | None = None  # until the next request: the consumer may not have received it

    async def handle_cast(self, request: Any) -> None:
        """Start the task of an item."""
        position, self._item_count = self._item_count, self._item_count + 1
        if self._options.ordered:
            self._order.append(position)
        try:
            task = await self._starter(request)
        except ClusterError as failure:
            self._failure = failure
            return self._reply_if_ready()
        timer = None
        if self._options.timeout_s is not None:
            timer = send_after(self._options.timeout_s, current_pid(), ("timeout", task.ref))
        self._running[task.ref] = RunningTask(position, task, timer, request)
        return None

    def handle_call(self, request: Any, caller: Call) -> Outcome[Any] | NoReply:
        """Request for the next outcome: how many have been received, and whether the source may have another item.

        An outcome is sent again if the consumer was cancelled, for example by a timeout, while it was in transit.
        """
        received_count, has_items = request
        if received_count < self._sent_count and self._last_sent is not None:
            return self._last_sent
        self._last_sent = None
        self._request, self._has_items = caller, has_items
        self._reply_if_ready()
        return NoReply()

    def handle_info(self, message: Any) -> Stop | None:
        match message:
            case TaskResult(ref, value):
                self._finish(ref, Finished(value))
            case Down(ref, _, reason):
                self._finish(ref, Exited(reason))
            case ("timeout", Ref() as ref):
                self._time_out(ref)
            case Exit(_, reason) if not self._consumer_traps and reason != Normal():
                return Stop(reason)
        return None

    def _time_out(self, ref: Ref) -> None:
        if ref in self._running:
            task = self._running[ref].task
            unlink(task.pid)
            exit(task.pid, Kill())
            if self._options.on_timeout == "exit":
                self._failure = CallTimeout(self._label, self._options.timeout_s)
            self._finish(ref, Exited(TimedOut()))

    def _finish(self, ref: Ref, outcome: Outcome[Any]) -> None:
        if ref not in self._running:
            return
        position, task, timer, item = self._running.pop(ref)
        task._ignore_messages()
        if timer is not None:
            cancel_timer(timer)
        if not self._options.ordered:
            self._order.append(position)
        if self._options.zip_input_on_exit and isinstance(outcome, Exited):
            outcome = Exited((item, outcome.reason))
        self._outcomes[position] = outcome
        self._reply_if_ready()

    def _reply_if_ready(self) -> None:
        """Reply to the consumer if it waits and the next outcome is ready, or if it can send another item."""
        if self._request is None or self._request.done():
            return
        if self._failure is not None:
            self._request.fail(self._failure)
        elif self._order and self._order[0] in self._outcomes:
            self._last_sent = self._outcomes.pop(self._order.popleft())
            self._sent_count += 1
            self._request.reply(self._last_sent)
        elif self._has_items and len(self._running) < self._options.concurrency and len(self._outcomes) < BUFFERED_MAX:
            self._request.reply(None)

    async def terminate(self, reason: Any) -> None:
        """Kill the running tasks and wait until each has ended."""
        tasks = [running.task for running in self._running.values()]
        for task in tasks:
            exit(task.pid, Kill())
        for task in tasks:
            await task.shutdown(timeout_s=0)
