"""Names in a cluster registry: ``RegistryVia``, which is such a name as a destination, and registering a name.

Only the registry on the node of a process writes that process's names.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from zmqcluster.cluster.map_replica import CatchUp, pause_writer
from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
from zmqcluster.cluster.registry.server import PREFIX, RegistryServer
from zmqcluster.cluster.replica import replica_core, running_replica
from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.cluster.shared_keys import check_shared_key
from zmqcluster.core import DEFAULT_TIMEOUT_S, Scheduler, current_scheduler
from zmqcluster.errors import AlreadyRegistered, ConfigError
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_signal
from zmqcluster.network.protocol.replication.entries import PID
from zmqcluster.network.protocol.replication.keys import encode_key
from zmqcluster.runtime.fairness import count_await
from zmqcluster.runtime.process import send
from zmqcluster.support.node_local import NodeKey


class RegistryVia:
    """Destination: the process registered under ``key`` in ``scope``, resolved at each use; see ``Via``.

    One is created for each use of a name, so this is not a frozen dataclass, which takes several times as long.

    Args:
        scope: the name of the registry.
        key: any value that can be sent.
        rank: lets a supervised child replace an earlier run of itself; 0 for other processes.
    """

    __slots__ = ("key", "rank", "scope")
    __match_args__ = ("scope", "key", "rank")
    is_cluster_wide = True  # it means the same process on every node

    def __init__(self, scope: str, key: Any, rank: int = 0) -> None:
        if type(rank) is not int or not isinstance(scope, str):  # it may come from a peer
            raise TypeError(f"a scope is a str and a rank an int, not {scope!r} and {rank!r}")
        self.scope: Final = scope
        self.key: Final = key
        self.rank: Final = rank

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, RegistryVia):
            return NotImplemented
        return (self.scope, self.key, self.rank) == (other.scope, other.key, other.rank)

    def __hash__(self) -> int:
        return hash((self.scope, self.key, self.rank))

    def __repr__(self) -> str:
        return f"ClusterRegistry({self.scope!r}).via({self.key!r})"

    def whereis(self) -> Pid | None:
        scheduler = current_scheduler()
        try:
            names = scheduler.node_local[REGISTRIES[self.scope]]
        except KeyError:
            names = replica_core(REGISTRIES[self.scope])
        key = self.key
        entry = scheduler.live_entry(names.view, key if type(key) is str else encode_key(key))
        return None if entry is None else entry[PID]

    def check_registrable(self) -> None:
        check_shared_key(self.key)

    def register(self, pid: Pid) -> Awaitable[None]:
        return register_name(REGISTRIES[self.scope], self.key, pid, None, self.rank)

    def unregister(self, pid: Pid) -> Awaitable[None]:
        return unregister_name(REGISTRIES[self.scope], self.key, pid)

    def direct_registration(self) -> Callable[[Pid], None] | None:
        """Return a function that registers a local process without a message, or None if the registry is down."""
        registry = self.registry()
        return None if registry is None else partial(registry.register_now, self.key, self.rank)

    def registry(self) -> RegistryServer | None:
        """Return the server of the registry on this node, if it runs."""
        registry = running_replica(current_scheduler(), PREFIX + self.scope)
        return registry if isinstance(registry, RegistryServer) else None

    def catch_up(self, node: str) -> None:
        """Fetch the names of ``node``, which is known to have this name: the gossip about it may have been lost."""
        send(PREFIX + self.scope, CatchUp(node))

    def end_life(self, life_ms: int) -> None:
        """Tell the registry of this node, if there is one, that an earlier life of a supervised child is over."""
        names = current_scheduler().node_local.get(REGISTRIES[self.scope])
        if names is not None:
            names.end_life(self.key, life_ms)


register_signal(RegistryVia, "names.via")


# --- registering and unregistering. ``registry`` is the key of the registry in ``node_local``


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
