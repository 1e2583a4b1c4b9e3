"""Campaign of the Bus: all of its options together, under the faults of broadcast_faults.py, pauses and late starts.

Each node has an AsyncBus, and beside it a plain PubSub, a routed one, or none. All prices are retained. The news are
also shared by a queue, which has lasting members on two nodes, and changing ones on all. The seed draws
``history_bytes``, ``replay_s`` and ``past_s``, and one of three kinds of run:

    rolling   only rolling restarts: no gap at all, no lost message of the queue, and no failed request
    brief     starts, resets, and cuts and pauses of up to 5 s, with what the history keeps: no gap in a topic of a Bus
    rough     also kills, slow links, long cuts, small histories, and long or invalid messages

The subscriptions of the Buses have the checks of tests/support/bus/delivery_checks.py, and the listeners of the PubSubs
those of broadcast_faults.py. No request may run twice. bus_features.py adds several topics, headers, handlers, streams,
cancelled requests, watchers and waiting publishers to this load.

With each third seed the programs are *quiet*: most of them are Buses of one host, and all rest for minutes before each
fault, so that they no longer watch each other. In a rest no session may end, and no warning be logged. Their nodes
stop as those that a Bus has started, also during an outage, and a close that succeeds must have delivered.

    python -m tests.simulation.bus.bus_faults SEED          one seed, with its trace
    python -m tests.simulation.bus.bus_faults FIRST END     a range of seeds
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import count
from logging.handlers import BufferingHandler
from math import inf
from typing import Any

import pytest

import zmqcluster as zc
from tests.simulation.bus import broadcast_faults
from tests.simulation.bus.broadcast_faults import (
    CLIENT,
    LATENCIES_MS,
    NODES,
    PATTERN,
    PUBLISHER_BYTES_MAX,
    TOPICS,
    Campaign,
    Subscriber,
)
from tests.simulation.bus.broadcast_faults import bus as pubsub
from tests.simulation.bus.bus_features import Features, draw_features
from tests.simulation.durable.campaigns import run_command
from tests.support.bus.broadcast_checks import Stream
from tests.support.bus.delivery_checks import Checks
from tests.support.bus.delivery_record import Arrival, Gap, Life, Published, Session, Span, Subscription
from tests.support.bus.quiet_simulation import QuietSimulation, let_clients_use_ipc
from tests.support.bus.service_load import is_planned
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.stopping import BusRules
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.testing import Simulation

KINDS = ("rough", "brief", "rough", "rolling", "rough", "brief", "rough")
NEWS = "news"
FIXED = "prices.fixed"  # published once by each node
SHORT_PADDINGS = [b"x" * size for size in (0, 0, 0, 0, 500)]  # the links have small bounds here
LONG_PADDINGS = [*SHORT_PADDINGS * 4, *(b"x" * size for size in (20_000, 20_000, 20_000, 70_000, 70_000, 200_000))]
HISTORY_BYTES = 8 * 2**20
CALM_S = 0.75  # six round trips at the longest latency
BRIEF_MS = (500, 2_500, 5_000)
OPTIONS: dict[str, dict[str, Any]] = {
    "plain": {},
    "typed": {"kind": tuple[tuple[str, str], int, bytes]},
    "short": {"backlog_max": 3},
    "latest": {"latest": True},
    "queue": {"queue": "editors"},
}

ALL = (*NODES, CLIENT)
QUIET_LAYOUTS = (  # the nodes that share a host, those that a Bus has started, and the clients
    (ALL, ALL, (CLIENT,)),
    (ALL, ALL, ("b", "c", CLIENT)),
    (("a", "b", CLIENT), ALL, ("b", CLIENT)),
    (ALL, ("a", "b", CLIENT), ("b", CLIENT)),
)
SETTLING_MS = 20_000  # by then the last reader has left its block, and the last fault has been reported
CUT_S = 5
RESTS_MS = (45_000, 70_000, 150_000)


def is_stopping() -> bool:
    return phase_of(zc.node().scheduler) == "stopping"


class BusCampaign(Campaign):
    draw_features = staticmethod(draw_features)

    def __init__(self, cluster: Simulation, links: SlowLinks, seed: int) -> None:
        super().__init__(cluster, links, seed)
        choice = self.chance.choice
        self.kind = KINDS[seed % len(KINDS)]
        is_rough = self.kind == "rough"
        self.pause_s_max = 0.3 if self.kind == "rolling" else choice((0.5, 2, 2, 8))
        self.options = choice([list(OPTIONS)] * len(OPTIONS) + [[each] for each in OPTIONS])
        self.paddings = choice((SHORT_PADDINGS, LONG_PADDINGS)) if is_rough else SHORT_PADDINGS
        self.histories_bytes = (HISTORY_BYTES, HISTORY_BYTES, 100_000, 2_000, 0) if is_rough else (HISTORY_BYTES,)
        self.replays_s = (0, 10, 10, 300) if is_rough else (10, 10, 300)
        self.invalid_share = choice((0, 0, 0.02)) if is_rough else 0
        # A PubSub that broadcasts brings gaps for the whole scope, which would excuse false alarms.
        self.has_pubsub_publishers = self.kind != "brief" and self.chance.random() < 0.3
        self.lives: dict[tuple[str, int], Life] = {}  # by node and incarnation
        self.subscriptions: list[Subscription] = []
        self.lasting_members: list[Subscription] = []
        self.published: dict[Stream, list[Published]] = defaultdict(list)
        self.slow_since_s: dict[str, float] = {}
        self.runs: Counter[int] = Counter()
        self.numbers = count()
        self.errors: list[Exception] = []  # of requests
        self.reader_errors: list[Exception] = []
        self.has_load = asyncio.Event()  # cleared in a rest
        self.has_load.set()
        self.features = Features(self, self.draw_features(seed), seed)
        self._now_s = 0.0

    def now_s(self) -> float:
        """The virtual time, but never the same twice, so that the record has the order of one instant."""
        self._now_s = max(self.cluster.loop.time(), self._now_s + 1e-9)
        return self._now_s

    def life_of(self, node: zc.Node) -> Life:
        return self.lives[node.name, node.incarnation]

    def note(self, life: Life, *event: object) -> None:
        life.events.append([self.now_s(), *event])

    def is_closing(self) -> bool:
        return self.life_of(zc.node()).closing_s < inf

    # --- the program of each node

    def on_start(self, node: zc.Node) -> None:
        program = node.name.partition("@")[0]
        label = f"{program}{node.incarnation}"
        history_bytes = self.chance.choice(self.histories_bytes)
        self.lives[node.name, node.incarnation] = Life(label, self.now_s(), history_bytes, node.name, program)
        self.started_s[node] = self.cluster.loop.time()
        node.watch(partial(self.on_node_event, node))

    def on_node_event(self, node: zc.Node, event: Any) -> None:
        super().on_node_event(node, event)
        sessions = self.life_of(node).sessions
        if isinstance(event, zc.NodeDown):
            for peer, of_peer in sessions.items():
                if peer.name == event.node and of_peer[-1].down_s == inf:
                    of_peer[-1].down_s = self.now_s()
                    of_peer[-1].has_goodbye = event.reason == "left"
        elif connection := node.scheduler.connection_to(event.node):
            sessions[self.lives[event.node, connection.incarnation]].append(Session(self.now_s()))

    async def program(self) -> None:
        life = self.life_of(zc.node())
        is_routed = self.chance.choice((None, None, True, False))
        if is_routed is not None:
            await zc.Supervisor.start_link([zc.PubSub(pubsub.scope, routed=is_routed)])
            zc.spawn_link(self.listen, f"{life}.listener")
            if self.has_pubsub_publishers:
                zc.spawn_link(self.keep_publishing, life, None)
        async with zc.AsyncBus(pubsub.scope, history_bytes=life.history_bytes) as bus:
            await self.publish_one(life, FIXED, bus)
            serves = life.name.startswith(("a@", "b@"))
            if serves:
                await bus.serve("work", self.work, concurrency=2)
                zc.spawn(self.read_bus, bus, "queue", None)
            zc.spawn(self.read_bus, bus, self.chance.choice(self.options), None)
            for _ in range(2):
                zc.spawn(self.change_readers, bus)
            zc.spawn_link(self.keep_publishing, life, bus)
            zc.spawn_link(self.keep_requesting, bus)
            self.features.start(life, bus, serves=serves)
            await zc.forever()

    async def sleep(self, duration_s: float) -> None:
        """Sleep, and on through a rest."""
        await asyncio.sleep(duration_s)
        await self.has_load.wait()

    async def listen(self, name: str) -> None:
        topic = self.chance.choice(TOPICS)
        with suppress(zc.ServerExited):  # the node stops
            async with pubsub.listen(topic) as messages:
                self.note(self.life_of(zc.node()), "listening", topic)
                await self.read(Subscriber(name, zc.node(), topic, messages.pid), messages.__anext__, None)

    async def change_readers(self, bus: zc.AsyncBus) -> None:
        while self.is_changing and not is_stopping():
            await self.read_bus(bus, self.chance.choice(self.options), self.chance.choice((0.01, 1, 4, 15)))
            await self.sleep(self.chance.choice((0, 0.5, 3, 6)))

    async def read_bus(self, bus: zc.AsyncBus, option: str, duration_s: float | None) -> None:
        choice = self.chance.choice
        if option == "queue":
            topics, replay_s, past_s = [NEWS], 10, 0
            arguments = OPTIONS[option]
        else:
            topics = self.features.draw_topics(choice((*TOPICS, PATTERN, PATTERN)))
            replay_s, past_s = choice(self.replays_s), choice((0, 0, 3, 60))
            arguments = {**OPTIONS[option], "replay_s": replay_s, "past_s": past_s}
        subscription = Subscription(self.life_of(zc.node()), topics, option, replay_s, past_s, self.now_s())

        def on_lagged(gap: zc.Lagged) -> None:
            subscription.got.append(Gap(self.now_s(), gap.count, gap.publisher, gap.cause))

        read = self.features.handle if self.features.draws_handler() else self.read_in_loop
        await self.until_closed(partial(read, bus, subscription, {**arguments, "on_lagged": on_lagged}, duration_s))

    async def until_closed(self, work: Callable[[], Awaitable[None]]) -> None:
        """Record any error other than that of a Bus that has closed."""
        try:
            await work()
        except Exception as error:
            if not (is_stopping() and isinstance(error, zc.UsageError | zc.NoConnectionError)):
                self.reader_errors.append(error)

    async def read_in_loop(
        self, bus: zc.AsyncBus, subscription: Subscription, options: dict[str, Any], duration_s: float | None
    ) -> None:
        until_s = subscription.asked_s + (duration_s or inf)
        async with bus.subscribe(subscription.topics, **options) as messages:
            self.on_entered(subscription, duration_s)
            while self.now_s() < until_s or not self.is_changing:
                with suppress(TimeoutError):
                    message = await messages.get(duration_s if self.is_changing else None)
                    await asyncio.sleep(self.on_message(subscription, message))
            subscription.left_s = self.now_s()

    def on_entered(self, subscription: Subscription, duration_s: float | None) -> None:
        subscription.entered_s = self.now_s()
        if subscription not in self.subscriptions:
            self.subscriptions.append(subscription)
        if subscription.option == "queue" and duration_s is None:
            self.lasting_members.append(subscription)

    def on_message(self, subscription: Subscription, message: zc.Message[Any]) -> float:
        """Return how long its reader works on it."""
        if subscription.option == "queue" and subscription not in self.subscriptions:
            self.subscriptions.append(subscription)  # a handler runs before ``on`` returns, which a close may prevent
        stream, number, _ = message.value
        attributes = (message.retained, message.publisher, message.number, message.time_s, message.headers)
        subscription.got.append(Arrival(self.now_s(), self.published[stream][number], *attributes))
        return {"queue": 0.03, "short": 0.03, "latest": 0.1}.get(subscription.option, 0)

    async def keep_publishing(self, life: Life, bus: zc.AsyncBus | None) -> None:
        while True:
            for _ in range(self.chance.choice((1, 1, 3, 12))):
                if self.is_publishing and not is_stopping():
                    await self.publish_one(life, self.chance.choice(TOPICS), bus)
            await self.sleep(self.chance.uniform(0.05, self.pause_s_max))

    async def publish_one(self, life: Life, topic: str, bus: zc.AsyncBus | None) -> None:
        caller = "pubsub" if bus is None else "bus"
        stream = (f"{life}.{caller}", topic)
        number = len(self.sent[stream])
        padding = self.chance.choice(self.paddings)
        message = Published(life, caller, next(self.numbers), topic, len(padding), self.now_s())
        message.is_of_pubsub = bus is None
        if bus is not None:
            message.headers = self.features.draw_headers(message.serial)
            message.padding_bytes += sum(len(f"{name}{text}".encode()) for name, text in message.headers.items())
        message.is_retained = bus is not None and topic != NEWS
        message.is_valid = self.chance.random() >= self.invalid_share
        value = (stream, number, padding if message.is_valid else [padding])
        listeners = [each for each in self.subscribers if each.matches(topic)]
        if bus is None:
            try:
                pubsub.broadcast(topic, value)
            except zc.LinkBusy:
                return  # nobody has got it
        self.origins[stream] = zc.node()
        self.sent[stream].append(self.cluster.loop.time())
        self.published[stream].append(message)
        life.published.append(message)
        if bus is not None:
            await bus.publish(topic, value, retain=message.is_retained, headers=message.headers or None)
        message.done_s = self.now_s()
        for listener in listeners:
            listener.owed[stream].append(number)

    async def work(self, number: int) -> int:
        self.runs[number] += 1
        await asyncio.sleep(0.05)
        return number

    async def keep_requesting(self, bus: zc.AsyncBus) -> None:
        while self.is_changing and not is_stopping():
            try:
                await bus.request("work", next(self.numbers), timeout_s=5)
            except zc.ClusterError as error:
                if not is_stopping():
                    self.errors.append(error)
            await self.sleep(0.5)

    # --- faults

    def start_nodes(self) -> None:
        cluster = self.cluster
        cluster.on_start = self.on_start
        cluster.run_ms(1)  # a message of the time 0 counts as one without a time
        if self.kind == "rolling" or self.chance.random() < 0.25:
            super().start_nodes()
            return
        cluster.weather(latency_ms=self.chance.choice(LATENCIES_MS))
        first, *others = self.chance.sample(cluster.names, len(cluster.names))
        cluster.start(first, self.program)
        for name in others:
            cluster.run_ms(self.chance.choice((0, 300, 3_000, 11_000)))
            self.start_late(name)
        cluster.run_ms(2_000)

    def start_late(self, name: str) -> None:
        """Start a node, perhaps while it is cut off or another is paused."""
        other = self.chance.choice(self.cluster.running)
        fault = self.chance.choice((None, partial(self.cut_off, name), partial(self.paused, other)))
        if fault is None:
            self.cluster.start(name, self.program)
            return
        with fault():
            self.cluster.start(name, self.program)
            self.cluster.run_ms(self.chance.choice(BRIEF_MS))
        self.recover()

    def choose_faults(self) -> list[Callable[[str], None]]:
        if self.kind == "rolling":
            return [self.restart_and_join]
        if self.kind == "brief":
            return [self.cut_briefly, self.cut_briefly, self.pause_briefly, self.reset_once, self.restart_and_join]
        return [*super().choose_faults(), self.pause]

    @contextmanager
    def disturbing(self, name: str) -> Iterator[None]:
        """Record a fault of the node, in each of its lives."""
        from_s = self.now_s()
        yield
        self.record_fault(name, Span(from_s, self.now_s()))

    def record_fault(self, name: str, span: Span) -> None:
        for life in self.lives.values():
            if life.name == self.cluster.full_name(name):
                life.faults.append(span)

    @contextmanager
    def cut_off(self, name: str) -> Iterator[None]:
        others = [each for each in self.cluster.names if each != name]
        with self.disturbing(name):
            self.cluster.cut([name], self.chance.sample(others, self.chance.choice((1, 3, 3))))
            yield
            self.cluster.heal()

    @contextmanager
    def paused(self, name: str) -> Iterator[None]:
        with self.disturbing(name):
            self.chance.choice((self.cluster.stall, self.cluster.block))(name)
            yield
            self.cluster.resume(name)

    def recover(self) -> None:
        """Two brief faults in a row would be a long one."""
        self.cluster.run_ms(4_000)

    def cut_briefly(self, name: str) -> None:
        with self.cut_off(name):
            self.cluster.run_ms(self.chance.choice(BRIEF_MS))
        self.recover()

    def pause_briefly(self, name: str) -> None:
        with self.paused(name):
            self.cluster.run_ms(self.chance.choice(BRIEF_MS))
        self.recover()

    def reset_once(self, name: str) -> None:
        self.reset(name)
        self.recover()

    def restart_and_join(self, name: str) -> None:
        self.restart(name)
        self.cluster.run_ms(1_500)

    def pause(self, name: str) -> None:
        with self.paused(name):
            self.cluster.run_ms(self.chance.choice((3_000, 12_000)))

    def block(self, name: str) -> None:
        with self.disturbing(name):
            super().block(name)

    def cut(self, name: str) -> None:
        with self.disturbing(name):
            super().cut(name)

    def reset(self, name: str) -> None:
        with self.disturbing(name):
            super().reset(name)

    def kill_while_cut_off(self, name: str) -> None:
        with self.disturbing(name):
            super().kill_while_cut_off(name)

    def restart_in_long_cut(self, name: str) -> None:
        with self.disturbing(name):
            super().restart_in_long_cut(name)

    def slow_down(self, name: str) -> None:
        self.slow_since_s.setdefault(name, self.now_s())
        super().slow_down(name)

    def drain(self) -> None:
        super().drain()
        for name, from_s in self.slow_since_s.items():
            self.record_fault(name, Span(from_s, self.now_s()))

    def kill(self, name: str) -> None:
        life = self.life_of(self.cluster.node(name))
        life.ended_s = self.now_s()
        life.has_crashed = True
        super().kill(name)

    def restart(self, name: str) -> None:
        life = self.life_of(self.cluster.node(name))
        life.closing_s = self.now_s()
        self.cluster.stop(name)
        life.ended_s = self.now_s()
        for each in self.subscriptions:
            if each.life is life and each.is_handler:
                each.left_s = min(each.left_s, life.closing_s)
                each.stopped_s = min(each.stopped_s, life.ended_s)
        self.cluster.restart(name)

    # --- checks

    def check_start(self) -> None:
        for each in self.subscribers:
            assert not any(type(item) is zc.Lagged for _, item in each.got), f"false alarm: {each.name} of {each.topic}"

    def check_counts(self, subscriber: Subscriber) -> None:
        """A listener that starts late is not told of all that came before."""
        owed = {
            stream: [number for number in numbers if self.is_owed(subscriber, stream, number)]
            for stream, numbers in subscriber.owed.items()
        }
        super().check_counts(replace(subscriber, owed=owed))

    def check_cluster(self) -> None:
        assert not self.reader_errors, f"failed reader: {self.reader_errors[0]!r}"
        checks = Checks(list(self.lives.values()), self.subscriptions, self.now_s(), CALM_S, PUBLISHER_BYTES_MAX // 2)
        checks.run()
        self.features.check(checks)
        assert set(self.runs.values()) == {1}, "a request has run twice"
        if self.kind != "rough":
            checks.check_no_gaps("plain", "typed", "latest")
            checks.check_queue(self.lasting_members)
        if self.kind == "rolling":
            self.check_start()
            checks.check_no_gaps("queue")
            assert not self.errors, f"failed request: {self.errors[0]!r}"


def layout_of(seed: int) -> tuple[tuple[str, ...], ...]:
    return random.Random(f"layout {seed}").choice(QUIET_LAYOUTS)


class QuietCampaign(BusCampaign):
    @classmethod
    def simulation(cls, seed: int, patch: pytest.MonkeyPatch) -> Simulation:
        host, of_buses, clients = layout_of(seed)
        nodes = [each for each in ALL if each not in clients]
        let_clients_use_ipc(patch)
        return QuietSimulation(seed, nodes, clients=clients, hosts=[host], of_buses=of_buses, timing=zc.Timing.lan())

    def record_fault(self, name: str, span: Span) -> None:
        super().record_fault(name, span)
        _, _, clients = layout_of(self.cluster.seed)
        for life in self.lives.values():
            if life.program in clients and name not in clients:
                life.relay_faults.append(span)

    def drain(self) -> None:
        """A slow link to a node also delays what it relays between clients."""
        super().drain()
        _, _, clients = layout_of(self.cluster.seed)
        relays_slow_since_s = [from_s for name, from_s in self.slow_since_s.items() if name not in clients]
        if len(clients) > 1 and relays_slow_since_s:
            for name in clients:
                self.record_fault(name, Span(min(relays_slow_since_s), self.now_s()))

    def choose_faults(self) -> list[Callable[[str], None]]:
        faults = super().choose_faults()
        if self.kind == "rough":
            faults += [self.restart_in_cut] * 3
        return [partial(self.rest_before, fault) for fault in faults]

    def on_start(self, node: zc.Node) -> None:
        super().on_start(node)
        _, of_buses, _ = layout_of(self.cluster.seed)
        if self.life_of(node).program in of_buses:
            rules = BusRules(may_be_alone=True, unreached_addresses=list, time_left_s=lambda: 60.0, dial_round_s=0.0)
            node.scheduler.node_local[BROADCAST_DRIVER].stopping.use_for_bus(rules)

    def restart(self, name: str) -> None:
        node = self.cluster.node(name)
        stopping = node.scheduler.node_local[BROADCAST_DRIVER].stopping
        super().restart(name)
        if stopping.is_of_bus:
            self.life_of(node).unreached = stopping.unreached

    def restart_in_cut(self, name: str) -> None:
        """The cut heals while the close waits, if it does."""
        cluster = self.cluster
        absent = self.chance.choice(cluster.names)
        from_s = self.now_s()
        cluster.cut([absent], [each for each in cluster.names if each != absent])
        cluster.loop.call_later(CUT_S, cluster.heal)
        cluster.run_ms(self.chance.choice((500, 2_500, 4_500)))
        self.restart(name)
        self.record_fault(absent, Span(from_s, from_s + CUT_S))
        cluster.run_ms(CUT_S * 1000)

    def rest_before(self, fault: Callable[[str], None], name: str) -> None:
        """The load returns as the fault begins, or some seconds later."""
        self.rest()
        self.cluster.loop.call_later(self.chance.choice((0, 0, 1, 4)), self.has_load.set)
        fault(name)
        self.cluster.eventually(self.has_load.is_set, 5_000)

    def rest(self) -> None:
        self.has_load.clear()
        self.cluster.run_ms(SETTLING_MS)
        self.drain()
        self.cluster.trace.add("all", "rest")
        since_s = self.now_s()
        overloads = self.overloads()
        with logged_warnings() as warnings:
            self.cluster.run_ms(self.chance.choice(RESTS_MS))
        for life in self.lives.values():
            for peer, sessions in life.sessions.items():
                assert not any(since_s < each.down_s < inf for each in sessions), f"lost in a rest: {peer} by {life}"
        # The line for a drop comes up to 10 s later, so the counts tell whether it has happened in the rest.
        assert self.overloads() == overloads, f"overload in a rest: from {overloads} to {self.overloads()}"
        warnings = [each for each in warnings if each.name != "zmqcluster.overload"]
        assert not warnings, f"warning in a rest: {warnings[0].getMessage()}"
        unwatched = self.cluster.node(CLIENT)._network.detector.watch_list.unwatched
        assert self.cluster.full_name("a") in unwatched, "watched in a rest: the fault would meet no quiet pair"

    def overloads(self) -> dict[str, list[tuple[str, str, int]]]:
        return {name: overload_counts(self.cluster.node(name).scheduler) for name in self.cluster.running}


@contextmanager
def logged_warnings() -> Iterator[list[logging.LogRecord]]:
    """Yield the list that gets them, although a campaign switches logging off."""
    handler = BufferingHandler(capacity=1_000_000)
    handler.setLevel(logging.WARNING)
    handler.addFilter(lambda record: not is_planned(handler.format(record)))
    disabled_level = logging.root.manager.disable
    logging.disable(logging.INFO)
    logging.root.addHandler(handler)
    try:
        yield handler.buffer
    finally:
        logging.root.removeHandler(handler)
        logging.disable(disabled_level)


def with_features(kind: type[BusCampaign], *names: str) -> type[BusCampaign]:
    """Return a campaign that has just these of bus_features.py with each seed."""
    return type(kind.__name__, (kind,), {"draw_features": staticmethod(lambda _: names)})


def run_seed(seed: int, *, prints: bool = False) -> None:
    broadcast_faults.run_seed(seed, prints=prints, kind=QuietCampaign if seed % 3 == 2 else BusCampaign)


def run_seeds(seeds: Iterable[int]) -> None:
    for seed in seeds:
        run_seed(seed)


if __name__ == "__main__":
    run_command(run_seed)
