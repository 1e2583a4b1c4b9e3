"""Worlds of strong names under random faults, with the checks that all of them must pass.

    python -m tests.simulation.names.strong_names_faults 0 1000                    seeds from, to
    python -m tests.simulation.names.strong_names_faults 0 300 half_is_majority    with a bug of strong_names_bugs

During the faults at most one process holds a name at any instant, and tokens grow. All requests are answered in time,
and their history is linearizable. After the last heal every machine can register.
"""

from __future__ import annotations

import sys
import time
from collections import Counter

from tests.simulation.names.strong_names_bugs import BUGS, NO_BUG, Bug
from tests.simulation.names.strong_names_world import World
from tests.support.names.linearizability import Undecided, find_violation, registry_model

THREE, FOUR, FIVE = tuple("abc"), tuple("abcd"), tuple("abcde")
KINDS = ("split", "isolate", "cut", "cut one way", "crash", "crash", "crash all", "freeze", "freeze", "block", "block")
CALM_MS = 16_000  # after the last heal: voters are silent, then what the dead held is free
SILENCE_MS = 10_000  # longer than that of a voter


def run_seed(seed: int, bug: Bug = NO_BUG) -> World:
    """Run the world of ``seed``; its ``problems`` are what went wrong."""
    is_rush = seed % 3 == 1 and not bug.rolls_two
    is_roll = seed % 3 == 0 or bug.rolls_two
    world = World(seed, span_ms=22_000 if is_rush else 60_000, limits=bug.limits, prepare=bug.prepare)
    voters = THREE if is_roll else world.chance.choice((THREE, THREE, FIVE))
    for name in world.machines:
        world.start(name, voters)
    if bug.rolls_two:
        change_voters(world, [FIVE])
    elif is_roll:
        shrink = [("a", "b"), ("b",)] if seed % 2 else [("b", "c"), ("b", "c", "d")]
        change_voters(world, world.chance.choice(([FOUR, FIVE], shrink)))
    elif is_rush:
        rush(world)
    else:
        random_faults(world)
    world.run(world.span_ms)
    check_liveness(world, has_cut=not is_roll)
    check_history(world)
    return world


def random_faults(world: World) -> None:
    """A fault every few seconds, some of which last longer than a lease."""
    chance, names = world.chance, list(world.machines)
    kinds = chance.sample(KINDS, 4)
    at_ms = 7_000.0
    while at_ms < world.span_ms - 5_000:
        kind = chance.choice(kinds)
        for_ms = chance.choice((chance.uniform(50, 2_000), chance.uniform(2_000, 15_000)))
        a, b = chance.sample(names, 2)
        if kind in ("split", "isolate"):
            side = chance.sample(names, chance.randint(1, len(names) - 1)) if kind == "split" else [a]
            split(world, at_ms, for_ms, side, [name for name in names if name not in side])
        elif kind in ("cut", "cut one way"):
            world.at(at_ms, lambda a=a, b=b, kind=kind: world.cut(a, b, one_way=kind != "cut"))
            world.at(at_ms + for_ms, world.heal, a, b)
        elif kind in ("freeze", "block"):
            world.at(at_ms, world.freeze if kind == "freeze" else world.block, a, for_ms)
        else:
            for name in names if kind == "crash all" else [a]:
                restart(world, name, at_ms, for_ms * chance.random())
        at_ms += chance.uniform(200, 9_000)


def split(world: World, at_ms: float, for_ms: float, side: list[str], rest: list[str]) -> None:
    for a in side:
        for b in rest:
            world.at(at_ms, world.cut, a, b)
            world.at(at_ms + for_ms, world.heal, a, b)


def restart(world: World, name: str, at_ms: float, after_ms: float, voters: tuple[str, ...] | None = None) -> None:
    """Crash ``name`` at ``at_ms``, and start it ``after_ms`` later."""
    world.at(at_ms, world.crash, name)
    world.at(at_ms + after_ms, lambda: world.start(name, voters or world.machines[name].voters))


def rush(world: World) -> None:
    """Everybody wants one name, and connections break all the time: this finds what goes wrong between two messages."""
    world.keys, world.pause_ms = "x", (10, 900)
    chance, at_ms = world.chance, 6_100.0
    while at_ms < world.span_ms:
        a, b = chance.sample(list(world.machines), 2)
        draw = chance.random()
        if draw < 0.75:
            world.at(at_ms, world.cut, a, b)
            world.at(at_ms + chance.uniform(1, 300), world.heal, a, b)
        elif draw < 0.95:
            world.at(at_ms, chance.choice((world.freeze, world.block)), a, chance.choice((50, 400, 7_000)))
        else:
            restart(world, a, at_ms, 100)
        at_ms += chance.uniform(5, 400)


def change_voters(world: World, steps: list[tuple[str, ...]]) -> None:
    """Restart all machines with the next list of voters, in any order; begin the next step when all have this one.

    Halfway those that have the new list are cut off from the others, for longer than a new voter is silent.
    """
    chance, at_ms = world.chance, 8_000.0
    for voters in steps:
        order = chance.sample(list(world.machines), len(world.machines))
        half = chance.randint(1, len(order) - 1)
        for index, name in enumerate(order):
            if index == half:
                at_ms += chance.uniform(0, 7_000)
                split(world, at_ms, SILENCE_MS, order[:half], order[half:])
                at_ms += chance.choice((0, SILENCE_MS - 100))
            at_ms += chance.choice((50, chance.uniform(50, 1_500)))
            restart(world, name, at_ms, 20, voters)
        at_ms += 100


def check_liveness(world: World, *, has_cut: bool) -> None:
    """Heal everything; then every machine can register, also with one link cut: each still reaches a majority."""
    for a, b in world.links:
        world.heal(a, b)
    for name, machine in world.machines.items():
        world.thaw(name)
        world.start(name, machine.voters)
    world.run(world.span_ms + CALM_MS)
    if has_cut:
        world.cut(*world.chance.choice(list(world.links)))
    for name in world.machines:
        world.register(name, f"new {name}", 1_000)
    world.run(world.span_ms + CALM_MS + 4_000)
    world.problems += [f"{name} cannot register" for name in world.machines if not world.holders.get(f"new {name}")]


def check_history(world: World) -> None:
    for _, answered_ms, key, token in world.tokens:
        for requested_ms, _, later_key, later in world.tokens:
            if key == later_key and answered_ms < requested_ms and later <= token:
                world.problems.append(f"{key}: token {later} after {token}")
    try:
        violation = find_violation(world.history, registry_model, key=lambda each: each.argument[0])
    except Undecided:
        world.counts["undecided"] = 1
    else:
        world.problems += [violation] if violation else []


if __name__ == "__main__":
    first, last, bug = int(sys.argv[1]), int(sys.argv[2]), BUGS[sys.argv[3]] if len(sys.argv) > 3 else NO_BUG
    began, failed, total = time.perf_counter(), [], Counter[str]()
    for seed in range(first, last):
        world = run_seed(seed, bug)
        total.update(world.counts)
        if world.problems:
            failed.append(seed)
            if len(failed) <= 3:
                print(f"seed {seed}:", *world.problems[:4], sep="\n  ")
    print(
        f"{last - first} seeds, {len(failed)} failed {failed[:10]}, {time.perf_counter() - began:.0f} s, {dict(total)}"
    )
