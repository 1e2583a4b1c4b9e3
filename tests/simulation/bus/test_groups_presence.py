"""Groups, Presence and PubSub under random faults: views converge, and events and broadcasts arrive once and in order.

Members join, leave, update and end on all nodes. A subscriber on each node applies the events it receives, and must
arrive at the view of its node.
"""

import asyncio
import random
from collections import Counter
from functools import partial
from typing import Any

import pytest

from tests.simulation.faults import RandomFaults
from tests.simulation.supervisor.scenario import CONDITIONS, JOIN_MS_MAX, TIMING
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.groups.protocol.memberships import Joined, Left
from zmqcluster.cluster.groups.protocol.presences import PresenceDiff, Tracked
from zmqcluster.cluster.pubsub.handle import PubSub
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit as exit_process
from zmqcluster.runtime.process import forever, receive, scheduler, spawn_link
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing import checkers
from zmqcluster.testing.simulated_network import short_name
from zmqcluster.testing.simulation import Simulation

NODES = 4
TOPICS = ["hall", "roof"]  # also the names of the groups
NEWS = "news"
NEWS_MS = 50
RECEIVE_MS = 500
FAULTS = ["cut", "cut_one_way", "blip", "reset", "crash", "restart", "bounce", "leave", "stall", "heal", "kill_replica"]
FAULTS_COUNT = (3, 8)
PAUSE_MS = (20, 900)
CONVERGE_MS_MAX = 10_000
REPLICAS = ["zmqcluster.presence:online", "zmqcluster.groups:crowd"]

chat = PubSub("chat")
online = Presence("online", pubsub=chat)
crowd = Groups("crowd")

PresenceEntry = tuple[str, str, Pid, int]  # topic, key, process, ref
Membership = tuple[str, Pid]


class Subscriber:
    """Applies the events that one process receives, and collects errors in their order."""

    def __init__(self) -> None:
        self.present: set[PresenceEntry] = set()  # only compared, never iterated
        self.members: Counter[Membership] = Counter()
        self.news: dict[Pid, list[int]] = {}
        self.errors: list[str] = []

    async def listen(self) -> None:
        chat.subscribe(NEWS)
        for topic in TOPICS:
            chat.subscribe(topic)
        self.present = present()
        _, members = crowd.monitor_scope()
        self.members = Counter((group, pid) for group, pids in members.items() for pid in pids)
        while True:
            self.take(await receive())

    def take(self, message: Any) -> None:
        match message:
            case PresenceDiff(topic, joins, leaves):
                joined, left = entries_of(topic, joins), entries_of(topic, leaves)
                self.errors += [f"joined twice: {each}" for each in joined & self.present]
                self.present |= joined
                self.errors += [f"left without being present: {each}" for each in left - self.present]
                self.present -= left
            case Joined(_, group, pids):
                self.members.update((group, pid) for pid in pids)
            case Left(_, group, pids):
                self.members.subtract((group, pid) for pid in pids)
                self.errors += [f"left too often: {each}" for each, count in self.members.items() if count < 0]
            case ("news", speaker, number):
                numbers = self.news.setdefault(speaker, [])
                if numbers and number <= numbers[-1]:
                    self.errors.append(f"{number} of {speaker} arrived after {numbers[-1]}")
                numbers.append(number)


def entries_of(topic: str, found: dict[str, list[Tracked]]) -> set[PresenceEntry]:
    return {(topic, key, each.pid, each.ref) for key, some in found.items() for each in some}


def present() -> set[PresenceEntry]:
    return {each for topic in TOPICS for each in entries_of(topic, online.list(topic))}


def members() -> Counter[Membership]:
    return Counter((group, pid) for group in crowd.which_groups() for pid in crowd.get_members(group))


async def wait_forever() -> None:
    await forever()


async def broadcast_news() -> None:
    number = 0
    while True:
        chat.broadcast(NEWS, ("news", this_process(), number))
        number += 1
        await asyncio.sleep(NEWS_MS / 1000)


