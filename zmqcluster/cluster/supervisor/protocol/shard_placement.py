"""The shards of ``Workers`` as children of a cluster supervisor: their ids, and an even spread over the hash ring.

The ring alone gives the largest of 8 nodes up to a quarter more than its share of 1,024 shards. Here each shard in turn
goes to the first node on the ring that has less than its share and a margin. All nodes with the same members agree.
Source: Mirrokni, Thorup and Zadimoghaddam, Consistent Hashing with Bounded Loads.
"""

import math
from collections import Counter
from functools import lru_cache

from zmqcluster.cluster.supervisor.protocol.placement import Uniform

SHARD_PREFIX = "zmqcluster.shard:"  # of their ids, which are part of the wire format
BLOCK_SHARDS = 1_024  # that are spread together, in a few milliseconds
BLOCKS_KEPT_MAX = 256  # the largest number of shards has 64
MARGIN_SHARE, MARGIN_SHARDS = 0.01, 1  # without a margin, a join would move more shards between the nodes that stay


def shard_id(number: int, count: int) -> str:
    """Return the id of a shard as a child of the cluster supervisor, which is also its name in the registry."""
    return f"{SHARD_PREFIX}{number}/{count}"


def count_of(child_id: str) -> int | None:
    """Return the number of shards in the layout of this child; None if it is not a shard."""
    count = child_id.rpartition("/")[2] if child_id.startswith(SHARD_PREFIX) else ""
    return int(count) if count.isdecimal() and len(count) < 10 else None


def node_of_shard(child_id: str, members: tuple[str, ...]) -> str | None:
    """Return the member that is to run a shard; None if the child is not one."""
    count, digits = count_of(child_id), child_id[len(SHARD_PREFIX) :].partition("/")[0]
    if count is None or not digits.isdecimal() or len(digits) >= 10:
        return None
    if (number := int(digits)) >= count or child_id != shard_id(number, count):
        return None
    block, position = divmod(number, BLOCK_SHARDS)
    return _spread(block, count, members)[position]


@lru_cache(maxsize=BLOCKS_KEPT_MAX)
def _spread(block: int, count: int, members: tuple[str, ...]) -> list[str]:
    """Return the node of each shard in a block."""
    numbers = range(count)[block * BLOCK_SHARDS :][:BLOCK_SHARDS]
    load_max = math.ceil(len(numbers) / len(members) * (1 + MARGIN_SHARE)) + MARGIN_SHARDS
    ring, loads, nodes = Uniform(), Counter[str](), []
    for child_id in (shard_id(number, count) for number in numbers):
        node = ring.choose(child_id, members)
        if loads[node] >= load_max:
            node = next(each for each in ring.order(child_id, members) if loads[each] < load_max)
        loads[node] += 1
        nodes.append(node)
    return nodes
