"""Baseline casty: an actor framework with a core in Rust. ``make bench-peers`` installs it."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass
from functools import partial

from casty import ActorSystem, Askable, Context, Ref, actor

from benchmarks.harness.contender import Figures, call_together, scaled, serve_async

BY_KEY = ("workers.call", "workers.call_task")
clock = time.perf_counter


@dataclass(frozen=True)
class Count:
    """A message without an answer."""


@dataclass(frozen=True)
class Handled(Askable[int]):
    """Asks how many were counted."""


@actor(initial=0)
async def counter(context: Context[int, Count | Handled]) -> None:
    handled = 0
    async for message in context.inbox:
        if isinstance(message, Handled):
            message.reply_to.tell(handled)
        else:
            handled += 1


class Measures:
    """What is asked of one actor."""

    def __init__(self, system: ActorSystem) -> None:
        self._system = system
        self._actors_count = 0

    def _actor(self) -> Ref[Count | Handled]:
        self._actors_count += 1
        return self._system.ref(counter, str(self._actors_count))

    async def call(self) -> Figures:
        count, target = scaled(20_000), self._actor()
        start = clock()
        for _ in range(count):
            await target.ask(Handled())
        return {"local.call": count / (clock() - start)}

    async def call_100(self) -> Figures:
        target = self._actor()
        return await call_together("local.call_100", lambda: target.ask(Handled()), scaled(50_000))

    async def call_by_key(self, name: str) -> Figures:
        """Calls to 100 running actors in turn."""
        keys = [f"donor {number}" for number in range(100)]
        for key in keys:
            await self._system.ref(counter, key).ask(Handled())
        keys *= scaled(20_000) // len(keys)
        start = clock()
        for key in keys:
            await self._system.ref(counter, key).ask(Handled())
        return {name: len(keys) / (clock() - start)}

    async def cast(self) -> Figures:
        count, target = scaled(50_000), self._actor()
        start = clock()
        for number in range(count):
            target.tell(Count())
            if number % 1000 == 999:
                await asyncio.sleep(0)
        handled = await target.ask(Handled())
        assert handled == count, (handled, count)
        return {"local.cast": count / (clock() - start)}


async def main() -> None:
    async with ActorSystem() as system:
        ours = Measures(system)
        local = {"local.call": ours.call, "local.call_100": ours.call_100, "local.cast": ours.cast}
        await serve_async({**local, **{name: partial(ours.call_by_key, name) for name in BY_KEY}})


if __name__ == "__main__":
    asyncio.run(main())