class Scenario(RandomFaults):
    """The run of one seed. ``present`` and ``members`` are the expected presences and memberships."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__(simulation, FAULTS)
        self.subscribers: dict[str, Subscriber] = {}
        self.processes: dict[Pid, str] = {}  # with the short name of their node
        self.present: set[PresenceEntry] = set()  # never iterated without sorting
        self.members: Counter[Membership] = Counter()

    async def main(self) -> None:
        """Run the replicas, a subscriber and a publisher; the main function of each node."""
        await Supervisor.start_link([chat, online, crowd], max_restarts=10)
        self.subscribers[short_name(scheduler().node)] = subscriber = Subscriber()
        spawn_link(subscriber.listen)
        spawn_link(broadcast_news)
        await forever()

    def run(self) -> None:
        """Run the scenario; raise AssertionError at the first violation."""
        simulation = self.simulation
        for name in simulation.names:
            simulation.start(name, self.main)
        simulation.holds(lambda: checkers.full_mesh(simulation.peers()), JOIN_MS_MAX)
        for _ in range(self.chance.randint(*FAULTS_COUNT)):
            self.act()
            self.fault()
            self.act()
            simulation.run_ms(self.chance.randint(*PAUSE_MS))
            assert self.errors() == []
        self.end_faults()
        simulation.run_ms(NEWS_MS)
        simulation.holds(self.differences, CONVERGE_MS_MAX)
        self.check_news()
        self.end_all()

    # --- actions of the processes

    def act(self) -> None:
        """Start some processes, and let some of the others join, update, leave or end."""
        ready = self.ready
        for _ in range(self.chance.randint(1, 12) if ready else 0):
            name = self.chance.choice(ready)
            pid = self.simulation.spawn(name, wait_forever)
            self.processes[pid] = name
            self.simulation.at(name, partial(self.enter, pid))
        for pid, name in list(self.processes.items()):
            if name in ready and self.is_alive(pid) and self.chance.random() < 0.3:
                action = self.chance.choice([self.enter, self.update, self.leave_all, self.end])
                self.simulation.at(name, partial(action, pid))

    @property
    def ready(self) -> list[str]:
        """The awake nodes whose replicas run."""
        return [name for name in self.awake if REPLICAS[-1] in self.simulation.node(name).scheduler.node_local]

    def enter(self, pid: Pid) -> None:
        topic, key = self.chance.choice(TOPICS), self.chance.choice("xyz")
        if not any(each[:3] == (topic, key, pid) for each in self.present):
            self.present.add((topic, key, pid, online.track(topic, key, None, pid)))
        crowd.join(topic, pid)
        self.members[topic, pid] += 1

    def update(self, pid: Pid) -> None:
        for topic, key, _, ref in sorted(each for each in self.present if each[2] == pid):
            self.present.remove((topic, key, pid, ref))
            self.present.add((topic, key, pid, online.update(topic, key, "changed", pid)))

    def leave_all(self, pid: Pid) -> None:
        online.untrack_all(pid)
        self.present = {each for each in self.present if each[2] != pid}
        for topic in TOPICS:
            self.members[topic, pid] -= crowd.leave(topic, pid)

    def end(self, pid: Pid) -> None:
        exit_process(pid, Kill())

    def is_alive(self, pid: Pid) -> bool:
        name = short_name(pid.node)
        return name in self.simulation.running and self.simulation.node(name).scheduler.is_alive(pid)

    def kill_replica(self) -> None:
        """Kill a replica, which its supervisor restarts. Presences and memberships must stay."""
        name = self.chance.choice(self.awake)
        killed = self.simulation.node(name).scheduler.whereis(self.chance.choice(REPLICAS))
        if killed is not None:
            self.simulation.at(name, partial(exit_process, killed, Kill()))

    # --- checks

    def errors(self) -> list[str]:
        return [f"{name}: {error}" for name, subscriber in self.subscribers.items() for error in subscriber.errors]

    def differences(self) -> list[str]:
        """Compare the expected state with the view of each node, and that view with its subscriber."""
        expected = ({each for each in self.present if self.is_alive(each[2])}, self.expected_members())
        found = checkers.full_mesh(self.simulation.peers()) + self.errors()
        for name in self.simulation.running:
            subscriber = self.subscribers[name]
            view = self.simulation.at(name, lambda: (present(), members()))
            found += [f"{name}: its view is wrong"] * (view != expected)
            found += [f"{name}: the events differ from its view"] * (view != (subscriber.present, +subscriber.members))
        return found

    def expected_members(self) -> Counter[Membership]:
        return Counter({each: count for each, count in self.members.items() if count and self.is_alive(each[1])})

    def check_news(self) -> None:
        """Without faults each subscriber gets all broadcasts of all nodes."""
        for subscriber in self.subscribers.values():
            subscriber.news.clear()
        self.simulation.run_ms(RECEIVE_MS)
        for name, subscriber in self.subscribers.items():
            received = {short_name(speaker.node): numbers for speaker, numbers in subscriber.news.items()}
            assert sorted(received) == list(self.simulation.names), name
            assert checkers.contiguous(received) == []

    def end_all(self) -> None:
        """End all processes, some of them just after their replica was killed. Nothing of them remains."""
        self.kill_replica()
        self.simulation.run_ms(NEWS_MS)
        for pid, name in self.processes.items():
            if self.is_alive(pid):
                self.simulation.at(name, partial(self.end, pid))
        self.simulation.holds(self.differences, CONVERGE_MS_MAX)


@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("seed", range(16))
def test_faults_and_heal_then_all_nodes_have_the_expected_members_and_presences(seed: int) -> None:
    conditions = random.Random(f"climate {seed}").choice(CONDITIONS)
    with Simulation(seed, NODES, timing=TIMING, conditions=conditions) as simulation:
        Scenario(simulation).run()
