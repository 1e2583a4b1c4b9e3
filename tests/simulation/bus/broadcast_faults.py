"""Campaign of broadcasts: publishers and subscribers on all nodes, under blocked loops, slow links, cuts and kills.

Some nodes run a routed PubSub, the others a plain one.
Each node publishes numbered messages from its first instant: from a process, a handler and a plain task. It has one
lasting subscription, and two that keep changing their topic. A broadcast is *owed* to each subscription that exists at
the time, with the exceptions in ``is_owed``. The checks read what each has got, in the order of its mailbox:

    order      the numbers of one publisher increase
    gaps       a Lagged stands between two numbers that do not follow each other, and for all that is owed and missing
    counts     the counts of Lagged are at most what was lost; while no session has ended, they are exactly that
    start      before the first fault there is no Lagged, except for a full link
    liveness   after the faults, all subscribers get all new messages: none stays deaf
    traffic    in the end, a routed node gets only the topics that it subscribes to

    python -m tests.simulation.bus.broadcast_faults SEED          one seed, with its trace
    python -m tests.simulation.bus.broadcast_faults FIRST END     a range of seeds
"""

from __future__ import annotations

import asyncio
import contextvars
import random
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command
from tests.support.bus.broadcast_checks import Reception, Stream
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.cluster.replica_keys import GROUPS
from zmqcluster.runtime.broadcasts import link
from zmqcluster.runtime.broadcasts.protocol import interest
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import STARTING_S
from zmqcluster.runtime.broadcasts.protocol.ledger import RETURN_S
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.testing import Simulation

NODES, CLIENT = ("a", "b", "c"), "web"
TOPICS = ("prices.gold", "prices.oil", "news")
PATTERN = "prices.*"
GROUP = "screens"
FAULTS_COUNT = 4
LATENCIES_MS = ((0.2, 2.0), (40.0, 60.0))
PADDINGS = [b"x" * size for size in (0, 0, 0, 500, 20_000, 60_000)]
LONG_PADDING = b"x" * 200_000  # sent in parts
PUBLISHER_BYTES_MAX = 1_500_000  # in place of 32 MiB, so that a few seconds fill a queue

bus, groups = zc.PubSub("bus"), zc.Groups("groups")


