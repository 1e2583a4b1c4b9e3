"""Search for children of the cluster supervisors by a part of their ids, on any node that runs a replica."""

import asyncio
import heapq
from operator import attrgetter

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.core import current_scheduler, message
from zmqcluster.support.frozen import frozen

CHUNK = 2_000  # children searched in one turn of the event loop: less than a millisecond


@message(tag="inspect.child")
@frozen
class ChildPlace:
    """Says where a child of a cluster supervisor runs, as returned by ``inspect.find_children``.

    Attributes:
        scope: The scope of the cluster supervisor.
        id: The id of the child.
        node: The node on which the child runs.
        state: The child's state, such as ``"running"``.
    """

    scope: str
    id: str
    node: str
    state: str


async def find_children(text: str, count: int) -> list[ChildPlace]:
    """Search the children of this node's cluster supervisors, and return the matches, sorted by scope and id. Shards
    and the workers in them are not included.

    Args:
        text: The text that an id must contain. Case is ignored.
        count: Maximum number of results.
    """
    found: list[ChildPlace] = []
    for scope, supervisor in SUPERVISORS.items(current_scheduler().node_local):
        from zmqcluster.cluster.supervisor.protocol.placement import (
            SHARD_PREFIX,  # slow, unless a supervisor runs
        )

        child_ids = supervisor.requests.child_ids()
        for first in range(0, len(child_ids), CHUNK):
            matching = [each for each in child_ids[first : first + CHUNK] if text.lower() in each.lower()]
            matching = [each for each in matching if not each.startswith(SHARD_PREFIX)]
            found += [ChildPlace(scope, *row) for row in map(supervisor.requests.find, matching) if row is not None]
            found = heapq.nsmallest(count, found, key=attrgetter("scope", "id"))
            await asyncio.sleep(0)
    return found
