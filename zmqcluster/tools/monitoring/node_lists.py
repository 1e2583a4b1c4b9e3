"""The tables of ``ls``: the nodes of this host and user, and the nodes of a cluster as one of its members sees them.

The nodes of this host are read from the run directories and /proc, which needs no cookie. Their states are:

    up        its process holds the lock on its name
    stopped   as up, but the process was stopped by a signal
    stalled   as up, but its event loop has been blocked for ``STALLED_MS_MIN``
    silent    as up, but it did not answer a request
    dead      its process was killed; the entry stays until another node removes it

Rule: values that the system does not provide are left blank; memory, age and ``stopped`` come from /proc.
"""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from zmqcluster.errors import ClusterError, NoProcessError
from zmqcluster.network.transport.name_lock import read_loop_lag_ms, requires_cookie
from zmqcluster.network.transport.node_entry import NodeEntry, list_entries
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.support.system.memory import resident_bytes
from zmqcluster.support.system.processes import process_status
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import connect_to, unconnected_counts, with_unconnected_programs
from zmqcluster.tools.monitoring.node_overview import Overview
from zmqcluster.tools.monitoring.text_table import columns, count, duration, size

STALLED_MS_MIN = 2_000  # two ticks of the slowest preset, and a margin for a busy machine


# --- the nodes of this host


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


# --- the nodes of a cluster


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A member of a cluster, as one of its nodes sees it. ``peers`` and ``workers`` are None if it did not answer."""

    node: str
    state: str
    node_type: str
    version: int | None
    peers: int | None
    workers: int | None


async def overviews(nodes: Iterable[str], known_to: str | None = None) -> dict[str, Overview]:
    """Return the overview of each of ``nodes`` that answers. ``known_to`` is a connected node whose peers they are."""
    names = list(nodes)
    answers = await asyncio.gather(*(_overview_or_none(name, known_to) for name in names))
    return {name: overview for name, overview in zip(names, answers, strict=True) if overview is not None}


async def list_members(target: str) -> list[MemberRow]:
    """Return ``target`` and the nodes it is connected to, also only on need, except the running one, sorted by name.

    Raises:
        ConnectionFailed: ``target`` cannot be reached.
        NoProcessError: ``target`` runs no inspector.
    """
    await connect_to(target)
    try:
        overview = await inspect.at(target).overview()
    except NoProcessError:
        raise NoProcessError(f"{target}: it runs no inspector, start it with zc.run") from None
    own = own_node().name
    peers = [peer for peer in overview.peers if peer.node != own]
    unconnected = set(with_unconnected_programs([target])) - {target, *(peer.node for peer in peers)}
    answers = await overviews([*(peer.node for peer in peers), *unconnected], target)
    answers[target] = overview
    further = unconnected_counts(answers)

    def counts(name: str) -> tuple[int | None, int | None]:
        if (answer := answers.get(name)) is None:
            return None, None
        return sum(peer.node != own for peer in answer.peers) + further[name], answer.workers

    rows = [MemberRow(target, "up", "this", None, *counts(target))]
    rows += [MemberRow(peer.node, peer.state, peer.node_type, peer.version, *counts(peer.node)) for peer in peers]
    for name in unconnected:
        terms = own_node().terms(name)
        state = "up" if name in answers else "suspect"
        rows.append(MemberRow(name, state, "visible", None if terms is None else terms.version, *counts(name)))
    return sorted(rows, key=lambda row: row.node)


async def _overview_or_none(node: str, known_to: str | None) -> Overview | None:
    try:
        await connect_to(node, known_to=known_to)
        return await inspect.at(node).overview()
    except ClusterError:
        return None


def members_table(members: Sequence[MemberRow]) -> list[str]:
    """Return a header and a line for each member."""
    rows = [
        (each.node, each.state, each.node_type, count(each.version), count(each.peers), count(each.workers))
        for each in members
    ]
    return columns(("NODE", "STATE", "TYPE", "VERSION", "PEERS", "WORKERS"), rows)
