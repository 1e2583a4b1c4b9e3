"""Copies when several nodes share a host: the loss of that host loses no state."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest

from tests.simulation.durable.copies.test_copies_quorum import (
    GIVE_UP_MS,
    HEALED_MS,
    KIND,
    NOTICED_MS,
    TIMING,
    accounts,
    main,
    store_of,
)
from zmqcluster.core import HashRing
from zmqcluster.errors import StateUnreachable
from zmqcluster.testing import Simulation, checkers

KEYS = [f"k{number}" for number in range(60)]
NEW_KEYS = [f"new{number}" for number in range(60)]

pytestmark = pytest.mark.usefixtures("quiet")


@contextmanager
def cluster(*hosts: str) -> Iterator[Simulation]:
    """Nodes on which each account has 100. Each letter of a host is a node."""
    with Simulation(1, list("".join(hosts)), hosts=hosts, store="copies", timing=TIMING) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        settle(simulation)
        assert add(simulation, "a", 100) == [100] * len(KEYS)
        yield simulation


def settle(simulation: Simulation) -> None:
    simulation.holds(lambda: checkers.full_mesh(simulation.peers()), HEALED_MS)
    simulation.holds(lambda: [name for name in simulation.running if not store_of(simulation, name).is_settled], 5_000)
    simulation.run_ms(500)


def add(simulation: Simulation, node: str, amount: int, keys: Sequence[str] = KEYS) -> list[Any]:
    """Add to the accounts; return the total of each, or its error."""
    return simulation.run_on(
        node, lambda: asyncio.gather(*(accounts[key].add(amount) for key in keys), return_exceptions=True), 20_000
    )


def holders(simulation: Simulation, key: str) -> set[str]:
    return {name for name in simulation.running if (KIND, key) in store_of(simulation, name)._core.table.rows}


def ring_order(simulation: Simulation, key: str) -> list[str]:
    ring = HashRing(map(simulation.full_name, simulation.names))
    return [name[0] for name in ring.owners(key, len(ring))]


def spread_pair(simulation: Simulation, hosts: Sequence[str], key: str) -> set[str]:
    first, *others = ring_order(simulation, key)
    [host] = [host for host in hosts if first in host]
    return {first, next(name for name in others if name not in host)}


def lose_power(simulation: Simulation, names: str) -> None:
    simulation.cut(names, [name for name in simulation.names if name not in names])
    for name in names:
        simulation.crash(name)


@pytest.mark.parametrize("hosts", [("abc", "def"), ("abcde", "f"), ("ab", "cde", "f")], ids="-".join)
def test_first_holder_stays_and_the_second_is_on_another_host(hosts: tuple[str, ...]) -> None:
    with cluster(*hosts) as simulation:
        for key in KEYS:
            assert holders(simulation, key) == spread_pair(simulation, hosts, key)


def test_one_host_has_both_copies_and_survives_the_loss_of_a_node() -> None:
    with cluster("abcd") as simulation:
        assert all(holders(simulation, key) == set(ring_order(simulation, key)[:2]) for key in KEYS)
        simulation.crash("d")
        simulation.run_ms(NOTICED_MS)
        assert add(simulation, "a", 1) == [101] * len(KEYS)


@pytest.mark.parametrize("hosts", [("ab", "cd", "ef"), ("abc", "def"), ("a", "bc", "def")], ids="-".join)
def test_lost_host_hides_no_state_and_new_workers_start_at_once(hosts: tuple[str, ...]) -> None:
    async def count_states() -> int:
        return len([state async for state in store_of(simulation, "a").states(KIND)])

    with cluster(*hosts) as simulation:
        lose_power(simulation, hosts[-1])
        simulation.run_ms(NOTICED_MS)
        assert simulation.run_on("a", count_states) == len(KEYS)
        assert add(simulation, "a", 1) == [101] * len(KEYS)
        assert add(simulation, "a", 1, NEW_KEYS) == [1] * len(NEW_KEYS)


@pytest.mark.parametrize("pause_ms", [0, 2, 150])
@pytest.mark.parametrize("is_graceful", [False, True])
def test_nodes_of_a_host_end_one_by_one_then_no_state_is_lost(is_graceful: bool, pause_ms: int) -> None:
    with cluster("abc", "def") as simulation:
        for name in "def":
            if is_graceful:
                simulation.stop(name, wait=False)
            else:
                lose_power(simulation, name)
            simulation.run_ms(pause_ms)
        simulation.run_ms(NOTICED_MS)
        settle(simulation)
        assert add(simulation, "a", 1) == [101] * len(KEYS)
        assert all(len(holders(simulation, key)) == 2 for key in KEYS)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_host_with_most_nodes_is_lost_then_the_rest_waits_and_has_all_states(is_restarted: bool) -> None:
    with cluster("a", "b", "cdef") as simulation:
        lose_power(simulation, "cdef")
        simulation.run_ms(NOTICED_MS)
        assert all("has lost the majority" in str(error) for error in add(simulation, "a", 0))
        if is_restarted:
            simulation.heal()
            for name in "cdef":
                simulation.restart(name)
        else:
            simulation.run_ms(GIVE_UP_MS)
        settle(simulation)
        assert add(simulation, "a", 1) == [101] * len(KEYS)


def test_nodes_of_two_hosts_are_lost_then_exactly_their_states_are_unreachable() -> None:
    hosts = ("abc", "de", "fg")
    with cluster(*hosts) as simulation:
        simulation.cut("def", "abcg")
        simulation.run_ms(NOTICED_MS)
        answers = add(simulation, "a", 1, NEW_KEYS)
        unreachable = [key for key, each in zip(NEW_KEYS, answers, strict=True) if isinstance(each, StateUnreachable)]
        assert unreachable == [key for key in NEW_KEYS if spread_pair(simulation, hosts, key) <= set("def")]
        assert unreachable and answers.count(1) == len(NEW_KEYS) - len(unreachable)
