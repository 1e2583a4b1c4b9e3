"""``Snapshot``: what the nodes of a cluster have reported at one moment."""

from dataclasses import dataclass, field

from zmqcluster.runtime.broadcasts.addressing import Stall
from zmqcluster.tools.monitoring.server_faults import DownChild, ServerCrashes
from zmqcluster.tools.monitoring.traffic.details import Details
from zmqcluster.tools.monitoring.traffic.report import NodeTraffic
from zmqcluster.tools.monitoring.traffic.stored_queues import ConsumerReport, QueueReport


@dataclass(frozen=True, slots=True)
class Snapshot:
    """All by node. ``silent`` says why each other node has not answered; for ``unreached`` see ``Summary``."""

    reports: dict[str, NodeTraffic]
    silent: dict[str, str]
    details: dict[str, Details] = field(default_factory=dict)
    unreached: dict[str, str] = field(default_factory=dict)
    queues: dict[str, QueueReport] = field(default_factory=dict)
    delayed: dict[str, list[tuple[str, str, int]]] = field(default_factory=dict)  # scope, queue and count
    unknown_stores: dict[str, str] = field(default_factory=dict)  # see ``QueueOverview``
    store_files: dict[str, str] = field(default_factory=dict)  # of the nodes that have a SQLite store
    consumers: dict[str, list[ConsumerReport]] = field(default_factory=dict)
    enqueued: dict[str, set[tuple[str, str]]] = field(default_factory=dict)  # all scopes with topics, where known
    crashes: dict[str, list[ServerCrashes]] = field(default_factory=dict)
    stalls: dict[str, list[Stall]] = field(default_factory=dict)
    droppable: dict[str, set[tuple[str, int]]] = field(default_factory=dict)  # see ``droppable_backlogs``
    down_children: dict[str, list[DownChild]] = field(default_factory=dict)
