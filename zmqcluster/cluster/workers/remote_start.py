"""Start of a worker for a client, which is no member of the cluster supervisor: it asks a node that is one.

    client ──> a peer with these ``Workers`` ──> ``ensure``, on any node ──> the pid ──> the client's registry has it

The members therefore never count a client: not for placement, a quorum, or their shares of alarms and mail.
"""

from __future__ import annotations

import asyncio
from typing import Any

from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.supervisor.handle import NAME_FETCH_S, NAME_PAUSE_GROWTH, NAME_PAUSE_S, NAME_S_MAX
from zmqcluster.cluster.supervisor.protocol.shard_placement import count_of
from zmqcluster.cluster.workers.via import DIRECTORIES, LayoutChanged
from zmqcluster.core import SLOW_STARTS_CAUSE, current_scheduler, hash64
from zmqcluster.errors import NoMember, NotExported, Overloaded, RemoteBusy, RemoteError, RemoteExit
from zmqcluster.ids import Pid
from zmqcluster.otp import erpc
from zmqcluster.otp.durable.peer_requests import ask_any
from zmqcluster.runtime.current_node import node

__all__ = ["START_FOR_CALL", "START_FOR_CLIENT", "start_remotely"]

START_FOR_CLIENT = "zmqcluster.workers:start_for_client"  # see supervisor.py
START_FOR_CALL = "zmqcluster.workers:start_for_call"


async def start_remotely(name: RegistryVia, key: str, timeout_s: float, *, is_for_call: bool = False) -> None:
    """Have a peer start a worker, and wait for ``name``, which is that of the worker or of its shard.

    Raises as ``ClusterSupervisor.ensure``, and NoMember at once if no peer can. The client takes the layout of that
    peer, and raises LayoutChanged if ``name`` is of another. The start for a call may be refused with Overloaded.
    """
    here = node()
    before = name.whereis()
    peers = here.nodes_without_clients()
    busy: Overloaded | None = None

    async def ask(peer: str) -> tuple[Any, Pid | None] | None:
        nonlocal busy
        try:
            in_use, pid = await _ask(peer, RegistryVia(name.scope, key), timeout_s, is_for_call)
        except RemoteBusy as error:
            busy = Overloaded(name, timeout_s, error.limit, SLOW_STARTS_CAUSE)
            return None
        except RemoteError as error:
            raise error.error or error from None
        return None if in_use is None else (in_use, pid)

    in_order = sorted(peers, key=lambda peer: hash64(f"{peer} {name.key}".encode()))
    answer = await ask_any(in_order, ask, skip_on=(NotExported, RemoteExit))  # the peer has no workers, or stops
    if answer.value is not None:
        in_use, pid = answer.value
        directory = current_scheduler().node_local.get(DIRECTORIES[name.scope])
        shards = 0 if name.key == key else count_of(name.key)
        if directory is not None and directory.follow(in_use, key) != shards:
            raise LayoutChanged
        return await _wait_for_name(name, pid, before)
    if busy is not None and is_for_call:
        raise busy
    if peers:
        why = f"{', '.join(peers)}: connected, but without these Workers, or stopping"
    else:
        why = "; ".join(here.reasons_to_be_alone()) or "it is connected to no node that could"
    raise NoMember(
        f"no node that runs the workers {name.scope!r} is up, and the client {here.name} runs none ({why}). "
        "Start one with the same cookie and topology: python -m zmqcluster node NAME --local --app MODULE:SUPERVISOR"
    )


async def _ask(peer: str, worker: RegistryVia, timeout_s: float, is_for_call: bool) -> tuple[Any, Pid | None]:
    """Return what ``start_for_client`` returns."""
    if is_for_call:
        in_use, found = await erpc.call(peer, START_FOR_CALL, worker.scope, worker.key, timeout_s, timeout_s=timeout_s)
        if type(found) is tuple:
            raise Overloaded(worker, timeout_s, *found)
        return in_use, found
    in_use, found = await erpc.call(peer, START_FOR_CLIENT, worker.scope, worker.key, timeout_s=timeout_s)
    return in_use, found


async def _wait_for_name(name: RegistryVia, pid: Pid | None, before: Pid | None) -> None:
    """Wait until the registry of this node has the worker. If it has ended again, the caller retries."""
    here, time = node(), current_scheduler().loop.time
    began_s, pause_s = time(), NAME_PAUSE_S
    while pid is not None and (found := name.whereis()) != pid and found in (None, before):
        if (waited_s := time() - began_s) >= NAME_S_MAX:
            return
        if waited_s >= NAME_FETCH_S and (here.terms(pid.node) or await here.connect(pid.node, timeout_s=NAME_S_MAX)):
            name.catch_up(pid.node)
        await asyncio.sleep(pause_s)
        pause_s *= NAME_PAUSE_GROWTH
