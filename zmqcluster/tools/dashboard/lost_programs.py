"""Successors of lost programs. A client has a new node name at each start, but keeps its ``name=``."""

from collections.abc import Iterable, Mapping

from zmqcluster.network.node_identity import is_client_name
from zmqcluster.tools.dashboard.view import EventRow
from zmqcluster.tools.monitoring.server_faults import CRASHES_MIN
from zmqcluster.tools.monitoring.traffic.program_names import label_of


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


def repeated_losses(losses: Iterable[EventRow], starts_ms: Mapping[str, int]) -> dict[str, list[EventRow]]:
    """Return the losses of each program that goes down again after its restarts, the oldest first.

    Programs that had started before the first of them was lost count as one: their host may have failed once.
    """
    by_program: dict[str, list[EventRow]] = {}
    for loss in sorted(losses, key=lambda each: each.clock_ms):
        if name := label_of(loss.about) if is_client_name(loss.about) else loss.about:
            earlier = by_program.setdefault(name, [])
            if not earlier or starts_ms.get(loss.about, loss.clock_ms) >= earlier[0].clock_ms:
                earlier.append(loss)
    return {name: each for name, each in by_program.items() if len(each) >= CRASHES_MIN}
