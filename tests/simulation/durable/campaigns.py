"""The frame of the seeded campaigns of workers. The seed chooses the layout too: without shards, or with a few."""

from __future__ import annotations

import logging
import random
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from tests.support.layouts import with_shards
from zmqcluster.testing import Simulation

SHARDS_COUNTS = (None, None, None, 1, 3, 8)


def shards_of(seed: int) -> int | None:
    return random.Random(f"layout {seed}").choice(SHARDS_COUNTS)


@contextmanager
def simulated(seed: int, nodes: int, *, prints: bool, **options: Any) -> Iterator[Simulation]:
    """Yield the simulation of a seed. ``prints`` its trace at the end, also after a failure."""
    with with_shards(shards_of(seed)), Simulation(seed, nodes, **options) as simulation:
        simulation.trace.add("workers", f"shards={shards_of(seed)}")
        try:
            yield simulation
        finally:
            if prints:
                print(simulation.trace.tail(100_000))


def run_command(run_seed: Callable[..., object]) -> None:
    """With one argument run that seed, and print its trace. With two run that range, and print each seed that fails."""
    if len(sys.argv) == 2:
        run_seed(int(sys.argv[1]), prints=True)
        return
    logging.disable(logging.CRITICAL)
    seeds, failed_count = range(int(sys.argv[1]), int(sys.argv[2])), 0
    for seed in seeds:
        try:
            run_seed(seed)
        except Exception as error:
            failed_count += 1
            print(f"seed {seed}, shards={shards_of(seed)}: {type(error).__name__}: {str(error)[:400]}", flush=True)
    print(f"{failed_count} of {len(seeds)} seeds have failed")
    sys.exit(failed_count > 0)
