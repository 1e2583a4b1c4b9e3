"""A campaign of restarts and moves: a server that subscribes in ``init`` gets each message once, or a gap.

The seed draws the kind of server, its subscription, and a series of crashes, deploys and kills of the nodes a, b and c.
Two other nodes publish meanwhile. With some seeds each also retains a rate, which must precede its later messages.
"""

import asyncio
import random
from collections import Counter

import pytest

import zmqcluster as zc
from tests.simulation.planted_bugs import search_from
from tests.support.bus.queue_world import ObservedStore
from zmqcluster.bus.handlers.kept_handler import KeptHandler
from zmqcluster.bus.retained import RetainedValues
from zmqcluster.bus.subscriptions.backlog import Backlog
from zmqcluster.testing import Simulation

pytestmark = pytest.mark.usefixtures("quiet")

HOSTS = ["a", "b", "c"]
PUBLISHERS = ["p", "q"]
STEPS_COUNT = 8

bus = zc.AsyncBus("campaign")


class Listening:
    run = None

    async def init(self):
        run = self.run
        run.servers.append(zc.self())
        await asyncio.sleep(run.init_s)
        self.rates = {}
        if run.rates == "before":
            await bus.on("t.rates.*", self.set_rate)
        await bus.on("t.>" if run.rates == "pattern" else "t.orders", self.take, on_lagged=self.on_gap, queue=run.queue)
        if run.rates == "after":
            await bus.on("t.rates.*", self.set_rate)
        await bus.serve("s", self.ping)

    @zc.cast
    async def take(self, message):
        if message.topic != "t.orders":
            self.rates[message.topic] = message.value
            return
        publisher, number, is_bad, rate = message.value
        self.run.taken.append((publisher, number))
        if self.rates.get(f"t.rates.{publisher}", -1) < rate:
            self.run.too_early.append((publisher, number))
        if self.run.work_s:
            await asyncio.sleep(self.run.work_s)
        if is_bad:
            raise ZeroDivisionError

    @zc.cast
    def set_rate(self, message):
        self.rates[message.topic] = message.value

    @zc.cast
    def on_gap(self, gap):
        self.run.gaps.append(gap)

    @zc.call
    def ping(self):
        pass

    @zc.cast
    def crash(self):
        raise ZeroDivisionError


class Listener(Listening, zc.GenServer):
    pass


class DurableListener(Listening, zc.GenServer, durable="campaign.listeners"):
    total: int = 0


class Nest(zc.Supervisor):
    children = (Listener,)


