"""Counts of the ``Workers`` of a node, by kind. No function here visits a worker, and any thread may call them."""

import sys
from typing import NamedTuple

from zmqcluster.core import Scheduler
from zmqcluster.ids import Pid
lazy from zmqcluster.cluster.replica import running_replica
lazy from zmqcluster.cluster.replica_keys import SUPERVISORS
lazy from zmqcluster.durable.state.state_writer import AWAKE
lazy from zmqcluster.durable.workers.directory import Directory
lazy from zmqcluster.durable.workers.starter import DIRECTORIES
lazy from zmqcluster.durable.workers.switch import LayoutServer


class KindCounts(NamedTuple):
    """The workers of one kind on one node. A number of shards is 0 for workers without shards.

    Attributes:
        configured, in_use: the number of shards with which the node was started, and the one in force.
        former: the numbers that a switch has not left yet.
        differing: the peers with another setting than this node, and theirs; None for one that was just lost.
        shards, awake: those that run on this node.
        evicted: the workers that ``max_awake`` has put to sleep since the node started.
    """

    kind: str
    scope: str
    server: str
    configured: int
    in_use: int
    former: tuple[int, ...]
    differing: dict[str, int | None]
    shards: int
    awake: int
    max_awake: int | None
    evicted: int


def shards_setting(shards: int) -> str:
    """Return a number of shards as the argument of ``Workers``."""
    return f"shards={shards or None}"


def directories(scheduler: Scheduler) -> list[Directory]:
    """Return the directory of each kind. A program without ``Workers`` is spared their import, which is slow."""
    if "zmqcluster.durable.workers.directory" not in sys.modules:
        return []
    return [each for _, each in DIRECTORIES.items(scheduler.node_local) if isinstance(each, Directory)]


def listed_pids(scheduler: Scheduler) -> list[Pid]:
    """Return the processes of a node, except the workers of kinds that have shards here: those are only counted."""
    sharded = [each.starter.server for each in directories(scheduler) if each.shards_count]
    return scheduler.pids(tuple(server._behaviour_table() for server in sharded))


def kind_counts(scheduler: Scheduler) -> list[KindCounts]:
    """Return the kinds that this node hosts, sorted. A client hosts none."""
    return [counts for each in directories(scheduler) if (counts := _counts(scheduler, each)) is not None]


def _counts(scheduler: Scheduler, directory: Directory) -> KindCounts | None:
    starter = directory.starter
    replica = running_replica(scheduler, SUPERVISORS.prefix + starter.supervisor.scope)
    if not isinstance(replica, LayoutServer):
        return None
    awake = scheduler.node_local.get(AWAKE, {}).get(starter.kind)
    return KindCounts(
        starter.kind,
        starter.supervisor.scope,
        starter.server.__name__,
        directory.shards,
        *directory.in_use,
        replica.differing,
        directory.shards_count,
        0 if awake is None else awake.count,
        starter.max_awake,
        0 if awake is None else awake.evicted_count,
    )
