"""Rolling restart of all nodes under calls and casts to durable workers, with copies or a database: ``run_seed``.

Each start of a node is a sender, which numbers its messages to each worker until it is told to stop. At the end a
worker has every cast and every acknowledged call once, in the order of their sender. No call fails, and no handler is
cut off.

``python -m tests.simulation.durable.rolling_restarts 17`` runs one seed, and prints its trace.
"""

from __future__ import annotations

import asyncio
import random
from itertools import count
from typing import ClassVar

import zmqcluster as zc
from tests.simulation.durable.campaigns import run_command, simulated
from tests.simulation.durable.durable_campaign import JOIN_MS_MAX, here
from zmqcluster.testing import SimulatedStore, Simulation, checkers
from zmqcluster.testing.simulation import note

KEYS = [f"journal {number}" for number in range(5)]
NODES_COUNTS = (2, 3, 5)
PAUSES_MS = (0, 5, 100, 600)  # between a stop and the start, and after the nodes have met
SEND_S_MAX = 0.04  # between two messages of a sender
HANDLER_S = (0.0, 0.0, 0.005, 0.05)
DRAIN_MS = 3_000

Entry = tuple[str, int]  # sender, number


class Journal(zc.GenServer, durable="test rolling restarts"):
    sleep_after_s: ClassVar = 0.1
    entries: list[Entry] = []
    running: ClassVar[list[Entry]] = []  # handlers that have begun and not returned, on all nodes

    @zc.cast
    async def post(self, entry: Entry, handler_s: float) -> None:
        await self._append(entry, handler_s)

    @zc.call
    async def write(self, entry: Entry, handler_s: float) -> None:
        await self._append(entry, handler_s)

    @zc.call
    def read(self) -> list[Entry]:
        return self.entries

    async def _append(self, entry: Entry, handler_s: float) -> None:
        if handler_s:
            self.running.append(entry)
            await asyncio.sleep(handler_s)
            self.running.remove(entry)
        self.entries.append(entry)


JOURNALS = zc.Workers(Journal)


class Campaign:
    """The run of one seed."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.chance = simulation.chance
        self.sent: dict[str, list[Entry]] = {key: [] for key in KEYS}  # casts, and acknowledged calls
        self.problems: list[str] = []
        self._is_sending = True

    def run(self) -> None:
        """Run the campaign. Raises AssertionError if a promise does not hold."""
        simulation = self.simulation
        Journal.running.clear()
        for name in simulation.names:
            simulation.start(name, self._main)
        self._wait_for_mesh()
        for name in self.chance.sample(simulation.names, len(simulation.names)):
            simulation.stop(name)
            simulation.run_ms(self.chance.choice(PAUSES_MS))
            simulation.restart(name)
            self._wait_for_mesh()
        self._is_sending = False
        simulation.run_ms(DRAIN_MS)
        for key in KEYS:
            self._compare(key, simulation.run_on("a", JOURNALS[key].read))
        self.problems += [f"the handler of {entry} was cut off" for entry in Journal.running]
        assert not self.problems, "\n".join(self.problems)

    def _wait_for_mesh(self) -> None:
        self.simulation.holds(lambda: checkers.full_mesh(self.simulation.peers()), JOIN_MS_MAX)
        self.simulation.run_ms(self.chance.choice(PAUSES_MS))

    async def _main(self) -> None:
        await zc.joined(1, 10.0)
        await zc.Supervisor.start_link([JOURNALS])
        sender = f"{here()}{zc.self().incarnation}"
        for number in count():
            await asyncio.sleep(self.chance.uniform(0.0, SEND_S_MAX))
            if not self._is_sending:
                break
            await self._send(self.chance.choice(KEYS), (sender, number))
        await zc.forever()

    async def _send(self, key: str, entry: Entry) -> None:
        handler_s, is_cast = self.chance.choice(HANDLER_S), self.chance.random() < 0.8
        note(f"{'cast' if is_cast else 'call'} {entry} to {key}")
        try:
            if is_cast:
                JOURNALS[key].post(entry, handler_s)
            else:
                await JOURNALS[key].write(entry, handler_s)
        except zc.ClusterError as error:
            self.problems.append(f"{key}: {entry} has failed: {error!r}")
        else:
            self.sent[key].append(entry)

    def _compare(self, key: str, entries: list[Entry]) -> None:
        if lost := [entry for entry in self.sent[key] if entry not in entries]:
            self.problems.append(f"{key} has lost {lost}")
        for sender in sorted({sender for sender, _ in entries}):
            numbers = [number for each, number in entries if each == sender]
            if numbers != sorted(set(numbers)):
                self.problems.append(f"{key} has the messages of {sender} twice or out of order: {numbers}")


def run_seed(seed: int, *, prints: bool = False) -> None:
    """Run one seed. Raises AssertionError if a promise does not hold."""
    chance = random.Random(f"store {seed}")
    store = chance.choice(["copies", SimulatedStore(seed)])
    with simulated(seed, chance.choice(NODES_COUNTS), prints=prints, store=store) as simulation:
        simulation.trace.add("store", repr(type(store).__name__ if isinstance(store, SimulatedStore) else store))
        Campaign(simulation).run()


if __name__ == "__main__":
    run_command(run_seed)
