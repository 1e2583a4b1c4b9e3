"""Registering and unregistering a name, as ``ClusterRegistry`` and ``RegistryVia`` both do it.

Only the registry on the node of a process writes its names. ``registry`` is the key of the registry in ``node_local``.
"""

import asyncio
from collections.abc import Awaitable
from typing import Any

from zmqcluster.cluster.map_replica import pause_writer
from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
from zmqcluster.cluster.replica import replica_core
from zmqcluster.core import DEFAULT_TIMEOUT_S, Scheduler, current_scheduler
from zmqcluster.errors import AlreadyRegistered, ConfigError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import encode_key
from zmqcluster.runtime.fairness import count_await
from zmqcluster.support.node_local import NodeKey


def register_name(registry: NodeKey[UniqueNames], key: Any, pid: Pid, value: Any, rank: int) -> Awaitable[None]:
    """See ``ClusterRegistry.register``."""
    scheduler = current_scheduler()
    if type(pid) is Pid and pid.node == scheduler.node:
        return _register_here(scheduler, registry, key, pid, value, rank)
    return _call_registry_of(pid, registry, (key, pid, value, rank), "register")


def unregister_name(registry: NodeKey[UniqueNames], key: Any, pid: Pid) -> Awaitable[None]:
    """See ``ClusterRegistry.unregister``."""
    return _call_registry_of(pid, registry, (key, pid), "unregister")


async def _register_here(
    scheduler: Scheduler, registry: NodeKey[UniqueNames], key: Any, pid: Pid, value: Any, rank: int
) -> None:
    """Register a process of this node, usually without a message."""
    if count_await(scheduler):
        await asyncio.sleep(0)
    names = scheduler.node_local.get(registry)
    if names is not None and names.has_slow_reader:
        pause_writer(str(registry))
        await asyncio.sleep(0)  # a loop of registrations has no other await at which it could be paused
        names = scheduler.node_local.get(registry)
    try:
        if names is not None and names.registrar is not None and names.registrar.register(key, pid, value, rank):
            return
    except AlreadyRegistered:
        # If the holder was just killed, it exits before the call below is handled.
        if scheduler.live_entry(replica_core(registry).view, encode_key(key)) is not None:
            raise
    await _call_registry_of(pid, registry, (key, pid, value, rank), "register")


def _call_registry_of(
    pid: Pid, registry: NodeKey[UniqueNames], arguments: tuple[Any, ...], method: str
) -> Awaitable[None]:
    if not isinstance(pid, Pid):
        raise ConfigError(f"a name is registered for a pid, not for {pid!r}")
    scheduler, name = current_scheduler(), str(registry)
    if pid.node != scheduler.node:
        return scheduler.call((name, pid.node), arguments, DEFAULT_TIMEOUT_S, method)
    replica_core(registry)  # raises if the registry does not run here
    return scheduler.call(name, arguments, DEFAULT_TIMEOUT_S, method)
