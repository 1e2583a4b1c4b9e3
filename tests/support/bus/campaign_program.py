"""A member of the Bus's campaign between real processes, for this release and the last one.

    python -m tests.support.bus.campaign_program LABEL SEED blocking|async HISTORY_BYTES NAME HUB

Several callers publish from its first instant: threads with a Bus, and tasks with an AsyncBus. Some subscriptions last,
and others keep changing. It writes all that it sends and gets to the journal LABEL. The end of input stops it. The
commands are lines of input:

    rest UNTIL_S   it neither publishes nor changes its subscriptions until this monotonic time
    settle         the callers end, and the subscriptions stay
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from inspect import signature
from math import inf
from typing import Any

import zmqcluster as zc
from tests.support.bus.journal import Journal

SCOPE = "market"
NEWS = "news"  # also shared by a queue; all other topics are retained
TOPICS = ("prices.gold", "prices.oil", NEWS)
FRAMES = "frames"  # a few of these are long
PATTERN = "prices.*"
CALLERS = ("first", "second", "third")
LASTING = (("plain", PATTERN, 10), ("plain", FRAMES, 300), ("latest", PATTERN, 10), ("queue", NEWS, 10))
CHANGING_COUNT = 2
POLL_S = 0.2
EPOCH_S = time.time() - time.monotonic()
OPTIONS: dict[str, dict[str, Any]] = {"plain": {}, "latest": {"latest": True}, "queue": {"queue": "editors"}}
HAS_REPLAY = "replay_s" in signature(zc.Bus.subscribe).parameters


class Member:
    """What the blocking program and the async one share."""

    def __init__(self, label: str, seed: str) -> None:
        self.label = label
        self.chance = random.Random(f"{label} {seed}")
        self.is_settled = False
        self.is_stopping = False
        self.rests_until_s = 0.0
        self.note = Journal(label).note
        self._keys = itertools.count()

    @property
    def is_resting(self) -> bool:
        return time.monotonic() < self.rests_until_s

    def messages(self, caller: str) -> Iterator[tuple[dict[str, Any] | None, float]]:
        """Yield the arguments of each ``publish``, or None during a rest, and the pause after it."""
        for serial in itertools.count():
            while self.is_resting:
                self.note("rested")
                yield None, POLL_S
            if self.is_settled:
                self.note("settled", caller)
                return
            topic = self.chance.choice((*TOPICS, FRAMES))
            is_long = topic == FRAMES and self.chance.random() < 0.03
            padding = bytes(200_000 if is_long else self.chance.choice((0, 0, 500)))
            retain = topic.startswith("prices")
            self.note("began", caller, serial, topic, len(padding), retain)  # first, or it could arrive unrecorded
            arguments = {"topic": topic, "value": (self.label, caller, serial, padding), "retain": retain}
            yield arguments, self.chance.choice((0, 0.2, 0.4))

    def on_published(self, arguments: dict[str, Any]) -> None:
        self.note("done", *arguments["value"][1:3])

    def lasting_readers(self) -> list[Reader]:
        return [Reader(self, next(self._keys), *each, past_s=0, duration_s=inf) for each in LASTING]

    def changing_readers(self) -> Iterator[Reader]:
        choice = self.chance.choice
        while not self.is_settled:
            option = choice(("plain", "plain", "latest", "queue"))
            topic = NEWS if option == "queue" else choice((*TOPICS, FRAMES, PATTERN))
            key = next(self._keys)
            yield Reader(self, key, option, topic, choice((0, 10, 300)), choice((0, 0, 3)), choice((0.01, 2, 8)))


class Reader:
    """One subscription."""

    def __init__(
        self, member: Member, key: int, option: str, topic: str, replay_s: float, past_s: float, duration_s: float
    ) -> None:
        self._member = member
        self._key = key
        self._option = option
        self._topic = topic
        self._ages = {"replay_s": replay_s, "past_s": past_s} if HAS_REPLAY and option != "queue" else {}
        self._until_s = time.monotonic() + duration_s

    def note(self, event: str, *fields: object) -> None:
        self._member.note(event, self._key, *fields)

    def subscribe(self, bus: zc.Bus | zc.AsyncBus) -> Any:
        self.note("asked", self._topic, self._option, self._ages.get("replay_s", 10), self._ages.get("past_s", 0))
        return bus.subscribe(self._topic, on_lagged=self._on_lagged, **OPTIONS[self._option], **self._ages)

    @property
    def continues(self) -> bool:
        member = self._member
        return not member.is_stopping and (member.is_settled or member.is_resting or time.monotonic() < self._until_s)

    def on_message(self, message: zc.Message[Any]) -> None:
        wall_s = getattr(message, "time_s", None)
        time_s = None if wall_s is None else wall_s - EPOCH_S
        number = getattr(message, "number", None)
        self.note("got", *message.value[:3], message.retained, message.publisher, number, time_s)

    def _on_lagged(self, gap: zc.Lagged) -> None:
        self.note("lagged", gap.count, getattr(gap, "publisher", None), getattr(gap, "cause", None))


def obey_input(member: Member) -> None:
    for line in sys.stdin:
        match line.split():
            case ["rest", until_s]:
                member.rests_until_s = float(until_s)
            case ["settle"]:
                member.is_settled = True
    member.is_settled = member.is_stopping = True


def run_blocking(member: Member, options: dict[str, Any]) -> None:
    def publish(caller: str) -> None:
        for arguments, pause_s in member.messages(caller):
            if arguments is not None:
                bus.publish(**arguments)
                member.on_published(arguments)
            time.sleep(pause_s)

    def read(readers: Iterable[Reader]) -> None:
        for reader in readers:
            with reader.subscribe(bus) as messages:
                reader.note("entered")
                while reader.continues:
                    with suppress(TimeoutError):
                        reader.on_message(messages.get(POLL_S))
                reader.note("left")

    with zc.Bus(SCOPE, **options) as bus:
        threads = [threading.Thread(target=publish, args=(each,)) for each in CALLERS]
        threads += [threading.Thread(target=read, args=([each],)) for each in member.lasting_readers()]
        threads += [threading.Thread(target=read, args=(member.changing_readers(),)) for _ in range(CHANGING_COUNT)]
        for thread in threads:
            thread.start()
        obey_input(member)
        for thread in threads:
            thread.join()


async def run_async(member: Member, options: dict[str, Any]) -> None:
    async def publish(caller: str) -> None:
        for arguments, pause_s in member.messages(caller):
            if arguments is not None:
                await bus.publish(**arguments)
                member.on_published(arguments)
            await asyncio.sleep(pause_s)

    async def read(readers: Iterable[Reader]) -> None:
        for reader in readers:
            async with reader.subscribe(bus) as messages:
                reader.note("entered")
                while reader.continues:
                    with suppress(TimeoutError):
                        reader.on_message(await messages.get(POLL_S))
                reader.note("left")

    async with zc.AsyncBus(SCOPE, **options) as bus:
        await asyncio.gather(
            *map(publish, CALLERS),
            *(read([each]) for each in member.lasting_readers()),
            *(read(member.changing_readers()) for _ in range(CHANGING_COUNT)),
            asyncio.to_thread(obey_input, member),
        )


def exit_at_once(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    os._exit(1)


def main(label: str, seed: str, style: str, history_bytes: str, name: str, hub: str) -> None:
    threading.excepthook = exit_at_once
    options: dict[str, Any] = {"name": name}
    if name != hub:
        options["topologies"] = [zc.Static([hub])]
    if HAS_REPLAY:
        options["history_bytes"] = int(history_bytes)
    member = Member(label, seed)
    with suppress(zc.NoConnectionError):  # a receiver was not reached: the campaign checks that it knows
        if style == "blocking":
            run_blocking(member, options)
        else:
            asyncio.run(run_async(member, options))


if __name__ == "__main__":
    main(*sys.argv[1:])
