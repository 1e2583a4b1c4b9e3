"""Copies when nodes are frozen, blocked or cut off: who continues, who waits, and whose changes are kept."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.errors import StateUnreachable
from zmqcluster.stores.copies.protocol import replicated_copies
from zmqcluster.stores.copies.store import CopiesStore
from zmqcluster.stores.store import Change, Key
from zmqcluster.testing import Simulation, checkers

KIND = "test copies quorum"
KEYS = [f"k{number}" for number in range(30)]
GIVE_UP_MS = 12_000  # longer than two calls wait
TIMING = replace(zc.Timing.local(), hung_ms=GIVE_UP_MS)
NOTICED_MS = 2 * TIMING.silence_ms
HEALED_MS = 8_000

pytestmark = [both_layouts, pytest.mark.usefixtures("quiet")]


class Account(zc.GenServer, durable=KIND):
    total: int = 0

    @zc.call
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @zc.cast
    def put(self, amount: int) -> None:
        self.total += amount

    @zc.call
    def remind(self) -> None:
        zc.set_alarm("tick", 0.5)

    def handle_info(self, message: Any) -> None:
        pass


accounts = zc.Workers(Account)


async def main() -> None:
    await zc.Supervisor.start_link([accounts])
    await zc.forever()


@contextmanager
def cluster(count: int, started: str = "") -> Iterator[Simulation]:
    """Nodes on which each account has 100."""
    with Simulation(1, count, store="copies", timing=TIMING) as simulation:
        for name in started or simulation.names:
            simulation.start(name, main)
        simulation.holds(lambda: checkers.full_mesh(simulation.peers()), 5_000)
        simulation.run_ms(500)
        assert add(simulation, "a", 100) == [100] * len(KEYS)
        yield simulation


def add(simulation: Simulation, node: str, amount: int) -> list[Any]:
    """Add to all accounts; return the total of each, or the text of its error."""

    async def add_all() -> list[Any]:
        answers = await asyncio.gather(*(accounts[key].add(amount) for key in KEYS), return_exceptions=True)
        return [str(answer) if isinstance(answer, zc.ClusterError) else answer for answer in answers]

    return simulation.run_on(node, add_all, 20_000)


def store_of(simulation: Simulation, node: str) -> CopiesStore:
    store = simulation.node(node).store
    assert isinstance(store, CopiesStore)
    return store


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize(("pause", "pause_ms"), [(Simulation.stall, 0), (Simulation.block, GIVE_UP_MS)])
def test_alarms_of_a_paused_node_overwrite_no_newer_change(
    count: int, pause: Callable[[Simulation, str], None], pause_ms: int
) -> None:
    with cluster(count) as simulation:
        simulation.run_on("a", lambda: asyncio.gather(*(accounts[key].remind() for key in KEYS)))
        pause(simulation, "b")
        simulation.run_ms(pause_ms + NOTICED_MS)
        assert add(simulation, "a", 1) == [101] * len(KEYS)
        simulation.run_ms(1_000)
        simulation.resume("b")
        simulation.run_ms(HEALED_MS)
        assert add(simulation, "b", 1) == [102] * len(KEYS)


def test_node_that_is_cut_off_acknowledges_nothing_and_names_the_cause() -> None:
    with cluster(3) as simulation:
        simulation.cut("a", "bc")
        simulation.run_ms(NOTICED_MS)
        for answer in add(simulation, "a", 1):
            assert "has lost the majority of the nodes, b@10.0.0.2:7100, c@10.0.0.3:7100" in answer
            assert "for at most 12 s" in answer
        assert add(simulation, "b", 10) == [110] * len(KEYS)
        simulation.heal()
        simulation.run_ms(HEALED_MS)
        assert set(add(simulation, "a", 0)) <= {110, 111}  # a call that timed out may still run


def test_majority_wins_although_the_minority_writes_last() -> None:
    with cluster(3) as simulation:
        simulation.cut("a", "bc")
        simulation.run_ms(NOTICED_MS)
        assert add(simulation, "b", 10) == [110] * len(KEYS)
        simulation.run_ms(GIVE_UP_MS + 2_000)
        assert set(add(simulation, "a", 1)) == {1, 101}  # it has no copy of some
        simulation.heal()
        simulation.run_ms(HEALED_MS)
        assert add(simulation, "a", 0) == [110] * len(KEYS)


def test_state_that_a_minority_began_with_defaults_replaces_none_of_an_earlier_term() -> None:
    with cluster(4) as simulation:
        simulation.crash("d")
        simulation.run_ms(1_000)
        simulation.cut("a", "bc")
        simulation.run_ms(NOTICED_MS + GIVE_UP_MS + 2_000)
        assert set(add(simulation, "a", 1)) == {1, 101}
        simulation.heal()
        simulation.run_ms(HEALED_MS)
        assert set(add(simulation, "a", 0)) == {100, 101}


@pytest.mark.parametrize(("count", "others"), [(4, "cd"), (5, "de")])
def test_only_workers_whose_two_holders_are_unreachable_do_not_start(count: int, others: str) -> None:
    with cluster(count) as simulation:
        simulation.cut(set(simulation.names) - set(others), others)
        simulation.run_ms(NOTICED_MS)
        answers = add(simulation, "a", 1)
        errors = [answer for answer in answers if answer != 101]
        assert 0 < len(errors) < len(KEYS) / 2
        assert all(f"and {simulation.full_name(others[1])} may have the state of {KIND}" in each for each in errors)
        simulation.run_on("a", lambda: [accounts[key].put(10) for key in KEYS])  # these casts wait
        with pytest.raises(OSError, match="some states may be only on"):
            simulation.run_on("a", lambda: anext(zc.states(KIND)))
        simulation.heal()
        simulation.run_ms(HEALED_MS)
        assert add(simulation, "a", 0) == [111 if answer == 101 else 110 for answer in answers]


def test_nodes_stop_while_workers_wait_for_lost_holders_then_they_load_no_more() -> None:
    with cluster(6) as simulation:
        simulation.cut("abcd", "ef")
        simulation.run_ms(NOTICED_MS)
        for name in "abcd":
            simulation.stop(name)
        simulation.run_ms(2_000)  # an error in a timer is raised here
        assert simulation.running == ("e", "f")


def test_node_that_joins_a_minority_waits_with_it() -> None:
    with cluster(4, started="abc") as simulation:
        simulation.cut("ad", "bc")
        simulation.run_ms(NOTICED_MS)
        simulation.start("d", main)
        simulation.run_ms(1_000)
        assert all("has lost the majority" in answer for answer in add(simulation, "d", 1))


def test_node_that_joins_knows_that_both_holders_are_lost() -> None:
    with cluster(6, started="abcde") as simulation:
        simulation.crash("d")
        simulation.crash("e")
        simulation.run_ms(500)
        simulation.start("f", main)
        simulation.run_ms(1_000)
        answers = add(simulation, "f", 1)
        assert 1 not in answers and any("may have the state" in str(answer) for answer in answers)
        simulation.run_ms(GIVE_UP_MS)
        assert set(add(simulation, "f", 0)) == {0, 101}


@pytest.mark.parametrize("end", [Simulation.crash, Simulation.stop])
def test_one_of_two_nodes_ends_then_the_other_continues_at_once(end: Callable[[Simulation, str], None]) -> None:
    with cluster(2) as simulation:
        end(simulation, "b")
        simulation.run_ms(100)
        began_ms = simulation.loop.now_ms
        assert add(simulation, "a", 1) == [101] * len(KEYS)
        assert simulation.loop.now_ms - began_ms < 100


def test_two_of_three_nodes_are_killed_together_and_restart_then_nobody_waits() -> None:
    with cluster(3) as simulation:
        for step in (simulation.crash, simulation.restart):
            for name in "bc":
                step(name)
            simulation.run_ms(2_000)
        assert set(add(simulation, "a", 1)) == {1, 101}
        simulation.stop("b")
        keys = [Key(KIND, f"new {key}") for key in KEYS]
        assert len(simulation.run_on("a", lambda: store_of(simulation, "a").load(keys))) == len(keys)


def test_node_partitioned_before_it_has_its_copies_gives_no_defaults(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replicated_copies, "SLICE_ROWS", 1)
    with cluster(2, started="a") as simulation:
        simulation.start("b")
        store = store_of(simulation, "b")
        simulation.eventually(lambda: len(store._core._membership.quorum.members) == 2, 1_000, step_ms=0.1)
        simulation.cut("a", "b")
        assert len(store._core.table.rows) < len(KEYS)
        simulation.run_ms(NOTICED_MS)
        with pytest.raises(StateUnreachable, match="Only a@"):
            simulation.run_on("b", lambda: store.load([Key(KIND, key) for key in KEYS]))


def test_nodes_stop_without_a_pause_then_the_last_one_has_all_states_and_a_quorum() -> None:
    with cluster(5) as simulation:
        for name in "bcde":
            simulation.stop(name)
        assert add(simulation, "a", 1) == [101] * len(KEYS)


def test_two_nodes_do_not_reach_each_other_then_both_wait_and_the_third_continues() -> None:
    with cluster(3) as simulation:
        simulation.cut("a", "b")
        simulation.run_ms(2 * NOTICED_MS)
        key = Key(KIND, "k0")
        for node, other in ("ab", "ba"):
            with pytest.raises(OSError, match=f"is not connected to {other}@.*, though other nodes are"):
                simulation.run_on(node, lambda: store_of(simulation, zc.node().name).load([key]))
        (saved,) = simulation.run_on("c", lambda: store_of(simulation, "c").load([key]))
        assert saved.state is not None


@pytest.mark.parametrize("count", [2, 3])
def test_check_on_a_node_that_wakes_says_yes_to_no_stale_writer(count: int) -> None:
    with cluster(count) as simulation:
        changes = [Change(Key("plain", key), "first", 0, 1, b"1") for key in KEYS]
        store, answers = store_of(simulation, "b"), list[Any]()

        async def check_until_answered() -> None:
            await asyncio.sleep(0.1)  # due while it is frozen
            while not answers or isinstance(answers[-1], OSError):
                try:
                    answers.append(await store.check(changes))
                except OSError as error:
                    answers.append(error)
                    await asyncio.sleep(0.001)

        async def take_over() -> None:
            other = store_of(simulation, "a")
            found = await other.load([change.key for change in changes])
            pairs = zip(changes, found, strict=True)
            assert all(await other.save([each._replace(writer="next", loaded=row.revision) for each, row in pairs]))

        assert all(simulation.run_on("b", lambda: store.save(changes)))
        simulation.spawn("b", check_until_answered)
        simulation.run_ms(1)
        simulation.stall("b")
        simulation.run_ms(NOTICED_MS)
        simulation.run_on("a", take_over)
        simulation.resume("b")
        simulation.run_ms(2_000)
        assert isinstance(answers[0], OSError) and answers[-1] == [False] * len(KEYS)
