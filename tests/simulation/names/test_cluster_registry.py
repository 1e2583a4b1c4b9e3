"""ClusterRegistry after a partition in which both sides have registered the same names."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from tests.simulation.supervisor.scenario import CONDITIONS, TIMING, main, names
from zmqcluster.cluster import map_replica
from zmqcluster.core import Exit
from zmqcluster.errors import AlreadyRegistered
from zmqcluster.exits import NameConflict
from zmqcluster.ids import Pid
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import forever, receive, spawn, trap_exits
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing import checkers
from zmqcluster.testing.simulation import Simulation

NAMES = [f"w{number:02}" for number in range(30)]


@pytest.fixture(autouse=True)
def _gossip_for_odd_seeds(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let changes take both ways: sessions, and gossip as in a large cluster."""
    if request.getfixturevalue("seed") % 2:
        monkeypatch.setattr(map_replica, "SESSIONS_MAX", 0)


@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("seed", range(20))
def test_after_split_brain_one_holder_stays_and_others_get_name_conflict(
    seed: int,
) -> None:
    registered: dict[Pid, str] = {}
    conflicts: dict[Pid, Any] = {}

    async def register(name: str) -> None:
        try:
            await names.register(name)
        except AlreadyRegistered:
            return
        registered[this_process()] = name
        trap_exits(True)
        conflicts[this_process()] = (await receive(Exit)).reason

    with Simulation(seed, 4, timing=TIMING, conditions=CONDITIONS[seed % len(CONDITIONS)]) as simulation:
        for node in simulation.names:
            simulation.start(node, main)
        simulation.holds(lambda: checkers.full_mesh(simulation.peers()), 10_000)
        simulation.cut("ab", "cd")
        for node in simulation.chance.sample(simulation.names, 4):
            for name in NAMES:
                simulation.spawn(node, register, name)
            simulation.run_ms(simulation.chance.choice([0, 1, 50, 1_500]))
        simulation.heal()
        simulation.run_ms(8_000)
        views = {node: simulation.at(node, lambda: list(map(names.whereis, NAMES))) for node in simulation.names}

    assert checkers.equal_views("names", views) == []
    kept = dict(zip(views["a"], NAMES, strict=True))
    assert kept == {pid: name for pid, name in registered.items() if pid not in conflicts}
    assert len(conflicts) >= len(NAMES)
    for pid, reason in conflicts.items():
        assert isinstance(reason, NameConflict) and reason.winner != pid
        assert reason.key == registered[pid] == registered[reason.winner]  # the winner may have lost the name later


RESOLVED_MS_MAX = 1_000
NODES = "abcd"
OWNERS = {name: NODES[number % 4] for number, name in enumerate(NAMES)}


async def serve(node: str) -> None:
    """Run the registry, and a process for each name of this node."""

    async def hold(name: str) -> None:
        while True:
            try:
                await names.register(name)
                break
            except AlreadyRegistered:  # by the process before the restart: its end is not known here yet
                await asyncio.sleep(0.01)
        await forever()

    await Supervisor.start_link([names])
    for name in NAMES:
        if OWNERS[name] == node:
            spawn(hold, name)
    await forever()


def cut_off(simulation: Simulation) -> None:
    simulation.cut("a", "bcd")
    simulation.run_ms(4_000)
    simulation.heal()


def interrupt(simulation: Simulation) -> None:
    simulation.cut("a", "bcd")
    simulation.run_ms(TIMING.silence_ms // 3)
    simulation.heal()


def restart_all(simulation: Simulation) -> None:
    for node in NODES:
        simulation.stop(node)
        simulation.start(node, partial(serve, node))
        simulation.run_ms(RESOLVED_MS_MAX if node != NODES[-1] else 20)


@pytest.mark.usefixtures("quiet")
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("event", [cut_off, interrupt, restart_all])
def test_names_resolve_within_a_second_of_a_heal_or_rolling_restart(
    event: Callable[[Simulation], None], seed: int
) -> None:
    conditions = CONDITIONS[seed % 3]  # not those in which a message takes a quarter of a second
    with Simulation(seed, 4, timing=TIMING, conditions=conditions) as simulation:
        for node in NODES:
            simulation.start(node, partial(serve, node))
        simulation.holds(lambda: checkers.full_mesh(simulation.peers()), 10_000)
        simulation.run_ms(2_000)

        event(simulation)

        def violations() -> list[str]:
            views = [simulation.at(node, lambda: list(map(names.whereis, NAMES))) for node in NODES]
            found = {name: {view[number] for view in views} for number, name in enumerate(NAMES)}
            return [f"{name}: {pids}" for name, pids in found.items() if not is_one_on(simulation, OWNERS[name], pids)]

        simulation.holds(violations, RESOLVED_MS_MAX)


def is_one_on(simulation: Simulation, node: str, pids: set[Pid | None]) -> bool:
    """Whether ``pids`` is one living process of ``node``."""
    [pid, *others] = pids
    return not others and pid is not None and simulation.node(node).scheduler.is_alive(pid)
