"""Nodes of a release that is too old to join this one, as far as the first connections of a node show them.

A node dials those that its topologies find, and their peers, and its handshake refuses the old ones. One that has
another cookie or cluster name, or does not answer, is not found.
"""

import asyncio

from zmqcluster.network.protocol.session.handshake import is_too_old
from zmqcluster.runtime.node import Node

STEP_S, SEARCH_S_MAX = 0.1, 3.0
QUIET_STEPS = 3  # without an attempt to connect: a peer names its neighbours after its own handshake


async def find_old_nodes(node: Node) -> list[str]:
    """Wait until the node's attempts to connect have ended, or a few seconds; return those that it has refused."""
    if node.links is None:
        return []
    quiet_count = 0
    for _ in range(round(SEARCH_S_MAX / STEP_S)):
        await asyncio.sleep(STEP_S)
        if old := [name for name, problem in node.links.problems.items() if is_too_old(problem)]:
            return sorted(old)
        dialled = node.links.peers.active_except({*node.links.up, *node.links.problems})
        has_searched = all(getattr(topology, "has_searched", True) for topology in node.topologies)
        quiet_count = quiet_count + 1 if has_searched and not dialled else 0
        if quiet_count == QUIET_STEPS:
            break
    return []
