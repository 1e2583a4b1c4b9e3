"""Record of a cluster supervisor's child: what runs, where, and which of two records of one child is valid.

    id      created_ms  ended  generation  owner  version  state
    "DON-7"        100      0           1   a#12     1003  running      first requested at 100 ms, placed on a
    "DON-7"        100      0           2   b#40     1000  starting     a was lost, b took over
    "DON-7"        100      0           3   c#41        0  starting     b shuts down, and has handed it to c
    "DON-7"        100      0           3   c#41     1008  stopping     it is being terminated
    "DON-7"        100    900           3   c#41     1009  terminated   ends every life that began up to 900 ms
    "DON-7"        950    900           1   a#13     1001  running      requested again

A *life* of a child lasts from its first ``ensure``, at ``created_ms``, until it is terminated or finishes. Of two lives
the earlier is valid, so a node that requests a child it does not know yet does not stop the running one. Within a life
the higher generation is valid, then the smaller owner. The owner is the pid of a replica of the supervisor. The next
generation begins when another replica takes the child over from a lost owner, or when the owner hands it to another.
Only the owner writes the versions from ``OWN_VERSION`` on. A lower version comes from the replica that handed the child
over, and is the number of consecutive failed starts. As a result ``supersedes`` orders any two records of an id that
can exist, and with ``merge`` all replicas converge.

After a split brain a child may run twice: on its first owner, and where it was taken over by a superseding record. If
the first owner was in a minority, its process is stopped, because most nodes have used the other one. Otherwise the
first owner takes the child back, with the next generation and its old ``since``. A minority that returns therefore
disturbs no child.

    generation    how often the owner changed << 20 | since, the number of the change with which this run began

The two classes and these rules are in records.pyx. Their fields and order are frozen on the wire, because released
nodes read them. New information about a child needs a message of its own: see "Changing it" in
docs/internals/wire-format.md.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, TypeGuard

from zmqcluster.cluster.registry.protocol import precedence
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
# FAILED: it exceeded its restart limit; it stays in this state, with its owner, until it is terminated.
RUNNING = "running"
STOPPING = "stopping"  # being terminated; its process has not ended yet
FINISHED = "finished"
TERMINATED = "terminated"

register_signal(ReplicatedChildSpec, "children.plan")
register_signal(ChildRecord, "children.child")

# The registry orders names by ``ChildRecord.rank``. The compiled records have their own copy of its layout.
assert (SINCE_BITS, FIRST_GENERATION) == (precedence.SINCE_BITS, precedence.FIRST_GENERATION)


def began_earlier(mine: ChildRecord, other: ChildRecord) -> bool:
    """Whether the run of ``mine`` began before that of ``other``, in the same life."""
    return mine.created_ms == other.created_ms > other.ended and (mine.since, mine.owner) < (other.since, other.owner)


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
