"""The hosts of a kind: which indexes this node maintains, and what the other nodes say about theirs.

A *host* is a node that saves states of a kind. It *declares* the indexes of its class, and writes their entries with
each commit. During a deploy, hosts may declare different indexes, and an index can be built only when all agree. A node
without a store reads an index through a host.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.durable.indexes.catalog import Catalog, Definition
from zmqcluster.durable.indexes.server_entries import JOBS_DEFINITION, IndexingState
from zmqcluster.durable.jobs.host import ServerJobs
from zmqcluster.durable.state.peer_requests import ask_all, ask_any
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.durable.state.state_writer import awake_servers
from zmqcluster.errors import IndexNotReady, NoConnectionError, NoProcessError, NotExported, RemoteExit
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.support.node_local import NodeKey

Declared = dict[str, Definition]  # by the name of the index
HOSTED: NodeKey[dict[str, list[Any]]] = NodeKey("durable.hosted")
ANSWER_S = 2.0
HOST_S = 30.0  # for a read through a host
NO_HOST = "this node has no store, and no connected node hosts the kind"


class Hosts(NamedTuple):
    """What the other hosts of a kind have answered."""

    declared: dict[str, Declared]  # by node
    is_whole: bool  # as far as this node can tell, no further node saves states

    def without(self, name: str, definition: Definition) -> list[str]:
        """Return the hosts that lack an index, or define it differently."""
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
    latest = classes[-1]
    in_all = {name: stored for name, stored in latest.items() if all(each.get(name) == stored for each in classes)}
    return {**in_all, JOBS: JOBS_DEFINITION}


def wanted_here(kind: str, catalog: Catalog) -> Declared:
    """Return the indexes that the catalog should list. That of jobs is built once a class has had a job, and stays."""
    has_jobs = JOBS in catalog.indexes or any(each.has_jobs for each in hosted_classes().get(kind, ()))
    return {name: stored for name, stored in (declared_here(kind) or {}).items() if has_jobs or name != JOBS}


@remote(name="zmqcluster.indexes:rewrite")
def rewrite_here(kind: str, names: list[str], dropped: list[str]) -> None:
    """Have the next change of each of these servers write its entries, and delete those of the dropped indexes."""
    if kind in hosted_classes():
        for state in filter(None, map(awake_servers(kind).find, names)):
            assert isinstance(state, IndexingState)
            job_entries = state.rewrite_all_entries(dropped)
            jobs = state.find(ServerJobs)
            if jobs is not None:
                jobs.on_index_rewritten(job_entries)


async def leave_to_instances(kind: str, names: list[str], dropped: list[str]) -> None:
    """Ask the running servers with these names, on all nodes, to write their own entries.

    The backfill needs this for a server that changes all the time, because the store refuses each of its repairs.
    """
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


async def ask_any_host(kind: str, index: str, function: Callable[..., Any], *arguments: object) -> Any:
    """Return what an exported function returns on a host of the kind, for a node without a store.

    ``function`` returns None on a node that does not host the kind, and a text if the store is unreachable.

    Raises:
        OSError: no host can reach its store. IndexNotReady: there is no host.
    """
    store_error: OSError | None = None

    async def ask(peer: str) -> Any:
        nonlocal store_error
        reply = await erpc.call(peer, function, *arguments, timeout_s=HOST_S)
        if isinstance(reply, str):
            store_error = OSError(f"{peer} cannot reach its store: {reply}")
            return None
        return reply

    peers = node().nodes_without_clients()
    first = hash64(str(node().name).encode()) % len(peers) if peers else 0  # clients prefer different hosts
    host_is_gone = (NotExported, NoConnectionError, NoProcessError, RemoteExit)
    answer = await ask_any(peers[first:] + peers[:first], ask, skip_on=host_is_gone)
    if answer.value is None:
        raise store_error or IndexNotReady(kind, index, NO_HOST)
    return answer.value
