"""Which of the lost programs are still missing. A client has a new node name at each start, but keeps its ``name=``."""

from __future__ import annotations

from collections.abc import Mapping

from zmqcluster.tools.monitoring.traffic.program_names import label_of

__all__ = ["not_restarted"]


def not_restarted(losses_ms: Mapping[str, int], starts_ms: Mapping[str, int]) -> set[str]:
    """Return the lost clients whose place no later client with the same ``name=`` has taken. Each takes one place.

    Args:
        losses_ms: When each lost client was last known to run.
        starts_ms: When each client has started, whether or not it still runs.
    """
    unused = sorted(starts_ms, key=starts_ms.__getitem__)
    missing = set()
    for lost in sorted(losses_ms, key=losses_ms.__getitem__):
        later = (each for each in unused if each != lost and starts_ms[each] >= losses_ms[lost])
        successor = next((each for each in later if label_of(each) == label_of(lost)), None)
        if successor is None:
            missing.add(lost)
        else:
            unused.remove(successor)
    return missing
