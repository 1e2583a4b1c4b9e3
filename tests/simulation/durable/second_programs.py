"""Campaign: a second program starts on the store of a first one at any moment, and is not connected to it.

Either may be a lone node or a cluster. All nodes change and read the same workers, whose alarms have handlers that take
from no time to longer than a claim lasts. No node is killed or cut off, but one program may stop, as in a deploy.

``python -m tests.simulation.durable.second_programs 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command, shards_of
from tests.support.layouts import with_shards
from zmqcluster.testing import SimulatedStore, Simulation

KEYS = ["ada", "bob"]
HANDLER_S = {"quick": 0.0, "slow": 0.4, "long": 13.0}  # by the key of a reporter
PERIOD_S = {"quick": 2.0, "slow": 3.0, "long": 15.0}


class ObservedStore(SimulatedStore):
    unobserved = None  # so that the marks of the nodes have latency, and race


class Programs(Simulation):
    """``topologies`` has the nodes that each node's topology lists; "" for a node without a topology."""

    def __init__(self, seed: int, topologies: dict[str, str]) -> None:
        super().__init__(seed, list(topologies), store=ObservedStore(seed))
        self._topologies = {self.full_name(name): listed for name, listed in topologies.items()}

    def _make(self, machine):
        node = super()._make(machine)
        listed = self._topologies[machine.full_name]
        node.topologies = (zc.Static(map(self.full_name, listed)),) if listed else ()
        return node


@dataclass
class History:
    confirmed: dict[str, int] = field(default_factory=lambda: dict.fromkeys(KEYS, 0))  # the highest balances
    rings: dict[tuple[str, int], set[str]] = field(default_factory=lambda: defaultdict(set))  # the nodes, by occurrence
    finished_s: dict[str, float] = field(default_factory=dict)  # by reporter
    problems: list[str] = field(default_factory=list)
    refused: set[str] = field(default_factory=set)
    start_s: dict[str, float] = field(default_factory=dict)  # how long the start of each node has taken


history = History()


def now_s() -> float:
    return asyncio.get_running_loop().time()


class Account(zc.GenServer, durable="shared accounts"):
    balance: int = 0

    @zc.call
    def deposit(self) -> int:
        self.balance += 1
        return self.balance

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.balance


class Reporter(zc.GenServer, durable="shared reporters"):
    def init(self) -> None:
        zc.set_alarm("report", every_s=PERIOD_S[zc.own_key()])

    async def handle_info(self, alarm: zc.Alarm) -> None:
        history.rings[zc.own_key(), alarm.at_ms].add(zc.node().name[0])
        await asyncio.sleep(HANDLER_S[zc.own_key()])
        history.finished_s[zc.own_key()] = now_s()


accounts = zc.Workers(Account)
reporters = zc.Workers(Reporter, start=list(HANDLER_S))


async def main(seed: int) -> None:
    name, began_s = zc.node().name[0], now_s()
    chance = random.Random(f"{name} {seed}")
    try:
        await zc.Supervisor.start_link([accounts, reporters])
    except zc.StartFailed as error:
        assert "zc.client" in str(error), error
        history.refused.add(name)
        return
    history.start_s[name] = now_s() - began_s
    while True:
        key = chance.choice(KEYS)
        at_least = history.confirmed[key]
        with suppress(zc.ClusterError):  # such as a change that the other program has overtaken too often
            if chance.random() < 0.4:
                balance = await accounts[key].deposit()
                history.confirmed[key] = max(history.confirmed[key], balance)
            elif (balance := await accounts[key].read()) < at_least:
                history.problems.append(f"a stale read: {name} has read {balance} of {key}, after {at_least}")
        await asyncio.sleep(chance.uniform(0.0, 0.8))


def run_seed(seed: int, *, prints: bool = False) -> None:
    global history
    history = History()
    chance = random.Random(f"programs {seed}")
    first = chance.choice([{"a": ""}, {"a": "ab", "b": "ab"}, {"a": "ab", "b": "ab"}])
    second = chance.choice([{"x": ""}, {"x": "x"}, {"x": "xy", "y": "xy"}])
    with with_shards(shards_of(seed)), Programs(seed, first | second) as simulation:
        try:
            for program in (first, second):
                for name in program:
                    simulation.start(name, partial(main, seed))
                simulation.run_ms(chance.choice([50, 8_000, 30_000, 30_000]) * chance.random())
            simulation.run_ms(25_000)
            if not history.refused and chance.random() < 0.5:
                for name in chance.choice([first, second]):
                    simulation.stop(name)
            simulation.run_ms(20_000)
            check(first, second, simulation.loop.time())
        finally:
            if prints:
                print(simulation.trace.tail(100_000))


def check(first: dict[str, str], second: dict[str, str], end_s: float) -> None:
    assert not history.problems, history.problems[0]
    for (key, at_ms), names in history.rings.items():
        assert not (names & first.keys() and names & second.keys()), f"{key} at {at_ms} has fired on {sorted(names)}"
    for key, period_s in PERIOD_S.items():
        assert history.finished_s.get(key, 0.0) > end_s - 2 * period_s - 10, f"the alarm of {key} has stopped"
    for own, other in ((first, second), (second, first)):
        for name, topology in own.items():
            if name in history.refused:
                assert not topology and len(other) > 1, f"{name} was refused"
            else:
                limit_s = 1.0 if len(other) == 1 else 15.0  # beside a cluster, each of the two kinds may wait
                assert history.start_s[name] < limit_s, f"the start of {name} has taken {history.start_s[name]} s"


if __name__ == "__main__":
    run_command(run_seed)