class Run:
    def __init__(self, seed):
        self.random = draw = random.Random(seed)
        self.kind = draw.choice(["singleton", "redistributed", "nested", "worker", "sharded"])
        self.queue = draw.choice([None, None, "g"])
        self.wait = draw.choice([False, True])
        self.init_s = draw.choice([0, 0, 0.3])
        self.work_s = draw.choice([0, 0, 0.005])
        self.bad_share = draw.choice([0, 0.02, 0.1])
        self.may_kill = draw.random() < 0.25
        self.rates = random.Random(-seed - 1).choice([None, "before", "after", None if self.queue else "pattern"])
        self.title = f"seed {seed}: " + ", ".join(f"{name}={each}" for name, each in list(vars(self).items())[1:])
        self.servers, self.taken, self.gaps, self.sent = [], [], [], []
        self.too_early = []
        self.is_publishing = True
        self.has_killed = False

    async def host(self):
        if self.kind in ("worker", "sharded"):
            children = [zc.Workers(DurableListener, shards=4 if self.kind == "sharded" else None, start=["k"])]
        else:
            hosts = zc.ClusterSupervisor("hosts", redistribute=self.kind == "redistributed")
            children = [hosts, zc.Singleton(hosts, "listener", Nest if self.kind == "nested" else Listener)]
        await zc.Supervisor.start_link([bus, *children])
        await zc.forever()

    async def publish(self, name):
        number, rate = 0, -1
        while self.is_publishing:
            if self.rates and (rate < 0 or self.random.random() < 0.1):
                rate += 1
                await bus.publish(f"t.rates.{name}", rate, retain=True)
                await asyncio.sleep(0.05)  # two handlers of a running instance have no order between them
            for _ in range(self.random.choice([1, 1, 5])):
                order = (name, number, self.random.random() < self.bad_share, rate)
                await bus.publish("t.orders", order, wait=self.wait)
                self.sent.append((name, number))
                number += 1
            await asyncio.sleep(0.15)

    def disturb(self, cluster):
        running = [each for each in HOSTS if each in cluster.running]
        stopped = [each for each in HOSTS if each not in running]
        action = self.random.choice(["crash", "deploy", "deploy", "kill" if self.may_kill else "deploy"])
        if action == "crash":
            cluster.run_on("p", lambda: Listener.at(self.servers[-1]).crash())
        elif len(running) == 1 or (stopped and self.random.random() < 0.5):
            cluster.start(self.random.choice(stopped), self.host)
        elif action == "kill":
            self.has_killed = True
            cluster.crash(self.random.choice(running))
            cluster.run_ms(10_000)
        else:
            cluster.stop(self.random.choice(running))
        cluster.run_ms(self.random.choice([2_000, 3_000]))

    def check(self):
        repeated = [each for each, count in Counter(self.taken).items() if count > 1]
        assert not repeated, f"repeated: {repeated[:5]}, {self.title}"
        for name in PUBLISHERS if self.queue is None else ():
            numbers = [number for publisher, number in self.taken if publisher == name]
            assert numbers == sorted(numbers), f"out of order, {self.title}"
        assert self.has_killed or not self.too_early, f"before its rate: {self.too_early[:5]}, {self.title}"
        missing = sorted(set(self.sent) - set(self.taken))
        assert not missing or self.gaps, f"silent loss: {missing[:5]}, {self.title}"
        assert self.has_killed or not missing, f"lost: {missing[:5]}, {self.title}"
        is_interruptible = self.work_s > 0  # a move may stop the server during a message
        assert self.has_killed or is_interruptible or not self.gaps, f"needless gap: {self.gaps}, {self.title}"
        assert set(self.sent[-3:]) <= set(self.taken), f"stuck, {self.title}"


def run_seed(seed, monkeypatch):
    run = Run(seed)
    monkeypatch.setattr(Listening, "run", run)
    with Simulation(seed, HOSTS + PUBLISHERS, timing=zc.Timing.lan(), store=ObservedStore()) as cluster:
        for name in PUBLISHERS:
            cluster.start(name)
        for name in HOSTS[:2]:
            cluster.start(name, run.host)
        cluster.run_ms(12_000)
        for name in PUBLISHERS:
            cluster.spawn(name, run.publish, name)
        for _ in range(STEPS_COUNT):
            run.disturb(cluster)
        cluster.run_ms(10_000 if run.has_killed else 2_000)
        run.is_publishing = False
        cluster.run_ms(10_000)
        run.check()


@pytest.mark.seeds([*range(40), 134])
def test_restarts_and_moves_lose_nothing_silently(seeds, monkeypatch):
    for seed in seeds:
        run_seed(seed, monkeypatch)


def forgets_the_positions(backlog, _, earlier_s, resume=Backlog.resume):
    resume(backlog, {}, earlier_s)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "problem", "seed"),
    [
        (Backlog, "resume", lambda *_: None, "^silent loss", 0),
        (Backlog, "resume", forgets_the_positions, "^repeated", 0),
        (KeptHandler, "give_up", lambda _: 0, "^silent loss", 0),
        (RetainedValues, "_replaced_after", lambda *_: {}, "^before its rate", 0),
        (KeptHandler, "_siblings", lambda _: [], "^before its rate", 0),
    ],
)
@pytest.mark.always
def test_planted_bug_is_found(owner, name, bug, problem, seed, monkeypatch):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each, monkeypatch)
