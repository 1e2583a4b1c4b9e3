"""Records of a cluster supervisor's children: their states, their tags on the wire, and the checks of received ones.

The supervisor has a *replica* on each node. A ``ChildRecord`` is what all replicas know of one child: its state, its
*owner*, which is the replica that is to run it, and the ``ReplicatedChildSpec`` from which it is started.

Both classes are compiled, in records.pyx, with the rules for merging two records. This module registers them as
messages. Their fields and order are frozen on the wire, because released nodes read them. New information about a child
needs a message of its own: see "Changing it" in docs/internals/wire-format.md.
"""

from functools import lru_cache
from typing import Any, TypeGuard

from zmqcluster.cluster.registry.protocol import unique_names
from zmqcluster.cluster.supervisor.protocol.records import (
    FAILED,
    FIRST_GENERATION,
    OWN_VERSION,
    SINCE_BITS,
    STARTING,
    WAITING,
    ChildRecord,
    ReplicatedChildSpec,
    merge,
    owner_nodes,
    revokes,
    supersedes,
)
from zmqcluster.ids import NodeName
from zmqcluster.native.message_types import register_signal
from zmqcluster.network.protocol.restart_policy import RESTARTS

__all__ = [
    "FAILED",
    "FINISHED",
    "FIRST_GENERATION",
    "OWN_VERSION",
    "RUNNING",
    "SINCE_BITS",
    "STARTING",
    "STOPPING",
    "TERMINATED",
    "WAITING",
    "ChildRecord",
    "ReplicatedChildSpec",
    "began_earlier",
    "check_records",
    "is_spec",
    "merge",
    "revokes",
    "supersedes",
]

# WAITING: no node can start the child; the start is retried after a delay, and when a node joins.
# FAILED: it exceeded its restart limit; it stays so, with its owner, until it is terminated or a Singleton retries it.
RUNNING = "running"
STOPPING = "stopping"  # being terminated; its process has not ended yet
FINISHED = "finished"
TERMINATED = "terminated"

register_signal(ReplicatedChildSpec, "children.plan")
register_signal(ChildRecord, "children.child")

# The registry orders names by ``ChildRecord.rank``. The compiled records have their own copy of its layout.
assert (SINCE_BITS, FIRST_GENERATION) == (unique_names.SINCE_BITS, unique_names.FIRST_GENERATION)


def began_earlier(mine: ChildRecord, other: ChildRecord) -> bool:
    """Whether the child began to run on the owner of ``mine`` before it did on that of ``other``.

    It is False unless both records stem from the same request for the child, and that child has not ended since.
    """
    is_same_request = mine.created_ms == other.created_ms
    return is_same_request and not other.has_ended and (mine.since, mine.owner) < (other.since, other.owner)


# --- validation of what a peer sends


def check_records(records: list[Any]) -> None:
    """Check all records of a message, before any of them is merged.

    An invalid record ends the session with its sender. If it were merged, it would crash every replica that has it once
    its owner is lost, because then the replicas compute who takes the child over.

    Raises:
        RemoteProtocolError: a record is invalid.
        ConfigError: the name of an owner's node is invalid.
    """
    for node in owner_nodes(records, RESTARTS):
        _check_node(node)


def is_spec(spec: object) -> TypeGuard[ReplicatedChildSpec]:
    """Whether ``spec`` is valid for the replicas. Its server and arguments are checked where the child starts."""
    return isinstance(spec, ReplicatedChildSpec) and spec.restart in RESTARTS and spec.max_restarts_ms > 0


_check_node = lru_cache(NodeName.parse)
