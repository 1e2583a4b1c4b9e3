"""Base of the models of replicated maps: one core per node, and the faults that they all go through."""

from __future__ import annotations

from typing import Any

from tests.support.protocols.core_network import CoreNetwork
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, ReplicaJoined, Send
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS
from zmqcluster.network.protocol.replication.replication_messages import StreamDelta

NODES = ("a@h", "b@h", "c@h", "d@h")
FAULTS = ("die", "wait", "wait", "cut", "heal", "crash", "crash_replica", "restart")
PLANTED_BUGS = [  # a method of the core, and its replacement
    ("_on_digest", lambda self, peer, digest, now_ms: []),  # digests are ignored
    ("on_node_down", lambda self, peer, now_ms: []),  # a lost node keeps its entries
    ("on_node_up", lambda self, peer, now_ms: [Send(peer, StreamDelta(self.me, 0, []))]),  # no hello is sent
]


class MapModel:
    """A subclass has the core's class, a method for each of its ``steps``, and the checks."""

    build: type[Any]
    steps: tuple[str, ...]

    def __init__(self, seed: int) -> None:
        self.network = CoreNetwork(NODES, self.build, seed)
        self.network.on_effect = self.on_effect
        self.random = self.network.random
        self.held: dict[str, Any] = {}  # by node: the entries that its processes hold
        self.process_count = 0
        for node in NODES:
            self.start(node)

    def on_effect(self, node: str, effect: Effect) -> None:
        assert isinstance(effect, Emit)
        if not isinstance(effect.event, ReplicaJoined):
            self.on_event(node, effect.event)

    def on_event(self, node: str, event: Any) -> None:
        raise NotImplementedError

    def core(self, node: str) -> Any:
        return self.network.cores[node]

    def start(self, node: str) -> None:
        self.network.start(node)

    def running(self) -> list[str]:
        return sorted(self.network.cores)

    def some_node(self) -> str:
        return self.random.choice(self.running())

    def new_pid(self, node: str) -> Pid:
        self.process_count += 1
        return Pid(node, self.core(node).me.incarnation, self.process_count)

    def cut(self) -> None:
        some = self.random.sample(NODES, self.random.randint(1, len(NODES) - 1))
        self.network.cut(some, [node for node in NODES if node not in some])

    def heal(self) -> None:
        self.network.heal()

    def crash(self) -> None:
        if len(self.running()) > 1:
            node = self.some_node()
            self.network.crash(node)
            self.held[node].clear()

    def crash_replica(self) -> None:
        self.network.crash_replica(self.some_node())

    def restart(self) -> None:
        for node in NODES:
            if node not in self.network.cores:
                self.start(node)

    def wait(self) -> None:
        self.network.run(self.random.choice((1, 5, 30, 200, 1_000)))

    def settle(self) -> None:
        self.heal()
        if self.random.random() < 0.5:  # in the other half the crashed nodes stay down
            self.restart()
        for node in self.running():
            self.network.perform(node, self.core(node).flush())
        self.network.run(4 * DIGEST_MS)
        self.network.loss = 0.0  # the next digest repairs any remaining loss
        self.network.run(2 * DIGEST_MS)

    def check_events(self) -> None:
        """Check what must hold after every step."""

    def check(self) -> None:
        """Check what must hold after ``settle``."""
        raise NotImplementedError

    def run(self, steps: list[str]) -> None:
        for step in steps:
            getattr(self, step)()
            self.check_events()
        self.settle()
        self.check_events()
        self.check()


def fails_with(monkeypatch: Any, model: type[MapModel], name: str, replacement: Any) -> bool:
    """Whether some seed of the model fails once the method ``name`` of its core is replaced."""
    monkeypatch.setattr(model.build, name, replacement)
    for seed in range(60):
        try:
            world = model(seed)
            world.run(world.random.choices(model.steps, k=40))
        except AssertionError:
            return True
    return False
