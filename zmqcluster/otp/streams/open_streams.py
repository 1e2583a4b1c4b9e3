"""The open streams of each server of a node. A server that moves waits for them."""

from collections import Counter

from zmqcluster.core import at_end, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.support.node_local import NodeKey

OPEN: NodeKey[Counter[Pid]] = NodeKey("streams.open")


def count_stream(server: Pid, source: Pid) -> None:
    """Count a stream of ``server`` until the process ``source`` has ended."""
    counts = current_scheduler().node_local.setdefault(OPEN, Counter())

    def on_end(_: Pid) -> None:
        counts[server] -= 1
        if not counts[server]:
            del counts[server]

    if at_end(source, OPEN, on_end):
        counts[server] += 1


def has_open_streams(server: Pid) -> bool:
    return server in current_scheduler().node_local.get(OPEN, ())
