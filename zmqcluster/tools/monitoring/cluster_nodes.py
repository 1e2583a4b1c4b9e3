"""Nodes of a cluster, as one of its members sees them: the table of ``ls NODE``."""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from zmqcluster.errors import ClusterError, NoProcessError
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import connect_to
from zmqcluster.tools.monitoring.node_overview import Overview
from zmqcluster.tools.monitoring.text_table import columns, count
from zmqcluster.tools.monitoring.unconnected_programs import unconnected_counts, with_unconnected_programs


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