@dataclass
class Subscriber:
    """One subscription, and what it has got: (stream, number) or Lagged, each with its time."""

    name: str
    node: zc.Node
    topic: str
    pid: zc.Pid
    may_be_skipped: bool = False  # it has not waited for the publishers
    has_ended: bool = False
    got: list[tuple[float, Any]] = field(default_factory=list)
    owed: dict[Stream, list[int]] = field(default_factory=lambda: defaultdict(list))

    def matches(self, topic: str) -> bool:
        return topic == self.topic or (self.topic == PATTERN and topic.startswith("prices."))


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
        self.is_routed: dict[zc.Node, bool] = {}
        self.started_s: dict[zc.Node, float] = {}
        self.sessions: list[tuple[zc.Node, Any, float]] = []
        self.met_s: dict[tuple[zc.Node, str, int], float] = {}  # when a node first met an incarnation of a peer
        self.is_publishing = True
        self.is_changing = True
        self.has_lost_session = False

    @classmethod
    def simulation(cls, seed: int, patch: pytest.MonkeyPatch) -> Simulation:
        return Simulation(seed, NODES, clients=[CLIENT], timing=zc.Timing.lan())

    # --- the program of each node

    async def program(self) -> None:
        self.started_s[zc.node()] = self.cluster.loop.time()
        zc.node().watch(partial(self.on_node_event, zc.node()))
        is_routed = self.is_routed[zc.node()] = self.chance.random() < 0.6
        await zc.Supervisor.start_link([zc.PubSub(bus.scope, routed=is_routed), groups])
        name = f"{zc.node().name.partition('@')[0]}{zc.node().incarnation}"
        zc.spawn(self.subscribe, f"{name}.lasting", None)
        zc.spawn(self.change_subscriptions, f"{name}.changing")
        zc.spawn(self.change_subscriptions, f"{name}.changing")
        relay = await Relay.start_link()
        zc.spawn(self.publish, f"{name}.process", None)
        zc.spawn(self.publish, f"{name}.handler", relay)
        task = asyncio.create_task(self.publish(f"{name}.task", None), context=contextvars.copy_context())
        try:
            await zc.forever()
        finally:
            task.cancel()

    def on_node_event(self, node: zc.Node, event: Any) -> None:
        if isinstance(event, zc.NodeDown):
            self.has_lost_session = True
        elif connection := node.scheduler.connection_to(event.node):
            self.sessions.append((node, connection, self.cluster.loop.time()))

    async def change_subscriptions(self, name: str) -> None:
        while self.is_changing and phase_of(zc.node().scheduler) != "stopping":
            zc.monitor(zc.spawn(self.subscribe, name, self.chance.choice((0.01, 1, 4, 15))))
            await zc.receive(zc.Down)
            await asyncio.sleep(self.chance.choice((0, 0.5, 3, 6)))

    async def subscribe(self, name: str, duration_s: float | None) -> None:
        topic = self.chance.choice((*TOPICS, PATTERN, GROUP, GROUP))
        arguments = {"pattern": topic} if topic == PATTERN else {"topic": topic}
        if topic == GROUP:
            groups.join(GROUP)
        elif self.chance.random() < 0.5:
            bus.subscribe(**arguments)
        else:
            with suppress(zc.ServerExited):  # the node stops
                async with bus.listen(**arguments) as messages:
                    await self.read(Subscriber(name, zc.node(), topic, messages.pid), messages.__anext__, duration_s)
            return
        may_be_skipped = topic != GROUP and self.is_routed[zc.node()]
        await self.read(Subscriber(name, zc.node(), topic, zc.self(), may_be_skipped), zc.receive, duration_s)

    async def read(self, subscriber: Subscriber, receive: Any, duration_s: float | None) -> None:
        self.subscribers.append(subscriber)
        while not subscriber.has_ended:
            with suppress(TimeoutError):
                async with asyncio.timeout(duration_s):
                    while True:
                        message = await receive()
                        message = message[1] if subscriber.topic == PATTERN else message
                        item = message if type(message) is zc.Lagged else message[:2]
                        subscriber.got.append((self.cluster.loop.time(), item))
            subscriber.has_ended = self.is_changing
            duration_s = None

    async def publish(self, publisher: str, relay: Any) -> None:
        while True:
            if self.is_publishing:
                burst = partial(self.publish_burst, publisher)
                await relay.relay.within(None)(burst) if relay else burst()
            await asyncio.sleep(self.chance.uniform(0.05, 0.5))

    def publish_burst(self, publisher: str) -> None:
        for _ in range(self.chance.choice((1, 1, 3, 12))):
            topic = self.chance.choice((*TOPICS, GROUP))
            stream = (publisher, topic)
            padding = LONG_PADDING if self.chance.random() < 0.02 else self.chance.choice(PADDINGS)
            try:
                (groups if topic == GROUP else bus).broadcast(topic, (stream, len(self.sent[stream]), padding))
            except zc.LinkBusy:
                return  # nobody has got it, so the next one takes its number
            for subscriber in self.subscribers:
                if subscriber.matches(topic) and not subscriber.has_ended and not self.is_joining(subscriber):
                    subscriber.owed[stream].append(len(self.sent[stream]))
            self.sent[stream].append(self.cluster.loop.time())
            self.origins[stream] = zc.node()

    def is_joining(self, subscriber: Subscriber) -> bool:
        """Whether a member has joined its group, and the news is still on its way to the running node."""
        if subscriber.topic != GROUP or subscriber.pid in groups.get_members(GROUP):
            return False
        return zc.node().scheduler.node_local[GROUPS[groups.scope]].has_copy_of(subscriber.pid.node)

    # --- faults

    def run(self) -> None:
        cluster = self.cluster
        self.start_nodes()
        faults = self.choose_faults()
        for _ in range(FAULTS_COUNT):
            self.chance.choice(faults)(self.chance.choice(cluster.names))
            cluster.run_ms(self.chance.choice((0, 200, 2_000)))
        self.links.bytes_per_s.clear()
        cluster.run_ms(2_000)
        self.is_publishing = self.is_changing = False
        self.drain()
        self.is_publishing = True
        healthy_s = cluster.loop.time()
        cluster.run_ms(1_500)
        self.is_publishing = False
        cluster.run_ms(RETURN_S * 1000)
        for node, connection, up_s in self.sessions:
            if connection.received_bytes:  # else it has come up on one side only
                self.met_s.setdefault((node, connection.node, connection.incarnation), up_s)
        for subscriber in self.subscribers:
            self.check(subscriber, healthy_s)
        self.check_cluster()

    def start_nodes(self) -> None:
        for name in self.cluster.names:
            self.cluster.start(name, self.program)
        self.cluster.weather(latency_ms=self.chance.choice(LATENCIES_MS))
        self.cluster.run_ms(2_000)
        self.check_start()

    def choose_faults(self) -> list[Callable[[str], None]]:
        faults: list[Callable[[str], None]] = [self.block, self.slow_down]
        if self.chance.random() < 0.7:
            faults += [self.cut, self.cut, self.reset, self.kill, self.kill_while_cut_off, self.restart]
            faults += [self.restart_in_long_cut]
        return faults

    def drain(self) -> None:
        """Frames in flight keep the pace of their slow link."""
        self.cluster.eventually(self.is_drained, 120_000, step_ms=500)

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

    def restart_in_long_cut(self, name: str) -> None:
        self.cluster.cut([name], [each for each in self.cluster.names if each != name])
        for _ in range(2):
            self.chance.choice((self.kill, self.restart))(self.chance.choice((name, *self.cluster.names)))
            self.cluster.run_ms(self.chance.choice((2_000, 11_000)))
        self.cluster.heal()

    def restart(self, name: str) -> None:
        self.cluster.stop(name)
        self.cluster.restart(name)

    # --- checks

    def check_cluster(self) -> None:
        """Check the traffic."""
        cluster = self.cluster
        for topic in TOPICS:
            self.links.sent_bytes.clear()
            for name in cluster.names:
                cluster.at(name, partial(bus.broadcast, topic, (None, 0, LONG_PADDING)))
            cluster.run_ms(500)
            for name in cluster.names:
                if self.is_routed[cluster.node(name)] and not cluster.at(name, partial(bus.subscribers, topic)):
                    assert self.links.sent_bytes[name] < len(LONG_PADDING), f"unwanted traffic: {name} gets {topic}"

    def check_start(self) -> None:
        if link.GAP_KEYS_MAX == 1:
            return  # a full link then reports no count
        for subscriber in self.subscribers:
            unknown_gaps = [item for _, item in subscriber.got if type(item) is zc.Lagged and item.count == 0]
            is_right = not unknown_gaps or subscriber.may_be_skipped
            assert is_right, f"false alarm: {subscriber.name} got {unknown_gaps[0]} in its grace period"

    def is_owed(self, subscriber: Subscriber, stream: Stream, number: int) -> bool:
        """Whether the manual promises a broadcast, or its Lagged, to a subscription that existed at the time."""
        node, origin = subscriber.node, self.origins[stream]
        met_s = self.met_s.get((node, origin.name, origin.incarnation), inf)
        if node is origin or self.sent[stream][number] > met_s + 1:
            return True
        if met_s == inf:
            witnesses = [each for each, *peer in self.met_s if peer == [origin.name, origin.incarnation]]
            was_starting = self.sent[stream][-1] < self.started_s[node] + STARTING_S
            return any(map(self.is_running, witnesses)) and not was_starting
        return self.started_s[node] <= self.started_s[origin] or met_s >= self.started_s[node] + STARTING_S

    def check(self, subscriber: Subscriber, healthy_s: float) -> None:
        name = f"{subscriber.name} of {subscriber.topic}"
        owed = {
            stream: [number for number in numbers if self.is_owed(subscriber, stream, number)]
            for stream, numbers in subscriber.owed.items()
        }
        reception = Reception(name, self.sent, owed)
        addressed = subscriber.owed if subscriber.topic == GROUP else None
        reception.check_order_and_gaps(subscriber.got, subscriber.matches, addressed)
        if subscriber.has_ended or not self.is_running(subscriber.node):
            return
        reception.check_end(healthy_s)
        self.check_counts(subscriber)

    def check_counts(self, subscriber: Subscriber) -> None:
        counts = [item.count for _, item in subscriber.got if type(item) is zc.Lagged]
        received = {item for _, item in subscriber.got if type(item) is not zc.Lagged}
        sent_count = sum(len(times) for stream, times in self.sent.items() if subscriber.matches(stream[1]))
        owed = {(stream, number) for stream, numbers in subscriber.owed.items() for number in numbers}
        is_exact = not self.has_lost_session and 0 not in counts
        lost_min = len(owed - received) if is_exact else 0
        lost_max = sent_count - len(received)
        problem = f"wrong count: {subscriber.name} lost {lost_min} to {lost_max}, and was told of {sum(counts)}"
        assert lost_min <= sum(counts) <= lost_max, problem

    def is_running(self, node: zc.Node) -> bool:
        return any(self.cluster.node(name) is node for name in self.cluster.running)


def run_seed(seed: int, *, prints: bool = False, kind: type[Campaign] = Campaign) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(link, "PUBLISHER_BYTES_MAX", PUBLISHER_BYTES_MAX)
        patch.setattr(link, "EXCUSED_BYTES_MAX", PUBLISHER_BYTES_MAX * (3 if seed % 2 else 1))
        patch.setattr(interest, "EARLY_FILTERS_MAX", 2 if seed % 3 else interest.EARLY_FILTERS_MAX)
        patch.setattr(link, "GAP_KEYS_MAX", 1 if seed % 5 == 4 else link.GAP_KEYS_MAX)
        links = SlowLinks(patch)
        with kind.simulation(seed, patch) as cluster:
            campaign = kind(cluster, links, seed)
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
