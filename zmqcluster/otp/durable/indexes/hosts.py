"""Hosts of a kind: the classes with which this node saves it, and what the other nodes say about theirs."""

from __future__ import annotations

from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler
from zmqcluster.errors import NotExported
from zmqcluster.node_local import NodeKey
from zmqcluster.otp import erpc
from zmqcluster.otp.durable.indexes.catalog import Catalog, Definition
from zmqcluster.otp.durable.indexes.server_entries import JOBS_DEFINITION, job_entries_in, rewrite_entries
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.peer_requests import ask_all
from zmqcluster.otp.durable.state_writer import awake_servers
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote

__all__ = [
    "HOSTED", "Declared", "Hosts", "ask_hosts", "declared_here", "hosted_classes", "leave_to_instances", "wanted_here",
]

Declared = dict[str, Definition]  # by the name of the index
HOSTED: NodeKey[dict[str, list[Any]]] = NodeKey("durable.hosted")
ANSWER_S = 2.0


class Hosts(NamedTuple):
    """The other hosts. ``is_whole``: as far as this node can tell, no further node saves states."""

    declared: dict[str, Declared]  # by node
    is_whole: bool

    def without(self, name: str, definition: Definition) -> list[str]:
        return [host for host, declared in self.declared.items() if declared.get(name) != definition]


def hosted_classes() -> dict[str, list[Any]]:
    """Return the DurableFields of this node by kind, the latest last. A kind has several after ``sys.change_code``."""
    return current_scheduler().node_local.setdefault(HOSTED, {})


@remote(name="zmqcluster.indexes:declared")
def declared_here(kind: str) -> Declared | None:
    """Return the indexes that each commit of this node maintains; None if it does not host the kind."""
    classes = [{index.name: index.stored for index in each.indexes} for each in hosted_classes().get(kind, ())]
    if not classes:
        return None
    own = {name: stored for name, stored in classes[-1].items() if all(each.get(name) == stored for each in classes)}
    return {**own, JOBS: JOBS_DEFINITION}


def wanted_here(kind: str, catalog: Catalog) -> Declared:
    """Return the indexes that the catalog should list. That of jobs is built once a class has had a job, and stays."""
    has_jobs = JOBS in catalog.indexes or any(each.has_jobs for each in hosted_classes().get(kind, ()))
    return {name: stored for name, stored in (declared_here(kind) or {}).items() if has_jobs or name != JOBS}


@remote(name="zmqcluster.indexes:rewrite")
def rewrite_here(kind: str, names: list[str], dropped: list[str]) -> None:
    """Have the next change of each of these servers write its entries, and delete those of the dropped indexes."""
    if kind in hosted_classes():
        for state in filter(None, map(awake_servers(kind).find, names)):
            rewrite_entries(state)
            own = {index.name for index in state.fields.indexes}  # the request may be older than a deploy
            state.entries = {**{name: {} for name in dropped if name not in own}, **(state.entries or {})}
            state.entries[JOBS] = job_entries_in(state.encoded)


async def leave_to_instances(kind: str, names: list[str], dropped: list[str]) -> None:
    """A server that changes all the time refuses each repair, so its own commit must do that work."""
    rewrite_here(kind, names, dropped)
    await ask_all(rewrite_here, kind, names, dropped, timeout_s=ANSWER_S)


async def ask_hosts(kind: str) -> Hosts:
    """Ask the other members which indexes of a kind they maintain."""
    own = node()
    outcomes = await ask_all(declared_here, kind, timeout_s=ANSWER_S)
    declared = {}
    has_failed = False
    for peer, outcome in outcomes.items():
        if isinstance(outcome, erpc.Failed):
            has_failed |= not isinstance(outcome.error, NotExported)  # a program without servers lacks the function
        elif isinstance(outcome.value, dict):
            declared[peer] = outcome.value
    have_members_changed = outcomes.keys() != set(own.nodes_without_clients())
    is_searching = not outcomes and any(getattr(each, "expects_peers", False) for each in own.topologies)
    is_missing = own.links is not None and (own.links.lost_nodes() or own.unreached_nodes())
    return Hosts(declared, not (has_failed or have_members_changed or is_searching or is_missing))
