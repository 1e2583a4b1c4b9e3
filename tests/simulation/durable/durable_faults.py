"""Durable workers under random faults of the network, the nodes and their store: ``run_seed``.

    callers on all nodes ──> Workers(Account) ──> SimulatedStore
       each gives a gift of its own and notes the total that it was told, reads the total, or sets an alarm

Always: an acknowledged gift is in the store, at the place of its total, and no gift is there twice.
While the network is whole: no read is stale.
After the last heal: within the time of a check every copy has the state that is stored, and every alarm has rung.

``python -m tests.simulation.durable.durable_faults 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

from tests.simulation.durable.campaigns import run_command, simulated
from tests.simulation.durable.durable_campaign import JOIN_MS_MAX, KEYS, KIND, TIMING, Account, DurableCampaign
from zmqcluster.durable.commit.store_requests import RETRY_S_MAX
from zmqcluster.durable.state.state_writer import CHECK_S
from zmqcluster.stores.store import Key, Saved
from zmqcluster.testing import SimulatedStore, Simulation
from zmqcluster.testing.simulated_store import LATENCY_S

FAULTS = ["cut", "cut", "cut_one_way", "blip", "reset", "crash", "crash", "restart", "bounce", "leave", "stall", "heal"]
FAULTS += ["lose_store", "lose_store", "find_store", "freeze_minority", "block_minority", "cut_minority"]
FAULTS_COUNT = (3, 8)  # per run, from and to
PAUSE_MS = (50, 3_000)
AGREE_MS_MAX = (CHECK_S + RETRY_S_MAX + 4 * LATENCY_S) * 1_000  # a node may wait with a try while the store is back


class Campaign(DurableCampaign):
    """The run of one seed. Faults overlap."""

    def __init__(self, simulation: Simulation, store: SimulatedStore) -> None:
        super().__init__(simulation, FAULTS)
        self.store = store

    def run(self) -> None:
        """Run the campaign. Raises AssertionError if a promise does not hold."""
        self.start_nodes()
        for _ in range(self.chance.randint(*FAULTS_COUNT)):
            self.call_some()
            self.simulation.run_ms(self.chance.randint(*PAUSE_MS))
            self.fault()
            self.check()
        self.call_some()
        self.end_faults()
        self.simulation.run_ms(AGREE_MS_MAX)
        self.simulation.holds(self.old_copies, 4 * LATENCY_S * 1_000, step_ms=5)  # an alarm may be on its way
        self.simulation.holds(self.mesh, JOIN_MS_MAX)
        self.check_at_end()

    # --- faults of the store

    def lose_store(self) -> None:
        """Some nodes do not reach the store any more, or all."""
        self.store.away = set(self.chance.sample(self.simulation.names, self.chance.randint(1, 3)))
        self.simulation.trace.add("store", f"away from {sorted(self.store.away)}")

    def find_store(self) -> None:
        self.store.away = set()

    def end_faults(self) -> None:
        self.find_store()
        super().end_faults()

    # --- checks

    def saved_state(self, key: str) -> bytes | None:
        return self.store.rows.get(Key(KIND, key), ("", Saved(0, 0, None)))[1].state

    def old_copies(self) -> list[str]:
        """Return the running copies that would answer from an old state."""
        copies = self.simulation.pids_by_id(Account, lambda account: f"{account._saved.key} has {account.gifts}")
        return sorted(copies.keys() - {f"{key} has {self.stored(key)}" for key in KEYS})


def run_seed(seed: int, *, prints: bool = False) -> None:
    """Run one seed. Raises AssertionError if a promise does not hold."""
    store = SimulatedStore(seed)
    with simulated(seed, 3, prints=prints, store=store, timing=TIMING) as simulation:
        Campaign(simulation, store).run()


if __name__ == "__main__":
    run_command(run_seed)
