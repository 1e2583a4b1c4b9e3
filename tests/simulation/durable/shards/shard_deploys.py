"""Rolling deploys that change the number of shards, under calls, casts, alarms, mail and jobs: ``run_seed``.

Each start of a node is a sender, which numbers its messages; so is a client, whose number of shards never changes.
Odd seeds kill a node or cut the network in the middle of each switch.

Always: an acknowledged call counts once, casts keep their order, no read is stale while the network is whole, and in
the end every alarm, letter and job has had its effect once, and all nodes use the last number.
Without faults: no call fails, no cast is lost, and no key has two live instances.

``python -m tests.simulation.durable.shards.shard_deploys 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

import asyncio
import random
import sys
from collections.abc import Iterable
from functools import partial
from itertools import count
from typing import Any, ClassVar
from unittest import mock

import zmqcluster as zc
from tests.simulation.durable.durable_campaign import JOIN_MS_MAX, here
from zmqcluster.cluster.supervisor.protocol.placement import count_of
from zmqcluster.core import current_scheduler
from zmqcluster.durable.workers import switch
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.protocol.agreement import LOST_MS
from zmqcluster.testing import Conditions, SimulatedStore, Simulation, checkers
from zmqcluster.testing.simulation import note

KIND = "test shard deploys"
KEYS = [f"ledger {number}" for number in range(8)]
COUNTS = (0, 3, 8)
ENDING_MAX = (1, 1, switch.ENDING_MAX)  # with 1, a switch of a few workers takes many steps
WEB = "x"
PAUSES_MS = (0, 5, 100, 600)
CUT_MS = (50, 1_500, 4_000)
SEND_S_MAX = 0.4  # between two messages of a sender
BURST_COUNT, BURST_S_MAX = 12, 0.01  # messages of one more sender on each node, when a switch begins
TERMINATE_S = (0.0, 0.02, 0.1)  # by key
HANDLER_S = (0.0, 0.0, 0.005, 0.1)
KINDS = ("cast", "cast", "cast", "call", "call", "read", "read", "relay", "alarm", "mail", "job")
CONDITIONS = (Conditions(), Conditions(latency_ms=(0.2, 30.0), gossip_ms=(0.2, 60.0), gossip_loss=0.2))
SWITCH_MS_MAX = LOST_MS + 20_000
EFFECTS_MS_MAX = 30_000

Entry = tuple[str, int]  # sender, number


class Ledger(zc.GenServer, durable=KIND):
    entries: list[Entry] = []  # of casts and calls
    effects: list[str] = []  # of alarms, letters and jobs
    instances: ClassVar[dict[str, list[tuple[Any, zc.Pid]]]] = {}
    doubles: ClassVar[list[str]] = []

    def init(self) -> None:
        key = zc.own_key()
        others = [(scheduler, pid) for scheduler, pid in self.instances.get(key, []) if scheduler.is_alive(pid)]
        self.doubles.extend(f"{key} has two live instances: {pid} and {zc.self()}" for _, pid in others)
        self.instances[key] = [*others, (current_scheduler(), zc.self())]
        note(f"{key} starts")

    async def terminate(self, reason: Any) -> None:
        await asyncio.sleep(TERMINATE_S[int(zc.own_key()[-1]) % len(TERMINATE_S)])

    @zc.cast
    async def post(self, entry: Entry, handler_s: float) -> None:
        await asyncio.sleep(handler_s)
        self.entries.append(entry)

    @zc.call
    async def write(self, entry: Entry, handler_s: float) -> None:
        await asyncio.sleep(handler_s)
        self.entries.append(entry)

    @zc.call
    def read(self) -> list[Entry]:
        return self.entries

    @zc.call
    def read_effects(self) -> list[str]:
        return self.effects

    @zc.call
    async def relay(self, key: str, handler_s: float) -> int:
        await asyncio.sleep(handler_s)
        return len(await WORKERS[0][key].read())

    @zc.call
    def begin(self, kind: str, name: str) -> None:
        if kind == "alarm":
            zc.set_alarm(name, 0.5)
        elif kind == "mail":
            WORKERS[0][KEYS[0]].add_effect.on_commit(name)
        else:
            self.work.start(name)

    @zc.call
    def add_effect(self, name: str) -> None:
        self.effects.append(name)

    @zc.job
    async def work(ledger: Ledger, name: str) -> None:
        await asyncio.sleep(0.5)
        await zc.step("add", ledger.add_effect, name)

    def handle_info(self, message: Any) -> None:
        self.effects.append(message.name)


WORKERS = {shards: zc.Workers(Ledger, shards=shards or None) for shards in COUNTS}


class Campaign:
    """The run of one seed."""

    def __init__(self, simulation: Simulation, *, has_faults: bool) -> None:
        self.simulation = simulation
        self.chance = simulation.chance
        self.hosts = [name for name in simulation.names if name != WEB]
        self.has_faults = has_faults
        self.casts: dict[str, list[Entry]] = {key: [] for key in KEYS}
        self.acknowledged: dict[str, list[Entry]] = {key: [] for key in KEYS}
        self.effects: list[str] = []  # that were promised
        self.problems: list[str] = []
        self._is_sending = True

    def run(self) -> None:
        """Run the campaign. Raises AssertionError if a promise does not hold."""
        simulation = self.simulation
        Ledger.instances.clear()
        Ledger.doubles.clear()
        first, *later = self.chance.sample(COUNTS, len(COUNTS))
        for name in self.hosts:
            simulation.start(name, partial(self._main, first))
        self._wait_for_mesh()
        simulation.run_ms(500)
        simulation.start(WEB, partial(self._main, self.chance.choice(COUNTS)))
        for old, new in zip([first, *later], later, strict=False):
            self._deploy(old, new)
        self._is_sending = False
        simulation.run_ms(6_000)
        simulation.holds(self._missing_effects, EFFECTS_MS_MAX, step_ms=2_000)
        self._check(later[-1])

    def _deploy(self, old: int, new: int) -> None:
        simulation = self.simulation
        for name in self.chance.sample(self.hosts, len(self.hosts)):
            simulation.holds(partial(self._other_layouts, old), 1_000)
            simulation.stop(name)
            simulation.run_ms(self.chance.choice(PAUSES_MS))
            simulation.start(name, partial(self._main, new))
            self._wait_for_mesh()
        simulation.eventually(partial(self._other_layouts, old), SWITCH_MS_MAX, step_ms=5)
        for name in simulation.running:
            simulation.spawn(name, self._send_all, f"{name} at {new}", range(BURST_COUNT), BURST_S_MAX)
        simulation.run_ms(self.chance.choice([0, 1, 20]))
        if self.has_faults:
            self.chance.choice([self._kill, self._cut])(self.chance.choice(self.hosts))
        simulation.holds(partial(self._other_layouts, new), SWITCH_MS_MAX)
        self._wait_for_mesh()

    def _kill(self, name: str) -> None:
        self.simulation.crash(name)
        self.simulation.run_ms(self.chance.choice(PAUSES_MS))
        self.simulation.restart(name)

    def _cut(self, name: str) -> None:
        self.simulation.cut([name], [other for other in self.simulation.names if other != name])
        self.simulation.run_ms(self.chance.choice(CUT_MS))
        self.simulation.heal()

    def _wait_for_mesh(self) -> None:
        self.simulation.holds(lambda: checkers.full_mesh(self.simulation.peers()), JOIN_MS_MAX)
        self.simulation.run_ms(200 + self.chance.choice(PAUSES_MS))

    def _layouts(self) -> dict[str, int | None]:
        def look() -> int | None:
            try:
                return directory_of(KIND).layout.shards
            except zc.UsageError:  # it starts
                return None

        return {name: self.simulation.at(name, look) for name in self.hosts}

    def _other_layouts(self, shards: int) -> list[str]:
        return [f"{name} uses {used}, not {shards}" for name, used in self._layouts().items() if used != shards]

    # --- the senders

    async def _main(self, shards: int) -> None:
        workers = WORKERS[shards]
        await zc.joined(1, 10.0)
        await zc.Supervisor.start_link([workers.client_spec() if here() == WEB else workers])
        await self._send_all(f"{here()}{zc.self().incarnation}", count(), SEND_S_MAX)
        await zc.forever()

    async def _send_all(self, sender: str, numbers: Iterable[int], pause_s_max: float) -> None:
        for number in numbers:
            await asyncio.sleep(self.chance.uniform(0.0, pause_s_max))
            if not self._is_sending:
                break
            kind, key = self.chance.choice(KINDS), self.chance.choice(KEYS)
            note(f"{kind} {number} to {key}")
            try:
                await self._send(WORKERS[0][key], kind, key, (sender, number))
            except zc.ClusterError as error:
                note(f"{kind} {number} has failed: {error!r}")
                self.problems += (
                    [] if self.has_faults else [f"{key}: {kind} {number} of {sender} has failed: {error!r}"]
                )

    async def _send(self, ledger: Ledger, kind: str, key: str, entry: Entry) -> None:
        handler_s, name = self.chance.choice(HANDLER_S), f"{kind} {entry}"
        if kind == "cast":
            ledger.post(entry, handler_s)
            self.casts[key].append(entry)
        elif kind == "call":
            await ledger.write.once(name)(entry, handler_s)
            self.acknowledged[key].append(entry)
        elif kind == "read":
            is_whole = not self.simulation.network.faults.routes_cut and not checkers.full_mesh(self.simulation.peers())
            known = set(self.acknowledged[key])
            if (lacking := known - set(await ledger.read())) and is_whole:
                self.problems.append(f"{key}: a stale read on {here()} lacks {sorted(lacking)}")
        elif kind == "relay":
            if later := KEYS[KEYS.index(key) + 1 :]:  # so that no calls form a cycle
                await ledger.relay(self.chance.choice(later), handler_s)
        else:
            await ledger.begin.once(name)(kind, name)
            self.effects.append(name)

    # --- checks

    def _stored(self, key: str, field: str) -> list[Any]:
        """Read the store, because a call would start the worker."""

        async def read() -> list[Any]:
            return [value async for each, state in zc.states(KIND) if each == key for value in state[field]]

        return self.simulation.run_on(self.hosts[0], read)

    def _missing_effects(self) -> list[str]:
        found = [name for key in KEYS for name in self._stored(key, "effects")]
        return [f"{name} has had {found.count(name)} effects" for name in self.effects if found.count(name) != 1]

    def _check(self, shards: int) -> None:
        problems = [*self.problems, *([] if self.has_faults else Ledger.doubles), *self._other_layouts(shards)]
        for key in KEYS:
            entries = self.simulation.run_on(WEB, WORKERS[0][key].read)
            promised = [*self.acknowledged[key], *([] if self.has_faults else self.casts[key])]
            if lost := [entry for entry in promised if entry not in entries]:
                problems.append(f"{key} has lost {lost}")
            for sender in sorted({sender for sender, _ in entries}):
                numbers = [entry[1] for entry in entries if entry[0] == sender and entry in promised + self.casts[key]]
                if numbers != sorted(set(numbers)):
                    problems.append(f"{key} has the messages of {sender} twice or out of order: {numbers}")
        for name in self.hosts:
            children = self.simulation.at(name, WORKERS[0].supervisor.which_children)
            problems += [f"{name} still lists {child}" for child in children if (count_of(child[0]) or 0) != shards]
        assert not problems, "\n".join(problems)


def run_seed(seed: int, *, prints: bool = False) -> None:
    """Run one seed. Raises AssertionError if a promise does not hold."""
    chance = random.Random(f"store {seed}")
    names = "abcd"[: chance.randint(2, 4)]
    with (
        mock.patch.object(switch, "ENDING_MAX", chance.choice(ENDING_MAX)),
        Simulation(
            seed, names, clients=[WEB], store=SimulatedStore(seed), conditions=chance.choice(CONDITIONS)
        ) as simulation,
    ):
        try:
            Campaign(simulation, has_faults=seed % 2 == 1).run()
        finally:
            if prints:
                print(simulation.trace.tail(100_000))


if __name__ == "__main__":
    run_seed(int(sys.argv[1]), prints=True)
