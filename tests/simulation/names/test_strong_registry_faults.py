"""StrongRegistry on whole nodes under random faults: every history of requests is linearizable.

``test_strong_names.py`` runs the cores alone, in many more worlds. Here the drivers are tested with them: sessions,
heartbeats of blocked loops, the ends of processes. A node whose lease ends while its loop is blocked is killed, as the
heartbeat thread does.

    ZMQCLUSTER_SEEDS=5000 python -m pytest -m soak tests/simulation/names/test_strong_registry_faults.py
"""

import asyncio
from collections.abc import Iterable
from random import Random

import pytest

from tests.support.names.linearizability import Operation, find_violation, registry_model
from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.errors import AlreadyRegistered, NoQuorum
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import self as this_process
from zmqcluster.runtime.process import spawn
from zmqcluster.testing.simulation import Simulation

VOTERS = ["a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"]
LIMITS = LeaseLimits.of(Timing.local().silence_ms)
STEP_MS = 10
FAULTS = ("cut", "cut one way", "crash", "stall", "block", "block and cut")

names = StrongRegistry("main", voters=VOTERS)


class World:
    """Four nodes whose processes take two names from each other, and the history of what they were told."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.simulation = Simulation(seed, 4)
        self.history: list[Operation] = []
        self.claims: dict[Pid, str] = {}  # the name that a process has or asks for
        self.stalled_ms: dict[str, tuple[float, float]] = {}  # by node, from when to when
        self.blocked = ""  # the node whose loop is blocked

    @property
    def now_ms(self) -> float:
        return self.simulation.loop.now_ms

    async def main(self) -> None:
        await Supervisor.start_link([names])
        while True:
            await asyncio.sleep(self.random.uniform(0.01, 0.6))
            spawn(self.hold if self.random.random() < 0.6 else self.locate, self.random.choice("xy"))

    async def locate(self, key: str) -> None:
        operation = Operation(this_process(), "locate", (key,), self.now_ms)
        try:
            found = await names.locate(key, timeout_s=1.0)
        except NoQuorum:
            return
        operation.end, operation.answer = self.now_ms, None if found is None else found[0]
        self.history.append(operation)

    async def hold(self, key: str) -> None:
        me = this_process()
        operation = Operation(me, "register", (key, me), self.now_ms)
        self.history.append(operation)
        self.claims[me] = key
        try:
            await names.register(key, timeout_s=self.random.choice((0.3, 2.0)), wait=self.random.random() < 0.2)
            operation.end, operation.answer = self.now_ms, True
            await asyncio.sleep(self.random.uniform(0, 3))
        except AlreadyRegistered:
            operation.end, operation.answer = self.now_ms, False
            del self.claims[me]
        except NoQuorum as error:
            if error.maybe:
                self._note_end(me, operation.start)
            else:
                self.history.remove(operation)
                del self.claims[me]
        finally:
            since_ms, until_ms = self.stalled_ms.get(me.node[0], (0, 0))
            self._note_end(me, since_ms if self.now_ms == until_ms else self.now_ms)

    def _note_end(self, pid: Pid, at_ms: float) -> None:
        if (key := self.claims.pop(pid, None)) is not None:
            self.history.append(Operation("world", "free", (key, pid), at_ms))

    def run(self, ms: float) -> None:
        """Let time pass. A blocked node ends when the heartbeat thread would end it."""
        until_ms = self.now_ms + ms
        while self.blocked and self.now_ms < until_ms:
            self.simulation.run_ms(STEP_MS)
            self._end_blocked()
        self.simulation.run_ms(max(0, until_ms - self.now_ms))

    def _end_blocked(self) -> None:
        transport = self.simulation.node(self.blocked).transport
        assert transport is not None and transport.leases is not None
        if 0 < transport.leases.deadline_ms() <= self.now_ms:
            self.crash(self.blocked)
            self.blocked = ""

    def crash(self, name: str) -> None:
        for pid in [pid for pid in self.claims if pid.node[0] == name]:
            self._note_end(pid, self.now_ms)
        self.simulation.crash(name)

    def fault(self) -> None:
        """Let something fail for a while, and heal it."""
        kind, chance = self.random.choice(FAULTS), self.random
        one, *others = chance.sample(self.simulation.names, 4)
        if "cut" in kind:
            rest = others[: chance.randint(1, 3)]
            self.simulation.cut(one, rest, one_way=kind == "cut one way")
        if kind == "crash":
            self.crash(one)
        elif kind == "stall":
            self.simulation.stall(one)
        elif "block" in kind:
            self.blocked = one
            self.simulation.block(one)
        began_ms = self.now_ms
        self.run(chance.choice((200, LIMITS.lease_ms, chance.uniform(0, 3 * LIMITS.lease_ms))))
        self.simulation.heal()
        if kind == "stall" or self.blocked:
            self.simulation.resume(one)
            self.blocked = ""
        if kind == "stall":
            self.stalled_ms[one] = began_ms, self.now_ms
        if one not in self.simulation.running:
            self.simulation.restart(one)


def run_world(seed: int) -> str | None:
    """Run the world of ``seed``; return what is wrong with its history."""
    world = World(seed)
    with world.simulation as simulation:
        for name in simulation.names:
            simulation.start(name, world.main)
        world.run(LIMITS.hold_ms + 200)
        for _ in range(5):
            world.fault()
            world.run(world.random.uniform(0, 2_000))
        world.run(LIMITS.hold_ms + 500)
        for name in simulation.names:  # after the heal every node can register
            assert simulation.run_on(name, lambda name=name: names.register(f"new {name}", timeout_s=1.0))
    assert any(each.name == "register" and each.answer is True for each in world.history)
    return find_violation(world.history, registry_model, key=lambda each: each.argument[0])


@pytest.mark.usefixtures("quiet")
def test_faults_then_every_history_is_linearizable(seeds: Iterable[int]) -> None:
    for seed in seeds:
        assert run_world(seed) is None, f"replay: ZMQCLUSTER_SEED={seed}"


@pytest.mark.usefixtures("quiet")
@pytest.mark.always
def test_a_holder_that_outlives_its_lease_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"{__name__}.FAULTS", ("block and cut",))
    monkeypatch.setattr(World, "_end_blocked", lambda world: None)
    assert any(run_world(seed) for seed in range(40))  # one in five


@pytest.mark.soak
@pytest.mark.usefixtures("quiet")
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        assert run_world(seed) is None, f"replay: ZMQCLUSTER_SEED={seed}"
