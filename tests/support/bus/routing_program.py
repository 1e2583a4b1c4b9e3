"""A member of the campaign of broadcasts between real processes, for this release and the last one.

    python -m tests.support.bus.routing_program JOURNAL routed|plain NAME|client NODE...

It publishes numbered messages from its first instant, and has one lasting subscription and two that keep changing.
It writes all that it sends and gets to its journal, as lines of JSON with the host's monotonic time.
Each line of its input is a method of ``Member`` with its arguments, which it answers with a line of JSON.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import sys
import time
from collections import Counter
from contextlib import suppress
from typing import Any, TextIO

import zmqcluster as zc

TOPICS = ("prices.gold", "prices.oil", "news", "sport", "weather", "traffic")
PATTERN = "prices.*"
DURATIONS_S = (0.01, 0.5, 2)
PADDINGS = [bytes(size) for size in (0, 0, 0, 0, 500, 20_000)]
LONG_PADDING = bytes(200_000)  # sent in parts


class Member:
    def __init__(self, journal: TextIO, bus: zc.PubSub) -> None:
        self.journal = journal
        self.bus = bus
        self.chance = random.Random(journal.name)
        self.sent_counts: Counter[str] = Counter()
        self.subscription_ids = itertools.count()
        self.is_active = True
        self.lasting_topics: list[str] = []
        self.last_probe = ""

    def note(self, *event: object) -> None:
        print(json.dumps([time.monotonic(), *event]), file=self.journal, flush=True)

    async def run(self) -> None:
        self.publish_to_all()
        zc.spawn(self.keep_publishing)
        zc.spawn(self.read_probes)
        zc.spawn(self.keep_subscribing, (0,))
        zc.spawn(self.keep_subscribing, DURATIONS_S)
        zc.spawn(self.keep_subscribing, DURATIONS_S)
        while line := await asyncio.to_thread(sys.stdin.readline):
            method, *arguments = line.split()
            if method == "stop":
                self.is_active = False
                return
            print(json.dumps(getattr(self, method)(*arguments)), flush=True)

    def publish(self, topic: str, padding: bytes) -> None:
        self.note("sent", topic)  # first, so that nobody gets a message that the journal lacks
        self.bus.broadcast(topic, (self.journal.name, topic, self.sent_counts[topic], padding))
        self.sent_counts[topic] += 1

    async def keep_publishing(self) -> None:
        while self.is_active:
            for topic in self.chance.choices(TOPICS, k=3):
                padding = self.chance.choice(PADDINGS)
                if self.chance.random() < 0.005:
                    padding = LONG_PADDING
                self.publish(topic, padding)
            await asyncio.sleep(self.chance.uniform(0.01, 0.1))

    async def keep_subscribing(self, durations_s: tuple[float, ...]) -> None:
        while True:
            try:
                await self.subscribe(self.chance.choice(durations_s))
            except zc.ServerExited:  # the node stops
                return
            await asyncio.sleep(self.chance.choice((0, 0.5, 2)))

    async def subscribe(self, duration_s: float) -> None:
        """Listen to some topic. The subscription lasts if it has no duration, or if the member settles meanwhile."""
        topic = self.chance.choice((*TOPICS, PATTERN))
        subscription = next(self.subscription_ids)
        arguments = {"pattern": topic} if topic == PATTERN else {"topic": topic}
        async with self.bus.listen(**arguments) as messages:
            self.note("entered", subscription, topic)
            with suppress(TimeoutError):
                async with asyncio.timeout(duration_s):
                    await self.read(subscription, topic, messages)
            if duration_s == 0 or not self.is_active:
                self.lasting_topics.append(topic)
                await self.read(subscription, topic, messages)
            self.note("left", subscription)

    async def read(self, subscription: int, topic: str, messages: Any) -> None:
        async for item in messages:
            message = item[1] if topic == PATTERN else item
            if isinstance(message, zc.Lagged):
                self.note("lagged", subscription, message.count)
            else:
                self.note("got", subscription, *message[:3])

    async def read_probes(self) -> None:
        self.bus.subscribe("probed")
        while True:
            self.last_probe = str(await zc.receive())

    # --- requests

    def peers(self) -> list[str]:
        return [str(each) for each in zc.nodes()]

    def name(self) -> str:
        return str(zc.node().name)

    def disconnect(self) -> None:
        for peer in zc.nodes():
            zc.node().disconnect(peer)

    def settle(self) -> bool:
        """Stop publishing and changing. Return whether all subscriptions are the final ones."""
        self.is_active = False
        return len(self.lasting_topics) == 3

    def publish_to_all(self) -> None:
        for topic in TOPICS:
            self.publish(topic, b"")

    def unwanted_topics(self) -> list[str]:
        return [topic for topic in TOPICS if not self.bus.subscribers(topic)]

    def probe(self, token: str, *topics: str) -> None:
        """Publish a long message to each topic, and behind them a token that all members get."""
        for topic in topics:
            self.publish(topic, LONG_PADDING)
        self.bus.broadcast("probed", token)

    def probed(self) -> str:
        return self.last_probe

    def received_bytes(self, peer: str) -> int:
        connection = zc.node().scheduler.connection_to(peer)
        return connection.received_bytes if connection else 0


async def as_node(member: Member) -> None:
    await zc.Supervisor.start_link([member.bus])
    await member.run()


async def as_client(member: Member, options: dict[str, Any]) -> None:
    with suppress(zc.NoConnectionError):  # a node has missed a broadcast: the campaign checks that it knows
        async with zc.client(member.bus, **options):
            await member.run()


def main(path: str, mode: str, name: str, *nodes: str) -> None:
    bus = zc.PubSub("bus", routed=True) if mode == "routed" else zc.PubSub("bus")
    options: dict[str, Any] = {"topologies": [zc.Static(nodes)], "timing": zc.Timing.lan()}
    with open(path, "a") as journal:
        if name == "client":
            asyncio.run(as_client(Member(journal, bus), options))
        else:
            zc.run(as_node, Member(journal, bus), name=name, **options)


if __name__ == "__main__":
    main(*sys.argv[1:])
