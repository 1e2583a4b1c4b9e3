"""Campaign of broadcasts: publishers and subscribers on all nodes, under blocked loops, slow links, cuts and kills.

Each node has a subscriber of two topics and a member of a group, and publishes numbered messages from a process, a
handler and a plain task. The checks read what each subscriber has got, in the order of its mailbox:

    order      the numbers of one publisher increase
    gaps       between two numbers that do not follow each other, and after the last one if more were sent, is a Lagged
    counts     the counts of Lagged are at most what was lost; while no session has ended, they are exactly that
    liveness   after the faults, all subscribers get all new messages

    python -m tests.simulation.broadcast_faults SEED          one seed, with its trace
    python -m tests.simulation.broadcast_faults FIRST END     a range of seeds
"""

from __future__ import annotations

import asyncio
import contextvars
import random
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.campaigns import run_command
from tests.support.slow_links import SlowLinks
from zmqcluster.runtime.broadcasts import link
from zmqcluster.runtime.broadcasts.inbound import RETURN_S
from zmqcluster.testing import Simulation

__all__ = ["run_seed", "run_seeds"]

NODES, CLIENT = ("a", "b", "c"), "web"
TOPICS = ("prices", "news")
GROUP = "screens"
FAULTS_COUNT = 4
LATENCIES_MS = ((0.2, 2.0), (40.0, 60.0))
PADDINGS = [b"x" * size for size in (0, 0, 0, 500, 20_000, 60_000)]
LONG_PADDING = b"x" * 200_000  # sent in parts
PUBLISHER_BYTES_MAX = 1_500_000  # in place of 32 MiB, so that a few seconds fill a queue

bus, groups = zc.PubSub("bus"), zc.Groups("groups")

Stream = tuple[str, str]  # a publisher, and its topic or group


@dataclass
class Subscriber:
    """What one process has got: (stream, number) or Lagged, each with its time."""

    name: str
    node: zc.Node
    got: list[tuple[float, Any]] = field(default_factory=list)


class Relay(zc.GenServer):
    @zc.call
    def relay(self, publish: Any) -> None:
        publish()


