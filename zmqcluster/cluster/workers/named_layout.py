"""The layout without shards: each worker is a child of the cluster supervisor, with a name in the registry."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor, ManyOptions
from zmqcluster.cluster.workers.remote_start import start_remotely
from zmqcluster.core import current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.protocol.replication.entries import PID
from zmqcluster.protocol.replication.keys import encode_key
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.store import Key

__all__ = ["START_S_MAX", "NamedLayout", "check_reachable"]

START_S_MAX = 5.0  # timeout of one try to start a worker, unless ``timeout_s`` is an option


class NamedLayout:
    """See ``Layout``. It has no state, so all nodes share one. ``options`` are those of ``ensure``."""

    shards = 0
    tables = None  # see ShardedLayout

    def __init__(self, server: type[Any], supervisor: ClusterSupervisor, options: ManyOptions) -> None:
        self._server = server
        self._kind: str = server._durable.kind
        self._registry = REGISTRIES[self._kind]
        self._supervisor = supervisor
        self._options = options

    def find(self, key: str) -> Pid | None:
        scheduler = current_scheduler()
        try:
            names = scheduler.node_local[self._registry]
        except KeyError:
            names = replica_core(self._registry)
        entry = scheduler.live_entry(names.view, key if type(key) is str else encode_key(key))
        return None if entry is None else entry[PID]

    whereis = find

    def node_of(self, key: str) -> str | None:
        pid = self.find(key)
        return None if pid is None else pid.node

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        name, try_s = RegistryVia(self._kind, key), self._options.get("timeout_s", timeout_s)
        if node().is_client():
            await start_remotely(name, key, try_s)
        else:
            await check_reachable(self._kind, key, timeout_s)
            options: Any = {**self._options, "timeout_s": try_s, "name": name}
            await self._supervisor.ensure(key, self._server, **options)
        return self.find(key)


async def check_reachable(kind: str, key: str, timeout_s: float) -> None:
    """Raise StateUnreachable if the state is in the memory of nodes that cannot be reached."""
    if (check := getattr(node().store, "check_reachable", None)) is not None:
        await check(Key(kind, key), timeout_s)
