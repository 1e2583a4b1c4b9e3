"""A member of the Bus's campaign between real processes, for this release and the last one.

    python -m tests.support.bus.campaign_program LABEL SEED blocking|async HISTORY_BYTES NAME HUB

Several callers publish from its first instant: threads with a Bus, and tasks with an AsyncBus. Some subscriptions last,
and others keep changing. Messages have headers, and some subscriptions have several topics or are handlers.
Beside that runs the load of service_load.py, presence_load.py and view_load.py, and on request interrupt_load.py.

It writes all that it sends and gets to the journal LABEL. The end of input stops it. The commands are lines of input:

    rest UNTIL_S   it neither publishes, asks nor changes its subscriptions until this monotonic time
    settle         the callers end, and the subscriptions and watchers stay
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from typing import Any

import zmqcluster as zc
from tests.support.bus.interrupt_load import AsyncInterrupts, BlockingInterrupts
from tests.support.bus.journal import Journal
from tests.support.bus.presence_load import Observer
from tests.support.bus.service_load import Call, PlannedError, Server, calls
from tests.support.bus.view_load import HAS_VIEWS, KeptFrames, frame_of

SCOPE = "market"
NEWS = "news"  # also shared by a queue; all other topics are retained
TOPICS = ("prices.gold", "prices.oil", NEWS)
FRAMES = "frames"  # a few of these are long
PATTERN = "prices.*"
CALLERS = ("first", "second")
INTERRUPTED_CALLER = "third"
CALLS_SHARE = 0.3  # of its messages are followed by another interrupted call, which costs all programs some time
LASTING = (("plain", PATTERN, 10), ("plain", FRAMES, 300), ("latest", PATTERN, 10), ("queue", NEWS, 10))
CHANGING_COUNT = 2
POLL_S = 0.2
EPOCH_S = time.time() - time.monotonic()
OPTIONS: dict[str, dict[str, Any]] = {"plain": {}, "latest": {"latest": True}, "queue": {"queue": "editors"}}
SERVERS = ("hub", "far", "old")  # a request that outlasts the start of a rest would keep the others from being quiet
HELD_S = 1.5  # for so long before its stop, a handler lets its messages wait
IS_CROWDED = os.environ.get("BUS_CROWDED") == "1"  # as on a host with many programs, each connects only on need

if IS_CROWDED:
    with suppress(ImportError):  # the last release connects to all
        from zmqcluster.network.discovery.protocol import dial_plan

        dial_plan.SMALL_HOST_MAX = 0


class Member:
    """What the blocking program and the async one share."""

    def __init__(self, label: str, seed: str) -> None:
        self.label = label
        self.chance = random.Random(f"{label} {seed}")
        self.features = random.Random(f"features {label} {seed}")  # so they take no draw from ``chance``
        self.is_settled = False
        self.is_stopping = False
        self.rests_until_s = 0.0
        self.note = Journal(label).note
        self.observer = Observer((*TOPICS, FRAMES), self.features, self.note, time.monotonic)
        self.kept_frames = KeptFrames()
        self._keys = itertools.count()

    @property
    def is_resting(self) -> bool:
        return time.monotonic() < self.rests_until_s

    def continues(self, until_s: float) -> bool:
        """Return whether a subscription or a watcher that was to end then goes on."""
        return not self.is_stopping and (self.is_settled or self.is_resting or time.monotonic() < until_s)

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
            is_long = topic == FRAMES and self.chance.random() < 0.1
            padding = frame_of(self.label, caller, serial) if is_long else bytes(self.chance.choice((0, 0, 500)))
            size_bytes = memoryview(padding).nbytes
            retain = topic.startswith("prices")
            arguments = {"topic": topic, "value": (self.label, caller, serial, padding), "retain": retain}
            headers = {}
            if self.features.random() < 0.7:
                headers = arguments["headers"] = {"caller": caller, "número": str(serial)}
            self.note("began", caller, serial, topic, size_bytes, retain, headers)  # or it could arrive unrecorded
            yield arguments, self.chance.choice((0, 0.2, 0.4))

    def on_published(self, arguments: dict[str, Any], *, has_returned: bool = True) -> None:
        self.note("done" if has_returned else "given up", *arguments["value"][1:3])

    @contextmanager
    def noting_close(self) -> Iterator[None]:
        """Around the block of a Bus: note the nodes that its close has not reached, or None if it can only log them."""
        try:
            yield
        except zc.NoConnectionError as error:
            self.note("closed", error.node.split(", "))
        except KeyboardInterrupt:
            self.note("closed", None)
        else:
            self.note("closed", [])

    def lasting_readers(self) -> list[Reader]:
        return [Reader(self, next(self._keys), *each, past_s=0, duration_s=inf) for each in LASTING]

    def changing_readers(self) -> Iterator[Reader]:
        choice = self.chance.choice
        while not self.is_settled:
            option = choice(("plain", "plain", "latest", "queue"))
            topic = NEWS if option == "queue" else choice((*TOPICS, FRAMES, PATTERN))
            key = next(self._keys)
            yield Reader(self, key, option, topic, choice((0, 10, 300)), choice((0, 0, 3)), choice((0.01, 2, 8)))

    def services(self, *, has_threads: bool) -> list[dict[str, Any]]:
        return Server(self.note).services(has_threads=has_threads) if self.label.startswith(SERVERS) else []

    def calls(self, caller: str) -> Iterator[tuple[Call | None, float]]:
        """Yield each call, or None during a rest, and the pause after it."""
        for call in calls(f"{self.label}.{caller}", self.features, self.note):
            while self.is_resting:
                yield None, POLL_S
            if self.is_settled:
                return
            yield call, self.features.uniform(0, 1)

    def watches(self) -> Iterator[float]:
        """Yield the time at which each watcher is to end. A watcher connects its program to all others."""
        while not self.is_stopping and not IS_CROWDED:
            yield time.monotonic() + self.features.choice((2, 8, inf))

    def counts(self) -> Iterator[tuple[bool, float]]:
        """Yield whether to count the subscribers now, and the pause after that."""
        while not self.is_stopping:
            yield not self.is_resting, self.features.uniform(POLL_S, 1)


class Reader:
    """One subscription, which a loop reads, or a handler."""

    def __init__(
        self, member: Member, key: int, option: str, topic: str, replay_s: float, past_s: float, duration_s: float
    ) -> None:
        self._member = member
        self._key = key
        self._option = option
        self._topics = [topic]
        self._ages = {}
        if option != "queue":
            self._topics += member.features.sample((*TOPICS, PATTERN), member.features.choice((0, 1, 2)))
            self._ages = {"replay_s": replay_s, "past_s": past_s}
        self._until_s = time.monotonic() + duration_s
        self._held_until_s = 0.0
        self._views = {"copy": False} if HAS_VIEWS and key % 2 == 1 else {}  # also the lasting one of FRAMES
        self.is_handler = member.features.random() < 0.5

    def note(self, event: str, *fields: object) -> None:
        self._member.note(event, self._key, *fields)

    def begin(self, method: Callable[..., Any], *function: Callable[..., object]) -> Any:
        """Call ``bus.subscribe``, or ``bus.on`` with a function."""
        ages = (self._ages.get("replay_s", 10), self._ages.get("past_s", 0))
        self.note("asked", self._topics, self._option, *ages, self.is_handler)
        topic = self._topics if len(self._topics) > 1 else self._topics[0]
        return method(topic, *function, on_lagged=self._on_lagged, **OPTIONS[self._option], **self._ages, **self._views)

    @property
    def continues(self) -> bool:
        return self._member.continues(self._until_s)

    def hold(self) -> float:
        """Give the handler a backlog for its stop, and return the wait for that. With ``latest`` it would skip."""
        held_s = 0 if self._option == "latest" else HELD_S
        self._held_until_s = time.monotonic() + held_s
        return held_s

    def handle_in_thread(self, message: zc.Message[Any]) -> None:
        with self._handling(message) as work_s:
            time.sleep(work_s)

    async def handle_in_task(self, message: zc.Message[Any]) -> None:
        with self._handling(message) as work_s:
            await asyncio.sleep(work_s)

    @contextmanager
    def _handling(self, message: zc.Message[Any]) -> Iterator[float]:
        self.on_message(message)
        yield max(self._member.features.choice((0, 0, 0.005)), self._held_until_s - time.monotonic())
        self.note("returned")
        if self._member.features.random() < 0.02:
            raise PlannedError

    def on_message(self, message: zc.Message[Any]) -> None:
        time_s = None if message.time_s is None else message.time_s - EPOCH_S
        attributes = (message.retained, message.publisher, message.number, time_s, message.headers)
        self.note("got", *message.value[:3], *attributes)
        if self._views and type(frame := message.value[3]) is not bytes:
            self._member.kept_frames.add(message.value)
            self._member.note("kept", not frame.flags.owndata, self._member.kept_frames.spoiled())

    def _on_lagged(self, gap: zc.Lagged) -> None:
        self.note("lagged", gap.count, gap.publisher, gap.cause)


def obey_input(member: Member) -> None:
    for line in sys.stdin:
        match line.split():
            case ["rest", until_s]:
                member.rests_until_s = float(until_s)
            case ["settle"]:
                member.is_settled = True
    member.note("closing")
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
            (handle if reader.is_handler else read_in_loop)(reader)

    def read_in_loop(reader: Reader) -> None:
        with reader.begin(bus.subscribe) as messages:
            reader.note("entered")
            while reader.continues:
                with suppress(TimeoutError):
                    reader.on_message(messages.get(POLL_S))
            reader.note("left")

    def handle(reader: Reader) -> None:
        handler = reader.begin(bus.on, reader.handle_in_thread)
        reader.note("entered")
        while reader.continues:
            time.sleep(POLL_S)
        time.sleep(reader.hold())
        reader.note("left")
        handler.stop()
        reader.note("stopped")

    def serve() -> None:
        for service in member.services(has_threads=True):
            bus.serve(**service)

    def ask(caller: str) -> None:
        for call, pause_s in member.calls(caller):
            if call is not None:
                call.make_blocking(bus)
            time.sleep(pause_s)

    def watch() -> None:
        for until_s in member.watches():
            with member.observer.watching_blocking(bus):
                while member.continues(until_s):
                    time.sleep(POLL_S)

    def count() -> None:
        for is_due, pause_s in member.counts():
            if is_due:
                member.observer.count_blocking(bus)
            time.sleep(pause_s)

    def interrupt() -> None:
        interrupts = BlockingInterrupts(bus, member.label, member.features, member.note)
        for arguments, pause_s in member.messages(INTERRUPTED_CALLER):
            if arguments is not None:
                member.on_published(arguments, has_returned=interrupts.publish(arguments))
                if member.features.random() < CALLS_SHARE:
                    interrupts.call_any()
            time.sleep(pause_s)
        while not member.is_stopping:
            interrupts.note_remains()
            time.sleep(POLL_S)

    with zc.Bus(SCOPE, **options) as bus:
        threads = [threading.Thread(target=publish, args=(each,)) for each in CALLERS]
        threads += [threading.Thread(target=read, args=([each],)) for each in member.lasting_readers()]
        threads += [threading.Thread(target=read, args=(member.changing_readers(),)) for _ in range(CHANGING_COUNT)]
        threads += [threading.Thread(target=ask, args=(each,)) for each in CALLERS]
        threads += [threading.Thread(target=each) for each in (serve, watch, count)]
        threads.append(threading.Thread(target=obey_input, args=(member,)))
        for thread in threads:
            thread.start()
        with exiting_at_error():
            interrupt()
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
            await (handle if reader.is_handler else read_in_loop)(reader)

    async def read_in_loop(reader: Reader) -> None:
        async with reader.begin(bus.subscribe) as messages:
            reader.note("entered")
            while reader.continues:
                with suppress(TimeoutError):
                    reader.on_message(await messages.get(POLL_S))
            reader.note("left")

    async def handle(reader: Reader) -> None:
        handler = await reader.begin(bus.on, reader.handle_in_task)
        reader.note("entered")
        while reader.continues:
            await asyncio.sleep(POLL_S)
        await asyncio.sleep(reader.hold())
        reader.note("left")
        await handler.stop()
        reader.note("stopped")

    async def serve() -> None:
        for service in member.services(has_threads=False):
            await bus.serve(**service)

    async def ask(caller: str) -> None:
        for call, pause_s in member.calls(caller):
            if call is not None:
                await call.make(bus)
            await asyncio.sleep(pause_s)

    async def watch() -> None:
        for until_s in member.watches():
            async with member.observer.watching(bus):
                while member.continues(until_s):
                    await asyncio.sleep(POLL_S)

    async def count() -> None:
        for is_due, pause_s in member.counts():
            if is_due:
                await member.observer.count(bus)
            await asyncio.sleep(pause_s)

    async def interrupt() -> None:
        interrupts = AsyncInterrupts(bus, member.label, member.features, member.note)
        for arguments, pause_s in member.messages(INTERRUPTED_CALLER):
            if arguments is not None:
                member.on_published(arguments, has_returned=await interrupts.publish(arguments))
                if member.features.random() < CALLS_SHARE:
                    await interrupts.call_any()
            await asyncio.sleep(pause_s)
        while not member.is_stopping:
            await interrupts.note_remains()
            await asyncio.sleep(POLL_S)

    async with zc.AsyncBus(SCOPE, **options) as bus:
        load = asyncio.gather(
            *map(publish, CALLERS),
            *(read([each]) for each in member.lasting_readers()),
            *(read(member.changing_readers()) for _ in range(CHANGING_COUNT)),
            *map(ask, CALLERS),
            serve(),
            watch(),
            count(),
            interrupt(),
            asyncio.to_thread(obey_input, member),
        )
        with exiting_at_error():
            await load


@contextmanager
def exiting_at_error() -> Iterator[None]:
    """An error of the load must not pass for one of the close."""
    try:
        yield
    except BaseException:
        traceback.print_exc()
        os._exit(1)


def exit_at_once(failure: threading.ExceptHookArgs) -> None:
    threading.__excepthook__(failure)
    os._exit(1)


def main(label: str, seed: str, style: str, history_bytes: str, name: str, hub: str) -> None:
    threading.excepthook = exit_at_once
    options: dict[str, Any] = {"name": name, "history_bytes": int(history_bytes)}
    if name != hub:
        options["topologies"] = [zc.Static([hub])]
    member = Member(label, seed)
    member.note("opening")
    with member.noting_close():
        if style == "blocking":
            run_blocking(member, options)
        else:
            asyncio.run(run_async(member, options))
    assert member.kept_frames.spoiled() == [], "the close has changed frames"


if __name__ == "__main__":
    main(*sys.argv[1:])