class Campaign:
    def __init__(self, cluster: Simulation, links: SlowLinks, seed: int) -> None:
        self.cluster = cluster
        self.links = links
        self.chance = random.Random(f"broadcasts {seed}")
        self.sent: dict[Stream, list[float]] = defaultdict(list)  # the time of each number
        self.origins: dict[Stream, zc.Node] = {}
        self.subscribers: list[Subscriber] = []
        self.is_publishing = False
        self.has_lost_session = False

    # --- the program of each node

    async def program(self) -> None:
        await zc.Supervisor.start_link([bus, groups])
        name = f"{zc.node().name.partition('@')[0]}{zc.node().incarnation}"
        zc.spawn(self.subscribe, Subscriber(name, zc.node()))
        relay = await Relay.start_link()
        zc.spawn(self.publish, f"{name}.process", None)
        zc.spawn(self.publish, f"{name}.handler", relay)
        task = asyncio.create_task(self.publish(f"{name}.task", None), context=contextvars.copy_context())
        zc.monitor_nodes()
        try:
            while True:
                self.has_lost_session |= isinstance(await zc.receive(), zc.NodeDown)
        finally:
            task.cancel()

    async def subscribe(self, subscriber: Subscriber) -> None:
        self.subscribers.append(subscriber)
        for topic in TOPICS:
            bus.subscribe(topic)
        groups.join(GROUP)
        while True:
            message = await zc.receive()
            subscriber.got.append((self.cluster.loop.time(), message if type(message) is zc.Lagged else message[:2]))

    async def publish(self, publisher: str, relay: Any) -> None:
        while True:
            await asyncio.sleep(self.chance.uniform(0.05, 0.5))
            if self.is_publishing:
                burst = partial(self.publish_burst, publisher)
                await relay.relay.within(None)(burst) if relay else burst()

    def publish_burst(self, publisher: str) -> None:
        for _ in range(self.chance.choice((1, 1, 3, 12))):
            topic = self.chance.choice((*TOPICS, GROUP))
            stream = (publisher, topic)
            padding = LONG_PADDING if self.chance.random() < 0.02 else self.chance.choice(PADDINGS)
            try:
                (groups if topic == GROUP else bus).broadcast(topic, (stream, len(self.sent[stream]), padding))
            except zc.LinkBusy:
                return  # nobody has got it, so the next one takes its number
            self.sent[stream].append(self.cluster.loop.time())
            self.origins[stream] = zc.node()

    # --- faults

    def run(self) -> None:
        cluster = self.cluster
        for name in cluster.names:
            cluster.start(name, self.program)
        cluster.weather(latency_ms=self.chance.choice(LATENCIES_MS))
        cluster.run_ms(2_000)
        self.is_publishing = True
        cluster.run_ms(1_000)
        faults = [self.block, self.slow_down]
        if self.chance.random() < 0.7:
            faults += [self.cut, self.cut, self.reset, self.kill, self.kill_while_cut_off, self.restart]
        for _ in range(FAULTS_COUNT):
            self.chance.choice(faults)(self.chance.choice(cluster.names))
            cluster.run_ms(self.chance.choice((0, 200, 2_000)))
        self.links.bytes_per_s.clear()
        cluster.run_ms(2_000)
        self.is_publishing = False
        cluster.eventually(self.is_drained, 120_000, step_ms=500)  # frames in flight keep the pace of their slow link
        self.is_publishing = True
        healthy_s = cluster.loop.time()
        cluster.run_ms(1_500)
        self.is_publishing = False
        cluster.run_ms(RETURN_S * 1000)
        for subscriber in self.subscribers:
            self.check(subscriber, healthy_s)

    def is_drained(self) -> bool:
        nodes = [self.cluster.node(name) for name in self.cluster.names]
        connections = [node.scheduler.connection_to(peer) for node in nodes for peer in node.nodes()]
        is_meshed = len(connections) == len(nodes) * (len(nodes) - 1)
        return is_meshed and not any(connection.unacked_count for connection in connections)

    def block(self, name: str) -> None:
        self.cluster.block(name)
        self.cluster.run_ms(self.chance.uniform(500, 9_000))
        self.cluster.resume(name)

    def slow_down(self, name: str) -> None:
        self.cluster.trace.add(name, "slow")
        self.links.bytes_per_s[name] = self.chance.choice((150_000, 500_000))
        self.cluster.run_ms(self.chance.uniform(2_000, 9_000))

    def cut(self, name: str) -> None:
        others = [each for each in self.cluster.names if each != name]
        self.cluster.cut([name], self.chance.sample(others, self.chance.choice((1, 3))))
        self.cluster.run_ms(self.chance.choice((500, 3_000, 12_000)))
        self.cluster.heal()

    def reset(self, name: str) -> None:
        self.cluster.reset(name, self.chance.choice([each for each in NODES if each != name]))

    def kill(self, name: str) -> None:
        self.cluster.crash(name)
        self.cluster.run_ms(self.chance.choice((100, 3_000)))
        self.cluster.restart(name)

    def kill_while_cut_off(self, name: str) -> None:
        self.cluster.cut([name], [each for each in self.cluster.names if each != name])
        self.cluster.run_ms(1_500)
        self.kill(name)
        self.cluster.heal()

    def restart(self, name: str) -> None:
        self.cluster.stop(name)
        self.cluster.restart(name)

    # --- checks

    def check(self, subscriber: Subscriber, healthy_s: float) -> None:
        is_alive = self.is_running(subscriber.node)
        last: dict[Stream, int] = {}
        unexplained: set[Stream] = set()  # no Lagged has come since their last message
        lagged_s: dict[str, float] = {}
        reported: Counter[str] = Counter()
        received: Counter[str] = Counter()
        for time_s, item in subscriber.got:
            if isinstance(item, zc.Lagged):
                unexplained -= {stream for stream in unexplained if stream[1] == item.topic}
                lagged_s[item.topic] = time_s
                reported[item.topic] += item.count
                continue
            stream, number = item
            before = last.get(stream, number - 1)
            assert number > before, f"out of order: {subscriber.name} got {number} of {stream} after {before}"
            if number > before + 1:
                assert stream not in unexplained, f"silent gap: {subscriber.name} lacks {before + 1} of {stream}"
                is_told_in_time = lagged_s[stream[1]] >= self.sent[stream][number - 1]
                assert is_told_in_time, f"silent gap: {subscriber.name} lost {number - 1} of {stream} after its Lagged"
            last[stream] = number
            unexplained.add(stream)
            received[stream[1]] += 1
        if is_alive:
            self.check_ends(subscriber, last, unexplained, healthy_s)
            self.check_counts(subscriber, received, reported)

    def check_ends(
        self, subscriber: Subscriber, last: dict[Stream, int], unexplained: set[Stream], healthy_s: float
    ) -> None:
        for stream, times in self.sent.items():
            if not times or last.get(stream) == len(times) - 1:
                continue
            assert times[-1] < healthy_s, f"no recovery: {subscriber.name} lacks the last of {stream}"
            assert stream not in unexplained, f"silent gap: {subscriber.name} lacks the end of {stream}"

    def check_counts(self, subscriber: Subscriber, received: Counter[str], reported: Counter[str]) -> None:
        for topic in (*TOPICS, GROUP):
            lost = sum(len(times) for stream, times in self.sent.items() if stream[1] == topic) - received[topic]
            is_exact = not self.has_lost_session and link.GAP_KEYS_MAX > 1
            is_right = reported[topic] == lost if is_exact else reported[topic] <= lost
            assert is_right, f"wrong count: {subscriber.name} lost {lost} of {topic}, and was told of {reported[topic]}"

    def is_running(self, node: zc.Node) -> bool:
        return any(self.cluster.node(name) is node for name in self.cluster.running)


def run_seed(seed: int, *, prints: bool = False) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(link, "PUBLISHER_BYTES_MAX", PUBLISHER_BYTES_MAX)
        patch.setattr(link, "EXCUSED_BYTES_MAX", PUBLISHER_BYTES_MAX * (3 if seed % 2 else 1))
        patch.setattr(link, "GAP_KEYS_MAX", 1 if seed % 5 == 4 else link.GAP_KEYS_MAX)
        links = SlowLinks(patch)
        with Simulation(seed, NODES, clients=[CLIENT], timing=zc.Timing.lan()) as cluster:
            campaign = Campaign(cluster, links, seed)
            try:
                campaign.run()
            finally:
                if prints:
                    print(cluster.trace.tail(100_000))


def run_seeds(seeds: Iterable[int]) -> None:
    for seed in seeds:
        run_seed(seed)


if __name__ == "__main__":
    run_command(run_seed)
