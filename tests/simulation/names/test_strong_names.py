"""Strong names under random faults: one live holder, growing tokens, linearizable answers; planted bugs are found.

``python -m tests.simulation.names.strong_names_faults 0 3000`` runs more seeds.
"""

from collections.abc import Callable, Iterable

import pytest

from tests.simulation.names.strong_names_bugs import BUGS, NO_BUG, Bug
from tests.simulation.names.strong_names_faults import check_history, run_seed
from tests.simulation.names.strong_names_world import DRIFT_MAX, World


def test_faults_then_no_name_had_two_holders_and_every_machine_can_register(seeds: Iterable[int]) -> None:
    for seed in seeds:
        assert run_seed(seed).problems == [], f"python -m tests.simulation.names.strong_names_faults {seed} {seed + 1}"


@pytest.mark.soak
def test_faults_with_more_seeds(soak_seeds: Iterable[int]) -> None:
    for seed in soak_seeds:
        assert run_seed(seed).problems == [], f"python -m tests.simulation.names.strong_names_faults {seed} {seed + 1}"


@pytest.mark.parametrize(("bug", "seed"), [("half_is_majority", 0), ("two_voters_at_once", 1)])
@pytest.mark.always
def test_a_planted_bug_is_found(bug: str, seed: int) -> None:
    """Those that random worlds rarely find have a directed test: below, or in test_claims.py for rules of claims."""
    assert run_seed(seed, BUGS[bug]).problems


def new_world(bug: Bug, seed: int) -> World:
    """Return a world without faults in which ``e`` has had the name x for a while, and ``d`` waits for it."""
    world = World(seed, span_ms=0, limits=bug.limits, prepare=bug.prepare)
    for name, machine in world.machines.items():
        machine.clock_rate = 1 - DRIFT_MAX if name == "e" else 1 + DRIFT_MAX
        world.start(name, ("a", "b", "c"))
    world.run(8_000)
    world.register("e", "x")
    world.run(10_000)
    world.register("d", "x", waits=True)
    world.run(11_000)
    assert [pid.node for pid in world.holders["x"]] == ["e"]
    return world


def cut_off_holder(bug: Bug, seed: int) -> World:
    """The clock of the holder is slow, those of the voters are fast."""
    world = new_world(bug, seed)
    for name in "abcd":
        world.cut(name, "e")
    world.run(world.now_ms + 8_000)
    return world


def restarted_majority(bug: Bug, seed: int) -> World:
    """Two of three voters forget what they lent, and the holder is connected to them all the time."""
    world = new_world(bug, seed)
    for name in "ab":
        world.crash(name)
        world.start(name, ("a", "b", "c"))
    world.run(world.now_ms + 12_000)
    return world


@pytest.mark.always
def test_token_grows_after_voters_with_a_fast_clock_forget_the_last_one() -> None:
    def new_holder(bug: Bug) -> World:
        world = World(1, span_ms=0, limits=bug.limits, prepare=bug.prepare)
        for name, machine in world.machines.items():
            machine.wall_ahead_ms = 3_600_000 if name in "ab" else 0
            world.start(name, ("a", "b", "c"))
        world.run(10_000)
        holder = world.register("e", "x")
        world.run(10_500)
        world.unregister("e", "x", holder)
        world.run(11_000)
        for name in "ab":
            world.crash(name)
            world.machines[name].wall_ahead_ms = 0
            world.start(name, ("a", "b", "c"))
        world.run(20_000)
        world.cut("c", "d")
        world.register("d", "x")
        world.run(21_000)
        check_history(world)
        return world

    assert new_holder(NO_BUG).problems == []
    assert new_holder(BUGS["tokens_are_not_told"]).problems


def test_two_quick_changes_of_the_voters_bring_no_former_holder_back() -> None:
    """The only voter that the new node asks has missed the release."""
    world = World(1, span_ms=0, limits=NO_BUG.limits, prepare=NO_BUG.prepare, nodes="abcd")
    for name, voters in {"a": "abc", "b": "ab", "c": "abc", "d": "ab"}.items():
        world.start(name, tuple(voters))
    world.run(8_000)
    holder = world.register("a", "x")
    world.run(9_000)
    for name in "ac":
        world.cut(name, "b")
    world.unregister("a", "x", holder)
    world.run(9_200)
    for name, voters in {"a": "ab", "c": "ab", "d": "b"}.items():
        world.crash(name)
        world.start(name, tuple(voters))
    world.run(9_400)
    world.locate("d", "x")
    world.register("d", "x")
    world.run(16_000)
    check_history(world)
    assert world.problems == [] and [pid.node for pid in world.holders["x"]] == ["d"]
    assert [each.end is not None for each in world.history if each.name == "locate"] == [True]


def restarted_majority_without_the_holder(bug: Bug, seed: int) -> World:
    """Two of three voters forget what they lent, and the holder is cut off from them."""
    world = new_world(bug, seed)
    for name in "ab":
        world.cut(name, "e")
        world.crash(name)
        world.start(name, ("a", "b", "c"))
    world.run(world.now_ms + 12_000)
    return world


@pytest.mark.parametrize(
    ("faults", "bug"),
    [
        (cut_off_holder, "no_margin"),
        (restarted_majority, "silent_voter_renews"),
        (restarted_majority_without_the_holder, "new_voter_votes"),
    ],
)
@pytest.mark.always
def test_the_holder_ends_before_the_next_one_begins(faults: Callable[[Bug, int], World], bug: str) -> None:
    world = faults(NO_BUG, 1)
    assert world.problems == [] and [pid.node for pid in world.holders["x"]] == ["d"]
    assert any(faults(BUGS[bug], seed).problems for seed in range(1, 9))  # chance decides who is heard first
