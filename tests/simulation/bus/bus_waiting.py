"""The feature ``waiting`` of the Bus's campaign: publishers that pass ``wait=True``, beside ones that do not.

Each program has a further Bus with two waiting publishers and a plain one, and subscriptions that join, freeze and
leave. They are loops and handlers, alone or in a queue group. The faults of the campaign pause and kill them. The
scope is a separate one, so that the campaign's other checks need not know these messages.

    stuck      a call still waits at the end, when all subscriptions have long been reading
    ghost      a message has arrived although its call has raised TimeoutError
    repeated   a subscription or the queue group has got a message twice, or out of order
    dropped    a subscription lacks a message from a program to which it stayed connected
    unhandled  in a run with only rolling restarts, the queue group lacks a message
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

import zmqcluster as zc
from tests.support.bus.delivery_record import Life

if TYPE_CHECKING:
    from tests.simulation.bus.bus_faults import BusCampaign

TOPICS = ("tasks.small", "tasks.large")
PATTERN = "tasks.*"
QUEUE = "workers"
SETTLED_S = 0.3  # after the start of a session, a publisher knows the subscriptions of its peer


@dataclass(eq=False)
class Call:
    life: Life
    stream: str
    topic: str
    began_s: float
    outcome: str = "waiting"  # or "sent", "timeout" or "closed"


@dataclass(eq=False)
class Reader:
    life: Life
    topic: str
    queue: str | None
    entered_s: float = inf
    is_lasting: bool = True
    got: list[int] = field(default_factory=list)  # the indexes of calls


class Waiting:
    def __init__(self, campaign: BusCampaign, seed: int) -> None:
        self.campaign = campaign
        self.chance = random.Random(f"waiting {seed}")
        self.calls: list[Call] = []
        self.readers: list[Reader] = []

    async def run(self, life: Life, *, has_worker: bool) -> None:
        """The part of one program."""

        def guarded(work: Callable[..., Awaitable[None]], *arguments: object) -> Awaitable[None]:
            return self.campaign.until_closed(partial(work, life, bus, *arguments))

        async with zc.AsyncBus("pipeline") as bus:
            if has_worker:
                await self.handle(life, bus, PATTERN, QUEUE, inf)
            zc.spawn(guarded, self.keep_waiting, "process")
            work = [guarded(self.keep_waiting, "task"), guarded(self.keep_flooding)]
            await asyncio.gather(*work, guarded(self.change_readers), guarded(self.change_readers))
            await zc.forever()

    # --- publishers

    async def keep_waiting(self, life: Life, bus: zc.AsyncBus, caller: str) -> None:
        while life.closing_s == inf:
            topic = self.chance.choice(TOPICS)
            for _ in range(self.chance.choice((1, 4, 12))):
                if self.campaign.is_publishing and self.campaign.has_load.is_set() and life.closing_s == inf:
                    await self.publish(bus, Call(life, f"{life}.{caller}", topic, self.campaign.now_s()))
            await self.campaign.sleep(self.chance.uniform(0.1, 2))

    async def publish(self, bus: zc.AsyncBus, call: Call) -> None:
        value = (len(self.calls), bytes(2_000 if call.topic == TOPICS[1] else 0))
        self.calls.append(call)
        try:
            await bus.publish(call.topic, value, wait=True, timeout_s=self.chance.choice((None, None, None, 0, 0.5)))
            call.outcome = "sent"
            call.life.tasks_s.append(self.campaign.now_s())
        except TimeoutError:
            call.outcome = "timeout"
        finally:
            if call.outcome == "waiting":
                call.outcome = "closed"

    async def keep_flooding(self, life: Life, bus: zc.AsyncBus) -> None:
        while life.closing_s == inf and self.campaign.is_changing:
            for _ in range(self.chance.choice((1, 8))):
                await bus.publish(self.chance.choice(TOPICS), (None, b""))
            life.tasks_s.append(self.campaign.now_s())
            await self.campaign.sleep(self.chance.uniform(0.5, 4))

    # --- subscribers

    async def change_readers(self, life: Life, bus: zc.AsyncBus) -> None:
        choice = self.chance.choice
        while self.campaign.is_changing and life.closing_s == inf:
            topic, queue = choice(((PATTERN, QUEUE), (PATTERN, None), (choice(TOPICS), None)))
            await choice((self.read, self.handle))(life, bus, topic, queue, choice((0.01, 1, 4, 15)))
            await self.campaign.sleep(choice((0, 0.5, 3, 6)))

    def options_of(self, reader: Reader) -> dict[str, Any]:
        self.readers.append(reader)
        reader.life.has_worker |= reader.queue is not None
        return {"queue": reader.queue, "backlog_max": self.chance.choice((1, 3, 20)), "on_lagged": lambda gap: None}

    async def on_message(self, reader: Reader, message: zc.Message[Any]) -> None:
        if message.value[0] is not None:
            reader.got.append(message.value[0])
        may_freeze = self.campaign.is_changing and self.campaign.has_load.is_set() and reader.life.closing_s == inf
        if may_freeze and self.chance.random() < 0.01:
            await asyncio.sleep(self.chance.choice((0.5, 3)))

    async def read(self, life: Life, bus: zc.AsyncBus, topic: str, queue: str | None, duration_s: float) -> None:
        reader = Reader(life, topic, queue)
        async with bus.subscribe(topic, **self.options_of(reader)) as messages:
            reader.entered_s = self.campaign.now_s()
            while self.campaign.now_s() < reader.entered_s + duration_s or not self.campaign.is_changing:
                with suppress(TimeoutError):
                    await self.on_message(reader, await messages.get(duration_s if self.campaign.is_changing else None))
            reader.is_lasting = False

    async def handle(self, life: Life, bus: zc.AsyncBus, topic: str, queue: str | None, duration_s: float) -> None:
        reader = Reader(life, topic, queue)
        handler = await bus.on(topic, partial(self.on_message, reader), **self.options_of(reader))
        reader.entered_s = self.campaign.now_s()
        if duration_s < inf:
            await self.campaign.features.last_for(duration_s)
            reader.is_lasting = False
            await handler.stop()

    # --- checks

    def check(self) -> None:
        assert any(call.outcome == "sent" for call in self.calls), "stuck: no call has returned"
        for call in self.calls:
            assert call.outcome != "waiting" or call.life.ended_s < inf, f"stuck: {call.stream} since {call.began_s}"
        handled = Counter(index for reader in self.readers if reader.queue for index in reader.got)
        assert max(handled.values()) == 1, "repeated: in the queue group"
        for reader in self.readers:
            assert all(self.calls[index].outcome != "timeout" for index in reader.got), f"ghost: at {reader.life}"
            if reader.queue is None:
                self.check_reader(reader)
        if self.campaign.kind == "rolling":
            for index, call in enumerate(self.calls):
                assert call.outcome != "sent" or index in handled, f"unhandled: {index} of {call.stream}"

    def check_reader(self, reader: Reader) -> None:
        last: dict[str, int] = defaultdict(lambda: -1)  # by stream
        for index in reader.got:
            assert index > last[self.calls[index].stream], f"repeated: {index} at {reader.life}"
            last[self.calls[index].stream] = index
        got = set(reader.got)
        reads_all = reader.is_lasting and reader.life.ended_s == inf
        for index, call in enumerate(self.calls):
            is_due = index < last[call.stream] or (reads_all and call.life.ended_s == inf)
            if is_due and call.outcome == "sent" and reader.topic in (PATTERN, call.topic) and index not in got:
                assert not _was_connected(reader, call), f"dropped: {index} of {call.stream} at {reader.life}"


def _was_connected(reader: Reader, call: Call) -> bool:
    """Return whether the publisher knew the subscription before a call, and never lost its program afterwards."""
    if call.began_s < reader.entered_s:
        return False
    if reader.life is call.life:
        return True
    faults = [*reader.life.faults, *call.life.faults]
    for own, peer in ((reader.life, call.life), (call.life, reader.life)):
        sessions = own.sessions.get(peer)
        if not sessions or (sessions[-1].down_s < inf and not sessions[-1].has_goodbye):
            return False
        known_s = max(sessions[-1].up_s, reader.entered_s) + SETTLED_S
        if call.began_s < known_s or any(start < known_s and known_s - SETTLED_S < end for start, end in faults):
            return False
    return True
