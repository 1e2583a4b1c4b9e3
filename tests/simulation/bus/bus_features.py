"""What the programs of bus_faults.py do beside their plain loops. A seed has one of these features, or all of them:

    topics     subscriptions to several topics and patterns, which may overlap
    headers    messages with headers
    handlers   ``bus.on`` in place of a loop, with a function that is slow and raises, and a backlog at its stop
    services   streams, and requests that are given up: see tests/support/bus/service_load.py
    presence   ``watch_programs`` and ``subscribers``: see tests/support/bus/presence_load.py
    waiting    ``publish(wait=True)``: see bus_waiting.py

They have a random generator of their own, so they take no draw from the faults. Without any, a run is unchanged.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any

import zmqcluster as zc
from tests.simulation.bus.broadcast_faults import PATTERN, TOPICS
from tests.simulation.bus.bus_waiting import Waiting
from tests.support.bus.delivery_checks import Checks
from tests.support.bus.delivery_record import Life, Subscription
from tests.support.bus.presence_checks import check_presence
from tests.support.bus.presence_load import Observer
from tests.support.bus.service_checks import check_services
from tests.support.bus.service_load import PlannedError, Server, calls

if TYPE_CHECKING:
    from tests.simulation.bus.bus_faults import BusCampaign

FEATURES = ("topics", "headers", "handlers", "services", "presence", "waiting")
CALLERS_COUNT = 2  # of each program
HELD_S = 1.5  # longer than a message takes to arrive


def draw_features(seed: int) -> Collection[str]:
    return random.Random(f"which features {seed}").choice([FEATURES] * len(FEATURES) + [[each] for each in FEATURES])


class Features:
    def __init__(self, campaign: BusCampaign, names: Collection[str], seed: int) -> None:
        self.campaign = campaign
        self.names = names
        self.chance = random.Random(f"features {seed}")
        self.waiting = Waiting(campaign, seed)

    def draw_topics(self, first: str) -> list[str]:
        further_count = self.chance.choice((0, 1, 1, 2)) if "topics" in self.names else 0
        return [first, *self.chance.sample((*TOPICS, PATTERN), further_count)]

    def draw_headers(self, serial: int) -> dict[str, str]:
        if "headers" not in self.names:
            return {}
        return self.chance.choice(({}, {"serial": str(serial)}, {"serial": str(serial), "": "", "tenant": "ü" * 100}))

    def draws_handler(self) -> bool:
        return "handlers" in self.names and self.chance.random() < 0.6

    def start(self, life: Life, bus: zc.AsyncBus, *, serves: bool) -> None:
        def spawn(work: Callable[..., Awaitable[None]], *arguments: object) -> None:
            zc.spawn(self.campaign.until_closed, partial(work, bus, *arguments))

        note = partial(self.campaign.note, life)
        if "services" in self.names:
            if serves:
                for service in Server(note).services(has_threads=False):
                    spawn(self.keep_serving, service)
            for index in range(CALLERS_COUNT):
                spawn(self.keep_calling, f"{life}.{index}", note)
        if "presence" in self.names:
            observer = Observer(TOPICS, self.chance, note, self.campaign.now_s)
            spawn(self.keep_watching, observer, self.chance.choice(((inf,), (0.01, 4, 15))))
            spawn(self.keep_counting, observer)
        if "waiting" in self.names:
            zc.spawn(self.campaign.until_closed, partial(self.waiting.run, life, has_worker=serves))

    def check(self, checks: Checks) -> None:
        if "services" in self.names:
            check_services(checks)
        if "presence" in self.names:
            check_presence(checks)
        if "waiting" in self.names:
            self.waiting.check()

    async def last_for(self, duration_s: float) -> None:
        """What exists at the end of the changes stays."""
        await (zc.forever() if duration_s == inf else self.campaign.sleep(duration_s))
        if not self.campaign.is_changing:
            await zc.forever()

    # --- handlers

    async def handle(
        self, bus: zc.AsyncBus, subscription: Subscription, options: dict[str, Any], duration_s: float | None
    ) -> None:
        campaign = self.campaign
        held_until_s = 0.0
        stops_itself = False
        has_stopped = asyncio.Event()

        async def stop() -> None:
            subscription.left_s = campaign.now_s()
            await handler.stop()
            subscription.stopped_s = campaign.now_s()
            has_stopped.set()

        async def on_message(message: zc.Message[Any]) -> None:
            work_s = campaign.on_message(subscription, message)
            if stops_itself and campaign.is_changing and subscription.left_s == inf:
                subscription.has_stopped_itself = True
                await stop()
            await asyncio.sleep(max(work_s, held_until_s - campaign.now_s(), self.chance.choice((0, 0, 0.002))))
            subscription.returned_s.append(campaign.now_s())
            if self.chance.random() < 0.05:
                raise PlannedError

        subscription.is_handler = True
        handler = await bus.on(subscription.topics, on_message, **options)
        campaign.on_entered(subscription, duration_s)
        await self.last_for(duration_s or inf)
        stops_itself = self.chance.random() < 0.2
        if subscription.option != "latest":  # it would skip what the checks count on
            held_until_s = campaign.now_s() + HELD_S
        await asyncio.sleep(HELD_S)
        await (stop() if subscription.left_s == inf else has_stopped.wait())

    # --- services

    async def keep_serving(self, bus: zc.AsyncBus, service: dict[str, Any]) -> None:
        while not self.campaign.is_closing():
            server = await bus.serve(**service)
            await self.last_for(self.chance.choice((3, 15, inf)))
            await server.stop()

    async def keep_calling(self, bus: zc.AsyncBus, caller: str, note: Callable[..., None]) -> None:
        for call in calls(caller, self.chance, note):
            await self.campaign.sleep(self.chance.uniform(0, 2))
            if not self.campaign.is_changing or self.campaign.is_closing():
                return
            await call.make(bus)

    # --- presence

    async def keep_watching(self, bus: zc.AsyncBus, observer: Observer, durations_s: tuple[float, ...]) -> None:
        while not self.campaign.is_closing():
            async with observer.watching(bus):
                await self.last_for(self.chance.choice(durations_s))

    async def keep_counting(self, bus: zc.AsyncBus, observer: Observer) -> None:
        while not self.campaign.is_closing():
            await observer.count(bus)
            await self.campaign.sleep(self.chance.uniform(0, 3))
