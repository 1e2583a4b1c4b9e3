"""A worker whose calls make random changes and then may refuse, and a plain model of the calls that were accepted.

A worker whose key begins with "cached" computes with a cache, and restarts after a refusal. One whose key begins with
"tasked" has a task and a reference into its state, and is restored in place.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from random import Random

import zmqcluster as zc

ACTIONS = (
    *("add", "append", "trim", "put", "delete", "clear", "set alarm", "cancel alarm", "letter", "callback"),
    *("start", "start limited", "signal", "cancel"),
)
callbacks: list[int] = []
tasks: Counter[str] = Counter()  # those that run, by key
permits = zc.Limit("refusal_model", running=500, rate=(50, 1.0))


class Till(zc.GenServer, durable="refusal model.tills"):
    total: int = 0
    accepted: list[int] = []
    received: list[int] = []
    started: list[str] = []
    waiting: list[str] = []
    entries: zc.Log[int]
    slots: zc.Table[int, int]
    by_total = zc.Index("total")

    def init(self) -> None:
        if zc.own_key().startswith("cached"):
            self._total = self.total
        if zc.own_key().startswith(("cached", "tasked")):
            self._accepted = self.accepted
        if zc.own_key().startswith("tasked"):
            zc.spawn_link(keep_pinging, zc.own_key(), Till.at(zc.self()))

    @zc.cast
    def ping(self) -> None:
        assert self._accepted is self.accepted

    @zc.call(raises=ValueError)
    def run(self, number: int, actions: list[str], refuses: bool) -> None:
        for action in actions:
            self._act(number, action)
        self._end(number, refuses)

    @zc.call(raises=ValueError)
    async def run_slowly(self, number: int, actions: list[str], refuses: bool) -> None:
        for action in actions:
            self._act(number, action)
            await (asyncio.sleep(0.02) if number % 2 else self.slots.count())
        self._end(number, refuses)

    def _end(self, number: int, refuses: bool) -> None:
        getattr(self, "_accepted", self.accepted).append(number)
        if refuses:
            raise ValueError("refused")

    def _act(self, number: int, action: str) -> None:
        match action:
            case "add" if hasattr(self, "_total"):
                self.total = self._total = self._total + number
            case "add":
                self.total += number
            case "append":
                self.entries.extend([number] * 3)
            case "trim":
                self.entries.trim(keep=2)
            case "put":
                self.slots[number % 4] = number
            case "delete":
                del self.slots[number % 4]
            case "clear":
                self.slots.clear()
            case "set alarm":
                zc.set_alarm(str(number % 4), 3600)
            case "cancel alarm":
                zc.cancel_alarm(str(number % 4))
            case "letter":
                tills[zc.own_key()].receive.on_commit(number)
            case "callback":
                zc.after_commit(callbacks.append, number)
            case "start" | "start limited":
                self.waiting.append(job := (self.work if action == "start" else self.limited).start())
                self.started.append(job)
            case "signal" if self.waiting:
                job = self.waiting.pop()
                assert self.work.signal("go", number, job_id=job) or self.limited.signal("go", number, job_id=job)
            case "cancel" if self.waiting:
                self.work.cancel(job := self.waiting.pop())
                self.limited.cancel(job)

    @zc.cast
    def receive(self, number: int) -> None:
        self.received.append(number)

    @zc.job
    async def work(till: Till) -> int:
        for name in "ab":
            await zc.step(name, asyncio.sleep, 0.01, limit=permits)
        return await zc.wait("go")

    @zc.job(limit=permits)
    async def limited(till: Till) -> int:
        return await zc.wait("go")

    @zc.job
    async def relay(till: Till, method: str, *arguments: object) -> None:
        await zc.step("call", call_quietly, getattr(till, method), *arguments)

    @zc.call
    async def read(self) -> tuple:
        alarms = {each for each in range(4) if zc.get_alarm(str(each))}
        slots = {key: value async for key, value in self.slots.items()}
        return self.accepted, self.started, (self.total, await self.entries.slice(), slots, alarms, self.received)


async def keep_pinging(key: str, till: Till) -> None:
    tasks[key] += 1
    try:
        while True:
            await asyncio.sleep(0.05)
            till.ping()
    finally:
        tasks[key] -= 1


tills = zc.Workers(Till)


@dataclass
class Model:
    total: int = 0
    entries: list[int] = field(default_factory=list)
    slots: dict[int, int] = field(default_factory=dict)
    alarms: set[int] = field(default_factory=set)
    received: list[int] = field(default_factory=list)
    callbacks: Counter[int] = field(default_factory=Counter)
    outcomes: list[object] = field(default_factory=list)

    def act(self, number: int, action: str) -> None:
        match action:
            case "add":
                self.total += number
            case "append":
                self.entries += [number] * 3
            case "trim":
                del self.entries[:-2]
            case "put":
                self.slots[number % 4] = number
            case "delete":
                self.slots.pop(number % 4, None)
            case "clear":
                self.slots.clear()
            case "set alarm":
                self.alarms.add(number % 4)
            case "cancel alarm":
                self.alarms.discard(number % 4)
            case "letter":
                self.received.append(number)
            case "callback":
                self.callbacks[number] += 1
            case "start" | "start limited":
                self.outcomes.append((action, None))
            case _:
                if waiting := [index for index, each in enumerate(self.outcomes) if each[1] is None]:
                    self.outcomes[waiting[-1]] = self.outcomes[waiting[-1]][0], number if action == "signal" else action


async def call_quietly(method, number: int, actions: list[str], refuses: bool) -> None:
    try:
        await method(number, actions, refuses)
    except ValueError:
        assert refuses
    else:
        assert not refuses


async def make_calls(key: str, count: int, ways=("plain", "once", "step")) -> dict[int, list[str]]:
    """Return the actions of the calls that do not refuse, by number."""
    random, till, calls, accepted = Random(key), tills[key], [], {}
    for number in range(count):
        actions, refuses = random.choices(ACTIONS, k=random.randrange(6)), random.random() < 0.5
        name, way = random.choice(["run", "run_slowly"]), random.choice(ways)
        method, arguments = getattr(till, name).within(60), (number, actions, refuses)
        if way == "step":
            call = till.relay.start.within(60).once(str(number))(name, *arguments)
        else:
            call = call_quietly(method.once(str(number)) if way == "once" else method, *arguments)
        calls.append(asyncio.ensure_future(call))
        if not refuses:
            accepted[number] = actions
        await asyncio.sleep(random.choice([0, 0, 0.003, 0.01, 0.1]))
    for job in filter(None, await asyncio.gather(*calls)):
        await till.relay.result(job, timeout_s=30)
    return accepted


async def check(key: str, accepted: dict[int, list[str]]) -> Model:
    till, model = tills[key], Model()
    order, jobs, state = await till.read()
    assert sorted(order) == sorted(accepted)
    for number in order:
        for action in accepted[number]:
            model.act(number, action)
    assert state == (model.total, model.entries, model.slots, model.alarms, model.received)
    assert key in [each async for each, _ in Till.by_total.find(model.total)]
    for job, (start, outcome) in zip(jobs, model.outcomes, strict=True):
        try:
            method = till.work if start == "start" else till.limited
            assert outcome is None or await method.result(job, timeout_s=10) == outcome
        except zc.JobCancelled:
            assert outcome == "cancel"
    waiting = {job for job, (_, outcome) in zip(jobs, model.outcomes, strict=True) if outcome is None}
    listed = [job async for each, job in tills.jobs() if each == key]
    assert {job.id for job in listed} == waiting
    assert all(job.signals for job in listed), listed
    return model
