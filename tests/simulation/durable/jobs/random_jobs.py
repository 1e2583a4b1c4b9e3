"""Random jobs of races, timeouts, retries, waits and sleeps: a tree of parts, and the code that runs it.

After each part that has children the job acts on its result, in a step that is named after that result. So a job that
takes two branches leaves two effects for one part.

A loss delays steps, and may rightly change the winner of a close race that is still open. In a *clear* job no race is
close: a loser never ends, unless it runs again after the job has acted on its defeat.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Coroutine, Iterator
from typing import Any, NamedTuple

import zmqcluster as zc

LEAVES = ("step", "step", "step", "failing", "flaky", "bounded", "sleep", "sleep", "wait")
RACES, TIMEOUTS = ("first", "first_completed"), ("wait_for", "timeout")
JOINS = ("sequence", "sequence", "gather", "group", "task")
TAKES_S = (0, 0, 1, 1, 2, 4, 7)  # equal times give results that are committed in one batch
LONG_S, NEVER_S = 70, 100_000


class Part(NamedTuple):
    kind: str
    name: str
    seconds: float = 0
    children: tuple[Part, ...] = ()

    def walk(self) -> Iterator[Part]:
        yield self
        for child in self.children:
            yield from child.walk()

    def __str__(self) -> str:
        return "\n".join(f"{'  ' * len(each.name)}{each.name} {each.kind} {each.seconds}" for each in self.walk())


def draw(seed: int, is_clear: bool) -> Part:
    """The long sleep at its end makes each job replay all that it has done."""
    chance = random.Random(seed)

    def part(name: str, depth: int, has_timeout: bool = False) -> Part:
        if not depth or (depth < 3 and chance.random() < 0.2):
            kind = chance.choice(LEAVES)
            is_wait = kind in ("sleep", "wait")  # which raises under a timeout
            seconds = chance.choice(TAKES_S + (LONG_S,) * 2 * is_wait)
            return Part("step" if is_wait and has_timeout else kind, name, seconds)
        kind = chance.choice(RACES + TIMEOUTS * 2 + JOINS + (() if is_clear else ("ranking", "first_kept")))
        has_timeout = has_timeout or kind in TIMEOUTS
        children = [part(f"{name}{index}", depth - 1, has_timeout) for index in range(chance.choice((1, 2, 2, 3)))]
        seconds = chance.randrange(2 * depth - 2, 4 * depth) + chance.uniform(0.1, 0.9)
        if is_clear and kind in RACES:
            children = chance.sample([children[0], Part("loser", f"{name}x")], 2)
        elif is_clear and kind in TIMEOUTS:
            seconds, children = chance.choice([(NEVER_S, children), (seconds, [Part("loser", f"{name}x")])])
        return Part(kind, name, round(seconds, 3) if kind in TIMEOUTS else 0, tuple(children))

    return Part("sequence", "p", 0, (part("p0", 3), Part("sleep", "p1", LONG_S)))


class Program:
    """Runs parts, and keeps what the world outside of the job has seen."""

    def __init__(self) -> None:
        self.effects: defaultdict[str, set[str]] = defaultdict(set)  # the results on which the job has acted, by part
        self.results: dict[str, str] = {}  # of the latest attempt
        self.repeated: list[str] = []  # steps that ran after the job had acted on their end
        self._kept: list[asyncio.Task[Any]] = []

    async def attempt(self, root: Part) -> str:
        self.results, self._kept = {}, []
        return await self.run(root)

    async def run(self, part: Part) -> str:
        try:
            result = str(await getattr(self, part.kind)(part)).replace("'", "")
        except (TimeoutError, ConnectionError) as error:
            result = type(error).__name__
        if part.children:
            self.results[part.name] = result
            await zc.step(f"{part.name} {hash(result)}", self._act, part.name, result)
        return result

    async def _act(self, name: str, result: str) -> None:
        self.effects[name].add(result)

    async def _work(self, name: str, takes_s: float, failures_count: int = 0) -> str:
        if (acted := self.effects.get(name[:-1])) and not any("kept" in each for each in acted):
            self.repeated.append(name)
        else:
            await asyncio.sleep(takes_s)
        if zc.current_job().retry < failures_count:
            raise ConnectionError(name)
        return name

    def _coroutines(self, part: Part) -> list[Coroutine[Any, Any, str]]:
        """The sequencer has a shortcut for a task that is only a step."""
        return [self.step(each) if each.kind == "step" else self.run(each) for each in part.children]

    def _tasks(self, part: Part) -> list[asyncio.Task[str]]:
        return [asyncio.create_task(each) for each in self._coroutines(part)]

    # --- the kinds of parts

    def step(self, part: Part) -> Coroutine[Any, Any, str]:
        return zc.step(part.name, self._work, part.name, part.seconds)

    async def loser(self, part: Part) -> str:
        return await zc.step(part.name, self._work, part.name, NEVER_S)

    async def failing(self, part: Part) -> str:
        return await zc.step(part.name, self._work, part.name, part.seconds, 2, retries=1)

    async def flaky(self, part: Part) -> str:
        return await zc.step(part.name, self._work, part.name, part.seconds, 2, retries=2)

    async def bounded(self, part: Part) -> str:
        return await zc.step(part.name, self._work, part.name, part.seconds, timeout_s=1.5)

    async def sleep(self, part: Part) -> str:
        await zc.sleep(part.name, part.seconds)
        return part.name

    async def wait(self, part: Part) -> Any:
        """Its signal is sent after an even number of seconds, or never."""
        return await zc.wait(part.name, timeout_s=part.seconds if part.seconds % 2 else None)

    async def sequence(self, part: Part) -> list[str]:
        return [await self.run(each) for each in part.children]

    async def task(self, part: Part) -> list[str]:
        return await asyncio.create_task(self.sequence(part))

    async def gather(self, part: Part) -> list[str]:
        return await asyncio.gather(*self._coroutines(part))

    async def group(self, part: Part) -> list[str]:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(each) for each in self._coroutines(part)]
        return [each.result() for each in tasks]

    async def wait_for(self, part: Part) -> list[str]:
        return await asyncio.wait_for(self.sequence(part), part.seconds)

    async def timeout(self, part: Part) -> list[str]:
        async with asyncio.timeout(part.seconds):
            return await self.sequence(part)

    async def first(self, part: Part) -> list[str]:
        tasks = self._tasks(part)
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            return [each.result() for each in tasks if each.done()]
        finally:
            _cancel(tasks)

    async def first_kept(self, part: Part) -> list[str]:
        """The losers keep running."""
        tasks = self._tasks(part)
        self._kept += tasks
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return ["kept", *(each.result() for each in tasks if each.done())]

    async def first_completed(self, part: Part) -> str:
        tasks = self._tasks(part)
        try:
            return await next(iter(asyncio.as_completed(tasks)))
        finally:
            _cancel(tasks)

    async def ranking(self, part: Part) -> list[str]:
        tasks = self._tasks(part)
        try:
            return [await each for each in asyncio.as_completed(tasks)]
        finally:
            _cancel(tasks)


def _cancel(tasks: list[asyncio.Task[str]]) -> None:
    for task in tasks:
        task.cancel()
