"""Successors of lost programs. A client has a new node name at each start, but keeps its ``name=``."""

from __future__ import annotations

from collections.abc import Mapping

from zmqcluster.tools.monitoring.traffic.program_names import label_of

__all__ = ["successors"]


def successors(losses_ms: Mapping[str, int], starts_ms: Mapping[str, int]) -> dict[str, str | None]:
    """Return for each lost client the later client with the same ``name=`` that has taken its place, if any.

    Each client takes one place.

    Args:
        losses_ms: When each lost client was last known to run.
        starts_ms: When each client that may be a successor has started.
    """
    unused = sorted(starts_ms, key=starts_ms.__getitem__)
    found = {}
    for lost in sorted(losses_ms, key=losses_ms.__getitem__):
        later = (each for each in unused if each != lost and starts_ms[each] >= losses_ms[lost])
        found[lost] = successor = next((each for each in later if label_of(each) == label_of(lost)), None)
        if successor is not None:
            unused.remove(successor)
    return found
