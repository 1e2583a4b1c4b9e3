"""Watchers, and calls of ``subscribers``, for the campaigns of the Bus. presence_checks.py judges their events."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

import zmqcluster as zc
from tests.support.bus.service_load import PlannedError


class Observer:
    """That of one program. ``clock`` is the one by which ``note`` records its events."""

    def __init__(
        self, topics: Sequence[str], chance: random.Random, note: Callable[..., None], clock: Callable[[], float]
    ) -> None:
        self._topics = topics
        self._chance = chance
        self._note = note
        self._clock = clock
        self._keys = itertools.count()

    @asynccontextmanager
    async def watching(self, bus: zc.AsyncBus) -> AsyncIterator[None]:
        """After an exception, the watcher is left to the close of its Bus."""
        key = self._begin_watch()
        watcher = await bus.watch_programs(partial(self._on_change_in_task, key))
        yield
        self._note("unwatching", key)
        await watcher.stop()
        self._note("unwatched", key)

    @contextmanager
    def watching_blocking(self, bus: zc.Bus) -> Iterator[None]:
        key = self._begin_watch()
        watcher = bus.watch_programs(partial(self._on_change_in_thread, key))
        yield
        self._note("unwatching", key)
        watcher.stop()
        self._note("unwatched", key)

    def _begin_watch(self) -> int:
        key = next(self._keys)
        self._note("watching", key)
        return key

    async def _on_change_in_task(self, key: int, name: str, is_running: bool) -> None:
        self._note("changed", key, name, is_running)
        await asyncio.sleep(0.01)
        self._fail_sometimes()

    def _on_change_in_thread(self, key: int, name: str, is_running: bool) -> None:
        self._note("changed", key, name, is_running)
        time.sleep(0.01)
        self._fail_sometimes()

    def _fail_sometimes(self) -> None:
        if self._chance.random() < 0.1:
            raise PlannedError

    async def count(self, bus: zc.AsyncBus) -> None:
        with self._counting() as (arguments, names):
            names += await bus.subscribers(**arguments)

    def count_blocking(self, bus: zc.Bus) -> None:
        with self._counting() as (arguments, names):
            names += bus.subscribers(**arguments)

    @contextmanager
    def _counting(self) -> Iterator[tuple[dict[str, Any], list[str]]]:
        """Yield the arguments of ``subscribers``, and the list for its result."""
        topic = self._chance.choice(self._topics)
        min_count = self._chance.choice((0, 0, 0, 2, 6))
        names: list[str] = []
        asked_s = self._clock()
        try:
            yield {"topic": topic, "min_count": min_count, "timeout_s": 0.5}, names
        except TimeoutError:
            self._note("counted", asked_s, topic, min_count, None)
        else:
            self._note("counted", asked_s, topic, min_count, names)
