"""A simulated cluster with a PubSub and a scope of groups, which records what its subscribers get."""

import asyncio
from collections import defaultdict
from itertools import count, pairwise

import zmqcluster as zc
from zmqcluster.network.node_identity import capabilities_of
from zmqcluster.runtime import node as node_module

PADDING = b"x" * 100_000
BURST = 800  # more than twice what a queue holds

bus, groups = zc.PubSub("bus"), zc.Groups("groups")


class Bus:
    """Nodes a, b, c and the client web. ``got`` has the numbers and the Lagged of the subscriber on each."""

    def __init__(self, cluster, links):
        self.cluster, self.links = cluster, links
        self.got = defaultdict(list)
        self.times_s = defaultdict(list)
        self.numbers = count()

    def start(self, *names, subscribers=""):
        for name in names:
            self.cluster.start(name, self.program)
        self.cluster.run_ms(3_000)
        for name in subscribers:
            self.subscribe(name)

    async def program(self):
        await zc.Supervisor.start_link([bus, groups])
        await zc.forever()

    def subscribe(self, name, topic="t", label=None):
        async def subscriber():
            groups.join(topic) if topic.startswith("group") else bus.subscribe(topic)
            while True:
                message = await zc.receive()
                self.got[label or name].append(message[0] if type(message) is tuple else message)
                self.times_s[label or name].append(self.cluster.loop.time())

        self.cluster.spawn(name, subscriber)
        self.cluster.run_ms(500)

    def publish(self, name="a", topic="t", padding=b""):
        scope = groups if topic.startswith("group") else bus
        self.cluster.at(name, lambda: scope.broadcast(topic, (next(self.numbers), padding)))

    async def burst(self, topic="t", size=BURST, pause_s=0):
        for number in range(size):
            bus.broadcast(topic, (number, PADDING))
            await asyncio.sleep(pause_s)

    def longest_wait_s(self, name):
        return max(later - earlier for earlier, later in pairwise(self.times_s[name]))

    def lagged(self, name):
        return [each for each in self.got[name] if type(each) is zc.Lagged]


def start_with(world, name, monkeypatch, change):
    """Start a node with other capabilities."""
    with monkeypatch.context() as patch:
        patch.setattr(node_module, "capabilities_of", lambda **options: change(capabilities_of(**options)))
        world.start(name)


def as_hidden(_):
    return capabilities_of(hidden=True, connect_all=False)


def list_only_nodes(monkeypatch):
    """As between hosts, no topology names a client."""
    def static(names):
        return zc.Static([name for name in names if name[1] == "@"])

    monkeypatch.setattr("zmqcluster.testing.simulation.Static", static)
