"""``BackgroundCalls``: what the functions of ``on`` and ``watch_programs`` have in common, and how they stop.

    begin ──> calls its function ──start_stopping──> takes nothing further ──> has handled what had arrived ──> stopped
                                                                           └─> its time is over: it is cut off ──┘

Rule: a function that stops its own calls is not called again, like a loop after ``break``.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Sized
from typing import Any, NamedTuple, Self

from zmqcluster.bus.handlers.callbacks import BusCallback, Running
from zmqcluster.bus.portal import Portal
from zmqcluster.core import current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.runtime.introspection import user_line
from zmqcluster.runtime.lifecycle.shutdown import server_drains


class WaitingWork(NamedTuple):
    subject: str  # what the function is called for, such as a topic
    items: Sized


class BackgroundCalls(ABC):
    """Its methods are for the node's loop, unless they say otherwise.

    Args:
        name: for the log, as in "the handler of 'orders'".
        loop: where an async function runs; by default the node's.
        stop_s: the time that it gets at ``stop``.
        server: the server that owns it, if any. A shutdown drains such a handler later.

    Attributes:
        may_move: whether that server is a child of a cluster supervisor, or runs below one.
        instance_number: rises when it pauses. The ``Handler`` of an earlier instance of its server cannot stop it.
    """

    MAY_OUTLAST = False  # whether it may keep taking work while the servers of its node stop

    def __init__(
        self,
        scope: str,
        name: str,
        portal: Portal,
        loop: asyncio.AbstractEventLoop | None,
        stop_s: float,
        *,
        server: Pid | None,
    ) -> None:
        self.name = name
        self.server = server
        self.is_of_server = server is not None
        self.may_move = server is not None and server_drains().may_move(server)
        self.instance_number = 0
        self._scheduler = current_scheduler()
        self._callback = BusCallback(f"Bus({scope!r}): {name}", portal, loop)
        self._stop_s = stop_s
        self._stopping: asyncio.Task[None] | None = None
        self._on_stopped: list[Callable[[Any], object]] = []
        self._targets: list[Callable[[], bool]] = []
        self._is_bus_closing = False

    @abstractmethod
    async def begin(self) -> None:
        """Return when it is in effect."""

    @abstractmethod
    def stop_calling(self) -> None:
        """In any thread: begin no further call."""

    @abstractmethod
    def cut_off(self) -> None:
        """Let ``_drain`` return without waiting for the function, and log what is left undone."""

    @abstractmethod
    def backlog_check(self) -> Callable[[], bool]:
        """Return a function that tells whether it has handled all that has arrived until now."""

    @abstractmethod
    async def _drain(self, limit_s: float) -> None:
        """Take nothing further, and wait until the function has handled what has arrived."""

    @property
    def arrived_count(self) -> int:
        """It rises when a message arrives that another handler may have published."""
        return 0

    @abstractmethod
    def waiting_work(self) -> WaitingWork:
        """In any thread, for tools/monitoring/traffic."""

    def oldest_call(self) -> Running | None:
        """In any thread, for tools/monitoring/traffic."""
        return self._callback.running

    def name_with_line(self) -> str:
        """In any thread, for the log: add the line of the user's code at which its oldest call is."""
        call = self.oldest_call()
        runner = None if call is None else call.runner
        line = user_line(runner.get_coro() if isinstance(runner, asyncio.Task) else runner)
        return self.name if line is None else f"{self.name} (at {line})"

    @property
    def callback(self) -> BusCallback:
        return self._callback

    async def refuse_other_nodes(self, limit_s: float) -> None:
        """The Bus closes. By default it stops now, because it needs nothing of the other handlers."""
        self.start_stopping(limit_s)

    def skip_plain_messages(self) -> None:
        """If it ``MAY_OUTLAST``: from now on, take only the publications of this node that have ``wait=True``."""
        raise NotImplementedError

    def is_calling(self) -> bool:
        """In any thread: return whether the caller is its function, which cannot wait for its own end."""
        return self._callback.is_calling()

    def set_targets(self, checks: list[Callable[[], bool]]) -> None:
        """Each check tells whether the caller is a server whose method this handler calls."""
        self._targets = checks

    def needs_caller(self) -> bool:
        """In any thread: return whether the caller is the handler or its server, which cannot wait for the stop."""
        return self.is_calling() or self.is_caller_target()

    def is_caller_target(self) -> bool:
        return any(check() for check in self._targets)

    def ends_with_caller(self) -> bool:
        """In any thread: return whether the caller is its exiting server, whose next instance may continue it."""
        return False

    def on_bus_closing(self) -> None:
        self._is_bus_closing = True

    def shares_work(self) -> bool:
        """Return whether the messages that it does not take are kept in a store, or go to another node."""
        return False

    def pause(self) -> bool:
        """Its server takes no further message. Return whether it waits for the next instance, instead of stopping."""
        return False

    @property
    def has_stopped_calling(self) -> bool:
        """Whether the running call is the last one for its function."""
        return False

    def was_waiting_at_last_crash(self) -> bool:
        """Call this once for each message that crashes its server: return whether it preceded the previous crash."""
        return False

    def on_interrupted(self) -> None:
        """Its server has exited during a call, and the message was not the cause."""
        return

    @property
    def is_stopping(self) -> bool:
        return self._stopping is not None

    @property
    def is_ending(self) -> bool:
        """Whether the handler must no longer wait for a server that is not running."""
        return self._is_bus_closing or self._stopping is not None

    def give_up(self) -> int:
        """In a call that could not reach its server: make no further call. Return how many items are lost."""
        self.stop_calling()
        return 1 + len(self.waiting_work().items)

    def call_when_stopped(self, callback: Callable[[Self], object]) -> None:
        self._on_stopped.append(callback)

    async def stop(self) -> None:
        """A cancellation ends only the wait for ``start_stopping``."""
        await asyncio.shield(self.start_stopping())

    async def drain_for_server(self, limit_s: float) -> None:
        """In a shutdown, it is the turn of the server that has registered its own method."""
        await asyncio.shield(self.start_stopping(limit_s))

    def abandon(self) -> None:
        """Stop without a further call, because whoever has started it will not get its handle."""
        self.stop_calling()
        self.start_stopping()

    def start_stopping(self, limit_s: float | None = None) -> asyncio.Task[None]:
        """Only the first call's limit counts."""
        if self._stopping is None:
            stopping = self._stop(self._stop_s if limit_s is None else limit_s)
            self._stopping = self._scheduler.loop.create_task(stopping, context=self._scheduler.context.copy())
        return self._stopping

    async def _stop(self, limit_s: float) -> None:
        try:
            await self._drain(limit_s)
        finally:
            if not self._scheduler.loop.is_closed():
                self.cut_off()
                self._callback.close()
                for callback in self._on_stopped:
                    callback(self)
