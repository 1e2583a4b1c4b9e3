"""Campaign of the Bus: all of its options together, under the faults and with the checks of broadcast_faults.py.

Each node has an AsyncBus, and beside it a plain PubSub, a routed one, or none. All prices are retained. The news are
also shared by a queue, which has lasting members on two nodes, and changing ones on all. The further checks:

    latest     the numbers increase, and the last one arrives
    retain     a value comes again only after a gap, and never after a newer one; in the end all have the current ones
    queue      no message is handled twice, and a member gets Lagged for each that is lost
    service    no request runs twice
    graceful   each third seed has only rolling restarts: no Lagged, no lost message of the queue, no failed request

    python -m tests.simulation.bus.bus_faults SEED          one seed, with its trace
    python -m tests.simulation.bus.bus_faults FIRST END     a range of seeds
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from typing import Any

import zmqcluster as zc
from tests.simulation.bus import broadcast_faults
from tests.simulation.bus.broadcast_faults import PATTERN, TOPICS, Campaign, Subscriber
from tests.simulation.bus.broadcast_faults import bus as pubsub
from tests.simulation.durable.campaigns import run_command
from tests.support.bus.broadcast_checks import Stream
from tests.support.nodes.slow_links import SlowLinks
from zmqcluster.runtime.lifecycle.phase import phase_of
from zmqcluster.testing import Simulation

__all__ = ["run_seed", "run_seeds"]

NEWS = "news"
FIXED = "prices.fixed"  # published once by each node
PADDINGS = [b"x" * size for size in (0, 0, 0, 0, 500, 20_000, 70_000)]
OVERTAKING_S_MAX = 0.3  # by so much, the message of one publisher may pass that of another
OPTIONS: dict[str, dict[str, Any]] = {
    "plain": {},
    "typed": {"kind": tuple[tuple[str, str], int, bytes]},
    "short": {"backlog_max": 3},
    "latest": {"latest": True},
    "queue": {"queue": "editors"},
}


@dataclass
class Reader(Subscriber):
    """A subscription of a Bus. ``history`` is ``got`` with the retained values: (stream, number, retained)."""

    option: str = "plain"
    history: list[Any] = field(default_factory=list)


def is_stopping() -> bool:
    return phase_of(zc.node().scheduler) == "stopping"


class BusCampaign(Campaign):
    def __init__(self, cluster: Simulation, links: SlowLinks, seed: int) -> None:
        super().__init__(cluster, links, seed)
        self.is_graceful = seed % 3 == 0
        self.pause_s_max = 0.3 if self.is_graceful else self.chance.choice((0.5, 0.5, 8))  # a quiet cut causes no gap
        self.options = self.chance.choice([list(OPTIONS)] * len(OPTIONS) + [[each] for each in OPTIONS])
        self.paddings = PADDINGS[:-2] if self.is_graceful else PADDINGS  # the links have small bounds here
        self.runs: Counter[int] = Counter()
        self.request_numbers = count()
        self.errors: list[Exception] = []

    # --- the program of each node

    async def program(self) -> None:
        node = zc.node()
        self.started_s[node] = self.cluster.loop.time()
        node.watch(partial(self.on_node_event, node))
        host = node.name.partition("@")[0]
        name = f"{host}{node.incarnation}"
        is_routed = self.chance.choice((None, None, True, False))
        if is_routed is not None:
            await zc.Supervisor.start_link([zc.PubSub(pubsub.scope, routed=is_routed)])
            zc.spawn_link(self.listen, f"{name}.listener")
            zc.spawn_link(self.keep_publishing, f"{name}.pubsub", None)
        async with zc.AsyncBus(pubsub.scope) as bus:
            await self.publish_one(f"{name}.bus", FIXED, bus)
            if host in ("a", "b"):
                await bus.serve("work", self.work, concurrency=2)
                zc.spawn(self.read_bus, bus, f"{name}.lasting", "queue", None)
            zc.spawn(self.read_bus, bus, f"{name}.lasting", self.chance.choice(self.options), None)
            for _ in range(2):
                zc.spawn(self.change_readers, bus, f"{name}.changing")
            zc.spawn_link(self.keep_publishing, f"{name}.bus", bus)
            zc.spawn_link(self.keep_requesting, bus)
            await zc.forever()

    async def listen(self, name: str) -> None:
        topic = self.chance.choice(TOPICS)
        with suppress(zc.ServerExited):  # the node stops
            async with pubsub.listen(topic) as messages:
                await self.read(Subscriber(name, zc.node(), topic, messages.pid), messages.__anext__, None)

    async def change_readers(self, bus: zc.AsyncBus, name: str) -> None:
        while self.is_changing and not is_stopping():
            await self.read_bus(bus, name, self.chance.choice(self.options), self.chance.choice((0.01, 1, 4, 15)))
            await asyncio.sleep(self.chance.choice((0, 0.5, 3, 6)))

    async def read_bus(self, bus: zc.AsyncBus, name: str, option: str, duration_s: float | None) -> None:
        now_s = self.cluster.loop.time
        topic = NEWS if option == "queue" else self.chance.choice((*TOPICS, PATTERN, PATTERN))
        reader = Reader(f"{name}.{option}", zc.node(), topic, zc.self(), option=option)
        work_s = {"queue": 0.03, "short": 0.03, "latest": 0.1}.get(option, 0)
        until_s = now_s() + (duration_s or inf)

        def on_lagged(gap: zc.Lagged) -> None:
            reader.got.append((now_s(), gap))
            reader.history.append(gap)

        try:
            async with bus.subscribe(topic, on_lagged=on_lagged, **OPTIONS[option]) as messages:
                self.subscribers.append(reader)
                while now_s() < until_s or not self.is_changing:
                    with suppress(TimeoutError):
                        message = await messages.get(duration_s if self.is_changing else None)
                        await asyncio.sleep(work_s)
                        reader.history.append((*message.value[:2], message.retained))
                        if not message.retained:
                            reader.got.append((now_s(), message.value[:2]))
                reader.has_ended = True
        except (zc.UsageError, zc.NoConnectionError):
            reader.has_ended = is_stopping()  # otherwise the checks find it deaf

    async def keep_publishing(self, publisher: str, bus: zc.AsyncBus | None) -> None:
        while True:
            for _ in range(self.chance.choice((1, 1, 3, 12))):
                if self.is_publishing and not is_stopping():
                    await self.publish_one(publisher, self.chance.choice(TOPICS), bus)
            await asyncio.sleep(self.chance.uniform(0.05, self.pause_s_max))

    async def publish_one(self, publisher: str, topic: str, bus: zc.AsyncBus | None) -> None:
        stream = (publisher, topic)
        number = len(self.sent[stream])
        value = (stream, number, self.chance.choice(self.paddings))
        subscribers = [each for each in self.subscribers if each.matches(topic) and not each.has_ended]
        self.origins[stream] = zc.node()
        self.sent[stream].append(self.cluster.loop.time())
        if bus is not None:
            await bus.publish(topic, value, retain=topic != NEWS)
        else:
            try:
                pubsub.broadcast(topic, value)
            except zc.LinkBusy:
                self.sent[stream].pop()
                return
        for subscriber in subscribers:
            subscriber.owed[stream].append(number)

    async def work(self, number: int) -> int:
        self.runs[number] += 1
        await asyncio.sleep(0.05)
        return number

    async def keep_requesting(self, bus: zc.AsyncBus) -> None:
        while self.is_changing and not is_stopping():
            try:
                await bus.request("work", next(self.request_numbers), timeout_s=5)
            except zc.ClusterError as error:
                if not is_stopping():
                    self.errors.append(error)
            await asyncio.sleep(0.5)

    # --- faults

    def choose_faults(self) -> list[Callable[[str], None]]:
        if self.is_graceful:
            return [self.restart_and_join]
        return super().choose_faults()

    def restart_and_join(self, name: str) -> None:
        self.restart(name)
        self.cluster.run_ms(1_500)

    # --- checks

    def check_start(self) -> None:
        for each in self.subscribers:
            has_gap = any(type(item) is zc.Lagged for _, item in each.got)
            assert not has_gap or each.name.endswith("short"), f"false alarm: {each.name} of {each.topic}"

    def check(self, subscriber: Subscriber, healthy_s: float) -> None:
        if not isinstance(subscriber, Reader):
            super().check(subscriber, healthy_s)
            return
        if subscriber.option == "queue":
            return
        if subscriber.option in ("plain", "typed"):
            super().check(subscriber, healthy_s)
        elif subscriber.option == "short":
            super().check(subscriber, inf)
        last = self.check_history(subscriber)
        if not subscriber.has_ended and self.is_running(subscriber.node):
            self.check_current_values(subscriber, last, healthy_s)

    def check_counts(self, subscriber: Subscriber) -> None:
        if not subscriber.name.endswith("short"):  # that also counts the retained values that it drops
            super().check_counts(subscriber)

    def check_history(self, reader: Reader) -> dict[Stream, int]:
        """Return the last number of each stream."""
        last: dict[Stream, int] = {}
        since_gap: set[Stream] = set()
        for item in reader.history:
            if type(item) is zc.Lagged:
                since_gap.clear()
                continue
            stream, number, is_retained = item
            assert number >= last.get(stream, 0), f"stale: {reader.name} got {item} after {last[stream]}"
            may_repeat = is_retained and stream not in since_gap
            assert number != last.get(stream) or may_repeat, f"repeated: {reader.name} got {item} again"
            last[stream] = number
            since_gap.add(stream)
        return last

    def check_current_values(self, reader: Reader, last: dict[Stream, int], healthy_s: float) -> None:
        for topic in filter(reader.matches, (*TOPICS, FIXED)):
            streams = [each for each in self.sent if each[1] == topic and self.sent[each]]
            current = [each for each in streams if last.get(each) == len(self.sent[each]) - 1]
            running = [each for each in streams if self.is_running(self.origins[each])]
            retained = [each for each in running if each[0].endswith(".bus") and topic != NEWS]
            if reader.option == "latest":  # one publisher's value replaces another's
                newest_s = max(self.sent[each][-1] for each in streams)
                if newest_s > healthy_s:
                    current = [each for each in current if self.sent[each][-1] > newest_s - OVERTAKING_S_MAX]
                is_due = retained or newest_s > healthy_s
                assert current or not is_due, f"not current: {reader.name} lacks the last of {topic}"
                continue
            for stream in retained:
                # A message of the node's PubSub to that topic may have been the newer one.
                is_shared = (stream[0].replace(".bus", ".pubsub"), topic) in last
                assert stream in current or is_shared, f"not current: {reader.name} lacks the last of {stream}"

    def check_cluster(self) -> None:
        self.check_queue()
        assert set(self.runs.values()) == {1}, "a request has run twice"
        if self.is_graceful:
            self.check_start()
            assert not self.errors, f"failed request: {self.errors[0]!r}"

    def check_queue(self) -> None:
        members = [each for each in self.subscribers if each.name.endswith("queue")]
        got = [entry for each in members for entry in each.got]
        handled = Counter(item for _, item in got if type(item) is not zc.Lagged)
        assert max(handled.values()) == 1, f"handled twice: {handled.most_common(1)}"
        lagged_s = max((time_s for time_s, item in got if type(item) is zc.Lagged), default=-inf)
        for member in members:
            has_survived = not member.has_ended and self.is_running(member.node)
            if not has_survived and not (self.is_graceful and ".lasting" in member.name):
                continue
            for stream, numbers in member.owed.items():
                for number in numbers:
                    is_lost = (stream, number) not in handled and self.is_owed(member, stream, number)
                    is_reported = lagged_s >= self.sent[stream][number]
                    assert not is_lost or is_reported, f"silent loss: the queue lacks {number} of {stream}"


def run_seed(seed: int, *, prints: bool = False) -> None:
    broadcast_faults.run_seed(seed, prints=prints, kind=BusCampaign)


def run_seeds(seeds: Iterable[int]) -> None:
    for seed in seeds:
        run_seed(seed)


if __name__ == "__main__":
    run_command(run_seed)
