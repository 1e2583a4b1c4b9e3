"""A name in a cluster registry as a destination: ``RegistryVia``."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from zmqcluster.cluster.map_replica import CatchUp
from zmqcluster.cluster.registry.registration import register_name, unregister_name
from zmqcluster.cluster.registry.server import PREFIX, RegistryServer
from zmqcluster.cluster.replica import replica_core, running_replica
from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.cluster.shared_keys import check_shared_key
from zmqcluster.core import current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_signal
from zmqcluster.network.protocol.replication.entries import PID
from zmqcluster.network.protocol.replication.keys import encode_key
from zmqcluster.runtime.process import send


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
