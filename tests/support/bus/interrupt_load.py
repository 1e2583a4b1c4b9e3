"""Calls of a Bus that are interrupted, and of an AsyncBus that are cancelled, for the campaign of real processes.

What a call has begun in spite of that is ended at once, so nothing of this load may remain. Its messages, requests and
streams have the usual events and checks. interrupt_checks.py judges these:

    interrupted METHOD    abandoned KEY    notified KEY     a watcher was given up, and was called
    remains NAMES IS_SERVED                                 who still subscribes to SCRATCH, and whether it is served
"""

from __future__ import annotations

import asyncio
import itertools
import random
import signal
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType
from typing import Any

import zmqcluster as zc
from tests.support.bus.service_load import CANCEL, SCAN, Call

SCRATCH = "scratch"  # a topic and a service
METHODS = ("subscribe", "on", "serve", "watch_programs", "stream", "request")
TIMEOUT_S = 0.4
INTERRUPTED: Any = object()


class Interrupts:
    """What the blocking load and the async one share."""

    def __init__(self, bus: Any, label: str, chance: random.Random, note: Callable[..., None]) -> None:
        self._bus = bus
        self._chance = chance
        self._note = note
        self._keys = (f"{label}.interrupted #{serial}" for serial in itertools.count())

    def _draw_delay_s(self) -> float:
        return 10 ** self._chance.uniform(-5, -2.3)

    @contextmanager
    def _calling(self, method: str) -> Iterator[Callable[[], Any]]:
        """Yield the method with its arguments."""
        key = next(self._keys)
        function = getattr(self._bus, method)
        if method in ("stream", "request"):
            service, arguments = (SCAN, (1_000, 0.2, False)) if method == "stream" else (CANCEL, (0,))
            with Call(self._note, key, service, arguments, TIMEOUT_S, None).noted():
                yield partial(function, service, key, *arguments, timeout_s=TIMEOUT_S)
                self._note("outcome", key, "left", "")
        elif method == "watch_programs":
            yield partial(function, lambda _name, _is_running: self._note("notified", key))
            self._note("abandoned", key)
        elif method == "serve":
            yield partial(function, SCRATCH, lambda: None)
        else:
            handlers = [lambda _message: None] if method == "on" else []
            queue = self._chance.choice((None, SCRATCH))
            yield partial(function, SCRATCH, *handlers, queue=queue, on_lagged=lambda _gap: None)

    @contextmanager
    def _noting_remains(self, names: list[str]) -> Iterator[None]:
        """Its block makes a request."""
        try:
            yield
        except zc.ClusterError as error:
            self._note("remains", names, not isinstance(error, zc.NoMember))
        else:
            self._note("remains", names, True)


class BlockingInterrupts(Interrupts):
    """For the main thread, in which a timer raises KeyboardInterrupt."""

    def publish(self, arguments: dict[str, Any]) -> bool:
        """Return whether the call has returned."""
        return self._attempt("publish", lambda: self._bus.publish(**arguments)) is not INTERRUPTED

    def call_any(self) -> None:
        method = self._chance.choice(METHODS)
        with self._calling(method) as call:
            if method == "request":
                self._attempt(method, lambda: call())  # a compiled method has no frame of its own
            elif method in ("subscribe", "stream"):
                block = call()
                if self._attempt(method, block.__enter__) is not INTERRUPTED:
                    block.__exit__(None, None, None)
            elif (handler := self._attempt(method, call)) is not INTERRUPTED:
                handler.stop()

    def note_remains(self) -> None:
        with self._noting_remains(self._bus.subscribers(SCRATCH)):
            self._bus.request(SCRATCH, timeout_s=TIMEOUT_S)

    def _attempt(self, method: str, call: Callable[[], Any]) -> Any:
        def interrupt(_number: int, frame: FrameType | None) -> None:
            # In the caller's own frame, it could drop a result that the Bus has already returned.
            if is_calling and frame is not None and frame.f_code is not self._attempt.__code__:
                raise KeyboardInterrupt

        is_calling = False
        signal.signal(signal.SIGALRM, interrupt)
        signal.setitimer(signal.ITIMER_REAL, self._draw_delay_s())
        try:
            is_calling = True
            return call()
        except KeyboardInterrupt:
            self._note("interrupted", method)
            return INTERRUPTED
        finally:
            is_calling = False
            signal.setitimer(signal.ITIMER_REAL, 0)


class AsyncInterrupts(Interrupts):
    """Each call is a task, which is cancelled after some time or some turns of the loop."""

    async def publish(self, arguments: dict[str, Any]) -> bool:
        """Return whether the call has returned."""
        return await self._attempt("publish", partial(self._bus.publish, **arguments)) is not INTERRUPTED

    async def call_any(self) -> None:
        async def enter_and_leave() -> None:
            async with call():
                pass

        method = self._chance.choice(METHODS)
        with self._calling(method) as call:
            if method == "request":
                await self._attempt(method, call)
            elif method in ("subscribe", "stream"):
                await self._attempt(method, enter_and_leave)
            elif (handler := await self._attempt(method, call)) is not INTERRUPTED:
                await handler.stop()

    async def note_remains(self) -> None:
        with self._noting_remains(await self._bus.subscribers(SCRATCH)):
            await self._bus.request(SCRATCH, timeout_s=TIMEOUT_S)

    async def _attempt(self, method: str, call: Callable[[], Awaitable[Any]]) -> Any:
        task = asyncio.ensure_future(call())
        await asyncio.sleep(self._chance.choice((0, self._draw_delay_s())))
        for _ in range(self._chance.randrange(10)):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        if task.cancelled():
            self._note("interrupted", method)
            return INTERRUPTED
        return task.result()
