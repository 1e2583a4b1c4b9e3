"""Messages of a cluster supervisor: between replicas, to callers, and events for the driver of a replica."""

from dataclasses import dataclass
from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_record import ChildRecord, ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.child_requests import ChildFound
from zmqcluster.core import message
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_signal

# --- between replicas


@message(tag="children.hello")
@dataclass(frozen=True, slots=True)
class SupervisorHello:
    """The first message in a session: the sender, the replicas that it reaches, and the buckets of its table."""

    replica: Pid
    members: tuple[Pid, ...]
    buckets: list[int]


@message(tag="children.members")
@dataclass(frozen=True, slots=True)
class Members:
    """The replicas that the sender reaches, itself included. If empty: it is leaving, and takes no more children."""

    members: tuple[Pid, ...]


@message(tag="children.leaving")
@dataclass(frozen=True, slots=True)
class ReplicaLeaving:
    """The sender is shutting down, and its children have exited."""

    replica: Pid


@message(tag="children.update")
@dataclass(frozen=True, slots=True)
class ChildrenUpdate:
    """Records to merge. If ``number`` is not 0, the receiver answers ``UpdateAcknowledged``."""

    number: int
    children: list[ChildRecord]


@message(tag="children.acknowledged")
@dataclass(frozen=True, slots=True)
class UpdateAcknowledged:
    """The sender has merged every update up to ``number``."""

    number: int


@message(tag="children.digest")
@dataclass(frozen=True, slots=True)
class TableDigest:
    """The digest of the sender's table."""

    digest: int


@message(tag="children.compare")
@dataclass(frozen=True, slots=True)
class CompareTables:
    """Request for the records in the buckets that differ from these."""

    buckets: list[int]


@message(tag="children.problems")
@dataclass(frozen=True, slots=True)
class ChildProblems:
    """By child, why it has failed or waits."""

    problems: dict[str, str]


# --- replies to callers


register_signal(ChildFound, "children.found")


@message(tag="children.elsewhere")
@dataclass(frozen=True, slots=True)
class Redirect:
    """Ask the replica on ``node``."""

    node: str


@message(tag="children.later")
@dataclass(frozen=True, slots=True)
class RetryLater:
    """Retry: the child is being started, stopped or moved, or records of other nodes are still missing."""


@message(tag="children.refused")
@dataclass(frozen=True, slots=True)
class FirstStartFailed:
    """The first start failed, so there is no such child."""

    reason: Any


@message(tag="children.failed")
@dataclass(frozen=True, slots=True)
class RestartLimitReached:
    """The child exceeded its restart limit, and stays down until it is terminated."""

    max_restarts: int
    max_restarts_ms: int


@message(tag="children.terminated")
@dataclass(frozen=True, slots=True)
class ChildTerminated:
    """The child has stopped permanently."""


@message(tag="children.not_found")
@dataclass(frozen=True, slots=True)
class ChildNotFound:
    """There is no such child."""


# --- events for the driver, never sent


@dataclass(frozen=True, slots=True)
class StopProcess:
    """Stop the process of ``run``, even if it is still starting; then call ``on_ended``."""

    run: int
    reason: Any


@dataclass(frozen=True, slots=True)
class StopWhenIdle:
    """Let the busy process of ``run`` finish its work. If it is still to move then, call ``moves.stop``."""

    run: int


@dataclass(frozen=True, slots=True)
class ChildFailed:
    """The child ``id`` exceeded its restart limit, and stays down. ``reason`` is its last exit reason.

    ``is_repeated``: no node could start it, and the start will be retried.
    """

    id: str
    reason: Any
    is_repeated: bool = False


@dataclass(frozen=True, slots=True)
class LifeEnded:
    """The child with this spec was terminated and requested again: a process of the life ``life_ms`` is stopping.

    That process may run on a node that was unreachable, and hold the child's name there.
    """

    spec: ReplicatedChildSpec
    life_ms: int


@dataclass(frozen=True, slots=True)
class ChildrenTaken:
    """This node has taken over ``count`` children of ``node``, which is gone."""

    node: str
    count: int


@dataclass(frozen=True, slots=True)
class ChildrenGiven:
    """This node has handed children over because of ``why``; ``counts`` has their number by node."""

    counts: dict[str, int]
    why: str


@dataclass(frozen=True, slots=True)
class QuorumChanged:
    """This node has or has lost the quorum: it reaches ``count`` of ``size`` members, itself included."""

    has_quorum: bool
    count: int
    size: int


@dataclass(frozen=True, slots=True)
class ContinueReconciling:
    """More children are to be reconciled: call ``continue_reconciling`` after the messages that are waiting now."""
