"""The seeds with which a campaign searches for a planted bug."""

from __future__ import annotations

SEEDS_COUNT_MAX = 200


def search_from(seed: int) -> range:
    """Begin with the seed that finds the bug. The others run only if a change has made that seed draw other faults."""
    return range(seed, seed + SEEDS_COUNT_MAX)
