"""Durable workers with ``store="copies"`` under random faults, one after the other: ``run_seed``.

Two to five nodes. A minority is frozen, blocked or cut off, also for longer than it takes to give nodes up; a node is
killed or stopped; a connection breaks. After each fault, when the copies have settled: every acknowledged gift is in
the store at the place of its total, except those that a minority has taken after it has given the others up.
On a healed cluster no read is stale, and every alarm rings once.
Of two nodes one is frozen or blocked, and never cut off: both halves of an even split continue.
With every third seed, four to six nodes share hosts, and a whole host may be killed or stopped too.

``python -m tests.simulation.durable.copies.copies_faults 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import partial

from tests.simulation.durable.campaigns import run_command, simulated
from tests.simulation.durable.durable_campaign import JOIN_MS_MAX, KIND, TIMING, DurableCampaign, here
from tests.simulation.durable.faults_under_load import AWAY_MS
from zmqcluster.stores.copies.protocol.rows import STATE, Key, Row, keep_latest
from zmqcluster.stores.copies.store import CopiesStore
from zmqcluster.testing import Conditions, Simulation

NODES_COUNTS = (2, 3, 3, 3, 4, 5, 5)
FAULTS = ["freeze_minority", "freeze_minority", "block_minority", "bounce", "replace"]
NETWORK_FAULTS = ["cut_minority", "cut_minority", "cut_minority", "cut_link", "reset"]
SHARED_HOSTS = (("ab", "cd"), ("ab", "cd", "e"), ("abc", "d", "e"), ("abcd", "e"), ("ab", "cd", "ef"), ("abc", "def"))
FAULTS_COUNT = (2, 4)  # per run, from and to
PAUSE_MS = (5, 1_000)


class Campaign(DurableCampaign):
    """The run of one seed."""

    def __init__(self, simulation: Simulation, hosts: Sequence[str] = ()) -> None:
        host_faults = ["replace_host"] * 4 if hosts else []
        super().__init__(simulation, FAULTS + NETWORK_FAULTS * (len(simulation.names) > 2) + host_faults)
        self._hosts = hosts
        self._alone_from_ms: float | None = None  # from when the minority may have given the others up
        self._taken_alone: set[tuple[str, int]] = set()  # a reply that counts once comes again

    def run(self) -> None:
        """Run the campaign. Raises AssertionError if a promise does not hold."""
        self.start_nodes()
        self._settle()
        for _ in range(self.chance.randint(*FAULTS_COUNT)):
            self.call_some()
            self.simulation.run_ms(self.chance.randint(*PAUSE_MS))
            self.call_some()
            self.simulation.run_ms(self.chance.randint(0, 5))
            self.fault()
            self._settle()
            self.check()
        self.check_at_end()

    def _settle(self) -> None:
        self.simulation.run_ms(Conditions().notice_ms[1])  # a connection may break that long after a heal
        self.simulation.holds(lambda: self.mesh() or self._unsettled(), JOIN_MS_MAX)
        self.simulation.run_ms(50)  # for the replies that are on their way
        self._alone_from_ms = None

    # --- faults

    def choose_minority(self) -> int:
        """Two nodes may have the only copies of a state, so they return before they are given up."""
        self.away = self.chance.sample(self.awake, self.chance.randint(1, max(1, (len(self.awake) - 1) // 2)))
        return self.chance.choice([ms for ms in AWAY_MS if len(self.away) == 1 or ms < TIMING.hung_ms - 1_000])

    def cut_minority(self) -> None:
        self._alone_from_ms = self.simulation.loop.now_ms + TIMING.hung_ms
        super().cut_minority()

    def cut_link(self) -> None:
        """Two nodes do not reach each other, and all others reach both."""
        one, other = self.chance.sample(self.simulation.names, 2)
        self.simulation.cut([one], [other], one_way=self.chance.random() < 0.5)
        self.call_for(self.chance.choice(AWAY_MS))
        self.heal()

    def replace(self) -> None:
        """A node is killed or stopped, and starts again later."""
        self.chance.choice([self.crash, self.leave])()
        self.call_for(self.chance.choice(AWAY_MS[:3]))
        self.restart()

    def replace_host(self) -> None:
        """The nodes of a host are killed or stopped, one soon after the other, and start again later."""
        names = self.chance.choice(self._hosts)
        end = self.chance.choice([self.simulation.crash, partial(self.simulation.stop, wait=False)])
        for name in names:
            end(name)
            self.simulation.run_ms(self.chance.choice((0, 1, 20, 200)))
        self.simulation.holds(lambda: [name for name in names if name in self.simulation.running], JOIN_MS_MAX)
        self.call_for(self.chance.choice(AWAY_MS[:3]))
        for _ in names:
            self.restart()

    # --- checks

    def is_binding(self, node: str, number: int) -> bool:
        is_late = self._alone_from_ms is not None and self.simulation.loop.now_ms >= self._alone_from_ms
        if is_late and node in self.away and here() in self.away:
            self._taken_alone.add((node, number))
        return (node, number) not in self._taken_alone

    def saved_state(self, key: str) -> bytes | None:
        found: dict[Key, Row] = {}
        for store in self._stores():
            keep_latest(found, store._core.table.find([(KIND, key)])[1])
        return found[KIND, key][STATE] if found else None

    def _stores(self) -> list[CopiesStore]:
        stores = [self.simulation.node(name).store for name in self.simulation.running]
        return [store for store in stores if isinstance(store, CopiesStore)]

    def _unsettled(self) -> list[str]:
        return [f"{store._name} has not settled" for store in self._stores() if not store.is_settled]


def run_seed(seed: int, *, prints: bool = False) -> None:
    """Run one seed. Raises AssertionError if a promise does not hold."""
    chance = random.Random(f"nodes {seed}")
    hosts = chance.choice(SHARED_HOSTS) if seed % 3 == 2 else ()
    nodes_count = len("".join(hosts)) or chance.choice(NODES_COUNTS)
    with simulated(seed, nodes_count, prints=prints, store="copies", timing=TIMING, hosts=hosts) as simulation:
        Campaign(simulation, hosts).run()


if __name__ == "__main__":
    run_command(run_seed)
