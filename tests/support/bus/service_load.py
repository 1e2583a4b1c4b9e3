"""Requests that are given up, and streams, for the campaigns of the Bus. It also runs with the last release.

The servers have so little concurrency that calls wait, and move to other servers. Both ends note events, which
service_checks.py judges:

    called KEY SERVICE ARGUMENTS    item KEY ITEM    outcome KEY OUTCOME TEXT     at the caller
    run KEY                         ran KEY OUTCOME YIELDED_COUNT                 at the server
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import zmqcluster as zc

FINISH = "finish"  # runs to its end, once it has begun
CANCEL = "cancel"  # is cancellable
SCAN = "scan"  # a generator
WORK_S = 2.0  # longer than a cancellation takes to arrive


class PlannedError(Exception):
    """Of a handler or a generator."""


def is_planned(log_text: str) -> bool:
    """Return whether a line of the log reports a ``PlannedError``, or counts those that it has left out."""
    return "PlannedError" in log_text or "more failures were not logged" in log_text


class Server:
    """The served functions of one program."""

    def __init__(self, note: Callable[..., None]) -> None:
        self._note = note

    def services(self, *, has_threads: bool) -> list[dict[str, Any]]:
        """Return the arguments of each ``serve``."""
        return [
            {"name": FINISH, "function": self.work_in_thread if has_threads else self.work},
            {"name": CANCEL, "function": self.work, "cancellable": True},
            {"name": SCAN, "function": self.scan_in_thread if has_threads else self.scan},
        ]

    @contextmanager
    def _running(self, key: str) -> Iterator[list[list[object]]]:
        """Yield the list of the items that it has produced."""
        items: list[list[object]] = []
        outcome = "returned"
        self._note("run", key)
        try:
            yield items
        except BaseException as error:
            outcome = type(error).__name__
            raise
        finally:
            self._note("ran", key, outcome, len(items))

    async def work(self, key: str, work_s: float) -> str:
        with self._running(key):
            await asyncio.sleep(work_s)
        return key

    def work_in_thread(self, key: str, work_s: float) -> str:
        with self._running(key):
            time.sleep(work_s)
        return key

    async def scan(self, key: str, count: int, step_s: float, fails: bool) -> AsyncIterator[list[object]]:
        with self._running(key) as items:
            for index in range(count):
                await asyncio.sleep(step_s)
                items.append([key, index])
                yield items[-1]
            if fails:
                raise PlannedError(key)

    def scan_in_thread(self, key: str, count: int, step_s: float, fails: bool) -> Iterator[list[object]]:
        with self._running(key) as items:
            for index in range(count):
                time.sleep(step_s)
                items.append([key, index])
                yield items[-1]
            if fails:
                raise PlannedError(key)


@dataclass
class Call:
    """One request or stream.

    Attributes:
        patience_s: an async caller is cancelled after this time.
        wanted_count: the reader of a stream leaves after so many items.
    """

    note: Callable[..., None]
    key: str
    service: str
    arguments: tuple[Any, ...]
    timeout_s: float | None
    patience_s: float | None
    wanted_count: int | None = None
    _read_count = 0

    async def make(self, bus: zc.AsyncBus) -> None:
        with self.noted():
            async with asyncio.timeout(self.patience_s):
                if self.service != SCAN:
                    self._take(await bus.request(self.service, self.key, *self.arguments, timeout_s=self.timeout_s))
                    return
                async with bus.stream(SCAN, self.key, *self.arguments, timeout_s=self.timeout_s) as items:
                    async for item in items:
                        if not self._take(item):
                            break

    def make_blocking(self, bus: zc.Bus) -> None:
        with self.noted():
            if self.service != SCAN:
                self._take(bus.request(self.service, self.key, *self.arguments, timeout_s=self.timeout_s))
                return
            with bus.stream(SCAN, self.key, *self.arguments, timeout_s=self.timeout_s) as items:
                for item in items:
                    if not self._take(item):
                        break

    def _take(self, item: object) -> bool:
        """Return whether it wants more."""
        self.note("item", self.key, item)
        self._read_count += 1
        if self._read_count == self.wanted_count:
            self.note("outcome", self.key, "left", "")
        return self._read_count != self.wanted_count

    @contextmanager
    def noted(self) -> Iterator[None]:
        """Only the first outcome counts. The checks judge each error."""
        self.note("called", self.key, self.service, self.arguments)
        try:
            yield
        except Exception as error:
            self.note("outcome", self.key, type(error).__name__, str(error))
        else:
            self.note("outcome", self.key, "returned", "")


def calls(caller: str, chance: random.Random, note: Callable[..., None]) -> Iterator[Call]:
    choice = chance.choice
    for serial in itertools.count():
        key = f"{caller} #{serial}"
        service = choice((FINISH, CANCEL, SCAN, SCAN))
        limits = choice(((None, None), (5, None), (0.4, None), (None, 0.4), (5, 0.4), (5, 0.01)))
        if service != SCAN:
            yield Call(note, key, service, (choice((0, WORK_S, WORK_S)),), *limits)
        elif chance.random() < 0.1:  # it would run far ahead of its reader
            yield Call(note, key, SCAN, (1_000, 0, False), *limits, wanted_count=choice((1, 120)))
        else:
            arguments = (choice((0, 3, 12)), choice((0, 0.2, 0.2)), chance.random() < 0.3)
            yield Call(note, key, SCAN, arguments, *limits, wanted_count=choice((None, None, 1, 3)))
