"""What the campaigns of durable workers share: the workers, their callers, and the checks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import count
from typing import Any, ClassVar

import zmqcluster as zc
from tests.simulation.durable.faults_under_load import FaultsUnderLoad
from zmqcluster.durable.state.state_format import decode_state
from zmqcluster.testing import Simulation
from zmqcluster.testing.simulated_network import short_name

KIND = "test campaign"
KEYS = [f"account {number}" for number in range(6)]
TIMING = replace(zc.Timing.local(), hung_ms=3_000)  # so that a blocked node is given up within a run
CALLS_COUNT = (3, 10)  # at a time, from and to
ALARM_S = (0.0, 3.0)
JOIN_MS_MAX = 10_000
RING_MS_MAX = 20_000  # after the last heal


class Account(zc.GenServer, durable=KIND):
    sleep_after_s: ClassVar = 2.0
    gifts: list[int] = []
    rung: list[str] = []

    @zc.call
    def give(self, gift: int) -> tuple[int, str]:
        """Return the number of the gift, and the node that has taken it."""
        self.gifts.append(gift)
        return len(self.gifts), here()

    @zc.call
    def read(self) -> list[int]:
        return self.gifts

    @zc.call
    def remind(self, name: str, after_s: float) -> str:
        zc.set_alarm(name, after_s)
        return here()

    def handle_info(self, message: Any) -> None:
        self.rung.append(message.name)


ACCOUNTS = zc.Workers(Account)


async def main() -> None:
    """Run the workers; the main function of each node."""
    await zc.Supervisor.start_link([ACCOUNTS])
    await zc.forever()


def here() -> str:
    return short_name(zc.node().name)


class DurableCampaign(FaultsUnderLoad):
    """The run of one seed. A subclass has the store, and the order of the faults."""

    def __init__(self, simulation: Simulation, kinds: Sequence[str]) -> None:
        super().__init__(simulation, kinds)
        self.told: dict[str, set[tuple[int, int]]] = {key: set() for key in KEYS}  # gifts, and the total after each
        self.alarms: dict[str, set[str]] = {key: set() for key in KEYS}  # that were acknowledged
        self.repeated: list[tuple[str, int]] = []  # gifts whose calls count once
        self._stale_reads: list[str] = []
        self._numbers = count()

    def start_nodes(self) -> None:
        for name in self.simulation.names:
            self.simulation.start(name, main)
        self.simulation.holds(self.mesh, JOIN_MS_MAX)

    def saved_state(self, key: str) -> bytes | None:
        """Return what the store has of an account."""
        raise NotImplementedError

    def is_binding(self, node: str, number: int) -> bool:
        """Whether the change ``number``, which a worker on ``node`` has acknowledged, must be kept."""
        return True

    # --- calls

    def call_some(self) -> None:
        """Call random accounts from random nodes, without waiting for the replies."""
        for _ in range(self.chance.randint(*CALLS_COUNT) if self.awake else 0):
            node, key, number = self.chance.choice(self.awake), self.chance.choice(KEYS), next(self._numbers)
            kind = self.chance.choice(["give", "give", "give once", "give once", "read", "remind"])
            if kind == "read":
                self.simulation.spawn(node, self._read, key)
            elif kind == "remind":
                self.simulation.spawn(node, self._remind, key, number, self.chance.uniform(*ALARM_S))
            else:
                if kind == "give once":
                    self.repeated.append((key, number))
                self.simulation.spawn(node, self._give, key, number, kind == "give once")

    def read_on(self, node: str) -> None:
        self.simulation.spawn(node, self._read, self.chance.choice(KEYS))

    async def _call(self, what: str, method: Callable[..., Any], *arguments: Any) -> Any:
        """Return the reply; None after an error, when the call may have counted, or will."""
        try:
            reply = await method(*arguments)
        except zc.ClusterError as error:
            self.simulation.trace.add(here(), f"{what}: {type(error).__name__}")
            return None
        self.simulation.trace.add(here(), f"{what}: {reply}")
        return reply

    async def _give(self, key: str, gift: int, counts_once: bool) -> bool:
        give = ACCOUNTS[key].give.once(f"gift {gift}") if counts_once else ACCOUNTS[key].give
        reply = await self._call(f"gift {gift} to {key}", give, gift)
        if reply is not None and self.is_binding(reply[1], gift):
            self.told[key].add((gift, reply[0]))
        return reply is not None

    async def _read(self, key: str) -> None:
        """A read that begins while the network is whole shows all gifts that were acknowledged before."""
        is_healed = not self.simulation.network.faults.routes_cut and not self.mesh()
        told = {gift for gift, _ in self.told[key]}
        gifts = await self._call(f"read {key}", ACCOUNTS[key].read)
        if is_healed and gifts is not None and (lacking := told - set(gifts)):
            self._stale_reads.append(f"{key}: a stale read on {here()} lacks the gifts {sorted(lacking)}")

    async def _remind(self, key: str, number: int, after_s: float) -> None:
        name = f"alarm {number}"
        node = await self._call(f"{name} of {key}", ACCOUNTS[key].remind, name, after_s)
        if node is not None and self.is_binding(node, number):
            self.alarms[key].add(name)

    # --- checks

    def stored(self, key: str, field: str = "gifts") -> list[Any]:
        state = self.saved_state(key)
        return [] if state is None else decode_state(state)[field]

    def check(self, found: Iterable[str] = ()) -> None:
        """Raise AssertionError with ``found``, and with the promises that do not hold."""
        problems = [*found, *self._stale_reads]
        for key, told in self.told.items():
            gifts = self.stored(key)
            if len(set(gifts)) < len(gifts):
                problems.append(f"{key}: a gift counts twice: {gifts}")
            lost = [f"gift {gift} as number {total}" for gift, total in told if gifts[total - 1 : total] != [gift]]
            if lost:
                problems.append(f"{key}: acknowledged were {sorted(lost)}, and in the store is {gifts}")
        assert not problems, "\n".join(problems)

    def check_at_end(self) -> None:
        """Check a cluster that is healed."""
        self.simulation.run_on(self.survivor, self._repeat_calls, within_ms=60_000)
        for name in self.simulation.names:
            self.simulation.run_on(name, self._compare_reads)
        self.check()
        self.simulation.holds(self._wrong_rings, RING_MS_MAX, step_ms=500)

    async def _repeat_calls(self) -> None:
        """Repeat the calls that count once, whether they were answered or not."""
        answered = await asyncio.gather(*(self._give(key, gift, True) for key, gift in self.repeated))
        gifts = [gift for (_, gift), has_answer in zip(self.repeated, answered, strict=True) if not has_answer]
        self.check([f"gift {gift} has no answer" for gift in gifts])

    async def _compare_reads(self) -> None:
        for key in KEYS:
            before, gifts = self.stored(key), await ACCOUNTS[key].read()
            self.check([] if gifts[: len(before)] == before else [f"{key}: a stale read on {here()} shows {gifts}"])

    def _wrong_rings(self) -> list[str]:
        """Return the alarms whose change is not in the state exactly once."""
        rings = [(key, name, self.stored(key, "rung").count(name)) for key in KEYS for name in sorted(self.alarms[key])]
        return [f"{key}: {name} has rung {times} times" for key, name, times in rings if times != 1]
