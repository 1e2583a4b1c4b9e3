"""Nodes of this host and user, read from the run directories and /proc: the table of ``ls``. Needs no cookie.

    up        its process holds the lock on its name
    stopped   as up, but the process was stopped by a signal
    stalled   as up, but its event loop has been blocked for ``STALLED_MS_MIN``
    silent    as up, but it did not answer a request
    dead      its process was killed; the entry stays until another node removes it

Rule: values that the system does not provide are left blank; memory, age and ``stopped`` come from /proc.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from zmqcluster.network.transport.name_lock import read_loop_lag_ms, requires_cookie
from zmqcluster.network.transport.node_entry import NodeEntry, list_entries
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.support.system.memory import resident_bytes
from zmqcluster.support.system.processes import process_status
from zmqcluster.tools.monitoring.node_overview import Overview
from zmqcluster.tools.monitoring.text_table import columns, count, duration, size

STALLED_MS_MIN = 2_000  # two ticks of the slowest preset, and a margin for a busy machine


@dataclass(frozen=True, slots=True)
class HostRow:
    """A node of this host. Fields are None if unknown: for a dead node, or one that was not asked.

    ``peers`` counts the nodes it is connected to, also only on need. ``workers`` counts the children of cluster
    supervisors that run on it.
    """

    node: str
    pid: int
    state: str
    age_s: float | None
    memory_bytes: int | None
    endpoints: tuple[str, ...]
    peers: int | None = None
    workers: int | None = None
    has_cookie: bool = True
    cluster: str | None = None

    def with_answer(self, overview: Overview | None, unconnected_count: int = 0) -> HostRow:
        """Return this row with the node's own overview; None: the node did not answer."""
        if overview is None:
            return replace(self, state="silent") if self.state == "up" else self
        visible = sum(peer.node_type == "visible" for peer in overview.peers)
        return replace(self, peers=visible + unconnected_count, workers=overview.workers)


def list_nodes(run_dirs: RunDirectories) -> list[HostRow]:
    """Return the nodes of this host and user, sorted by name.

    Raises:
        ConfigError: no run directory can be used.
    """
    return [_row_of(entry, run_dirs.paths) for entry in list_entries(run_dirs)]


def nodes_table(nodes: Iterable[HostRow]) -> list[str]:
    """Return a header and a line for each node."""
    rows = [
        (
            each.node,
            str(each.pid),
            each.state,
            count(each.peers),
            count(each.workers),
            duration(each.age_s),
            size(each.memory_bytes),
            " ".join(each.endpoints),
        )
        for each in nodes
    ]
    return columns(("NODE", "PID", "STATE", "PEERS", "WORKERS", "AGE", "MEMORY", "ENDPOINTS"), rows)


def _row_of(entry: NodeEntry, run_dirs: Sequence[Path]) -> HostRow:
    if not entry.is_alive:
        return HostRow(entry.name, entry.pid, "dead", None, None, entry.endpoints)
    status = process_status(entry.pid)
    state = "stopped" if status and status.is_stopped else "up"
    if state == "up" and (read_loop_lag_ms(run_dirs, entry.name) or 0) > STALLED_MS_MIN:
        state = "stalled"
    figures = status.age_s if status else None, resident_bytes(entry.pid)
    has_cookie = requires_cookie(run_dirs, entry.name)
    return HostRow(
        entry.name, entry.pid, state, *figures, entry.endpoints, has_cookie=has_cookie, cluster=entry.cluster
    )
