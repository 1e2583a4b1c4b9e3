"""Shortest job first: the order in which the holes of a scope are filled.

A *hole* is the range of a publisher's messages that one subscription may lack. The holes of one *turn* share a replay,
and hold their live messages until it has ended. So a hole shares its turn only with those of a similar size.
"""

from collections.abc import Mapping

SINGLE_TURN_BYTES = 32 * 1024  # so little is not worth a further round trip
SIZE_RATIO_MAX = 4  # within a turn


def plan_turns[Key](sizes_bytes: Mapping[Key, int]) -> list[list[Key]]:
    """Return the keys of each turn, those with the smallest sizes first."""
    if sum(sizes_bytes.values()) <= SINGLE_TURN_BYTES:
        return [list(sizes_bytes)]
    turns: list[list[Key]] = []
    for key in sorted(sizes_bytes, key=sizes_bytes.__getitem__):
        if not turns or sizes_bytes[key] > SIZE_RATIO_MAX * sizes_bytes[turns[-1][0]]:
            turns.append([])
        turns[-1].append(key)
    return turns
