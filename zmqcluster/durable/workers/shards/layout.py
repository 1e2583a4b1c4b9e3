"""The layout with shards: a message goes to the node of the key's shard, which starts the worker when it arrives.

A *shard* is a group of workers that are placed together; the hash of a key selects it. The *address* of a worker is a
name that its shard's node resolves without a registry.

A shard starts at its first use. It is asked to start a worker only if the pid or the reason for a refusal is needed:
after a refused message, for several casts, and by ``Workers.start``.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import REGISTRIES, SUPERVISORS
from zmqcluster.cluster.supervisor.handle import CALLS_MAX
from zmqcluster.cluster.supervisor.make_spec import checked_id
from zmqcluster.cluster.supervisor.protocol.shard_placement import SHARD_PREFIX, shard_id
from zmqcluster.core import current_scheduler, hash64
from zmqcluster.durable.workers.send_queue import PAUSES_S
from zmqcluster.durable.workers.shards.shard import LocalShards, Shard
from zmqcluster.durable.workers.starter import START_S_MAX, WorkerStarter, check_reachable, start_remotely
from zmqcluster.durable.workers.via import Place
from zmqcluster.errors import (
    WORKER_PREFIX,
    CallTimeout,
    ClusterError,
    ConfigError,
    NameTimeout,
    NoConnectionError,
    NoProcessError,
    Overloaded,
    ServerExited,
)
from zmqcluster.ids import Pid
from zmqcluster.protocol.replication.entries import PID
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import let_others_run

__all__ = ["ShardedLayout", "address_prefix", "shard_of"]


SHARD_SHUTDOWN_S = 60.0  # a shard limits the time of its workers itself, but it may have very many to stop
PAUSE_S_MAX = 0.05  # between two tries while a shard moves, or an earlier instance drains
MOVE_S = 0.1  # the longest wait for a shard that fails over, moves or restarts, before the supervisor is asked


def shard_of(key: str, count: int) -> int:
    """Return the number of a key's shard. This and the addresses are part of the wire format."""
    return hash64(key) % count


def address_prefix(kind: str) -> str:
    """The address of a worker is this prefix, a slash, and its key. The prefix has no slash."""
    return WORKER_PREFIX + kind.replace("%", "%25").replace("/", "%2F")


class ShardedLayout:
    """Finds and starts the workers of one kind for one number of shards. It implements ``Layout``."""

    def __init__(self, starter: WorkerStarter, local: LocalShards) -> None:
        self.shards = shards = len(local.tables)
        self.local = local
        self.tables = local.tables
        self._starter = starter
        self._kind = starter.kind
        self._registry = REGISTRIES[starter.kind]
        self._prefix = address_prefix(starter.kind) + "/"
        self._ids = [shard_id(number, shards) for number in range(shards)]
        self._scheduler = current_scheduler()
        self.warm_up = WarmUp(starter.supervisor.scope, self._ids, self.start_shard)

    # --- finding

    def shard_of(self, key: str) -> int:
        return shard_of(key, self.shards)

    def whereis(self, key: str) -> Place | None:
        number = hash64(key) % self.shards
        table = self.tables[number]
        if table is not None:
            return table.get(key) or self.local.find_or_start(key) or self._finishing(key)
        pid = self._finishing(key)
        if pid is not None:
            return pid
        shard = self._pid_of(number)
        return None if shard is None or shard.node == self._scheduler.node else (self._prefix + key, shard.node)

    def find(self, key: str) -> Pid | None:
        pid = self.local.find(key)
        return pid if pid is not None and self._scheduler.is_alive(pid) else self._finishing(key)

    def _finishing(self, key: str) -> Pid | None:
        """Return a worker that has stayed on the former node of its shard, and has a name until it stops."""
        names = self._scheduler.node_local.get(self._registry) or replica_core(self._registry)
        if key not in names.view or key.startswith(SHARD_PREFIX):  # the names of the shards are there too
            return None
        return self._starter.named.find(key)

    def node_of(self, key: str) -> str | None:
        shard = self._pid_of(self.shard_of(key))
        return None if shard is None else shard.node

    def _pid_of(self, number: int) -> Pid | None:
        names = self._scheduler.node_local.get(self._registry) or replica_core(self._registry)
        entry = self._scheduler.live_entry(names.view, self._ids[number])
        return None if entry is None else entry[PID]

    # --- starting

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        key = checked_id(key)
        time = self._scheduler.loop.time
        if key.startswith(SHARD_PREFIX):
            raise ConfigError(f"keys that begin with {SHARD_PREFIX!r} are reserved for shards: {key!r:.100}")
        await let_others_run(self._scheduler)
        await check_reachable(self._kind, key, timeout_s)
        timeout_s = self._starter.options.get("timeout_s", timeout_s)
        deadline_s = time() + timeout_s
        tries_count = 0
        while (left_s := deadline_s - time()) > 0:
            try:
                await self._ensure_shard(key, left_s, is_retry=tries_count > 0)
                if lazily and not tries_count and self._starter.layout is self and self.whereis(key) is not None:
                    return None
                pid = await self._ask_shard(key, deadline_s) or self._finishing(key)
                if pid is not None:
                    return pid
            except (NoProcessError, ServerExited, NoConnectionError):
                pass  # the shard or the worker has just ended
            except Overloaded:  # a CallTimeout that keeps its server
                raise
            except CallTimeout as error:
                error.server = RegistryVia(self._kind, key)
                error.timeout_s = timeout_s
                raise
            tries_count += 1
            await asyncio.sleep(min(PAUSES_S[min(tries_count, len(PAUSES_S) - 1)], PAUSE_S_MAX))
            await check_reachable(self._kind, key, left_s)
        raise CallTimeout(RegistryVia(self._kind, key), timeout_s)

    async def _ensure_shard(self, key: str, timeout_s: float, *, is_retry: bool) -> None:
        """Have the shard of a key started, unless it runs or is about to."""
        number = self.shard_of(key)
        shard = self._pid_of(number)
        if node().is_client():
            if shard is None:
                await start_remotely(RegistryVia(self._kind, self._ids[number]), key, timeout_s)
        elif shard is None and not is_retry and self._is_moving(number):
            wait_s = min(MOVE_S, timeout_s / 2)
            try:  # to ask for it would slow the node that is starting it
                await ClusterRegistry(self._kind).wait_for(self._ids[number], wait_s)
            except NameTimeout:
                await self.start_shard(number, timeout_s - wait_s)
        elif shard is None or is_retry:  # which also notices that there is no quorum, or no member
            await self.start_shard(number, timeout_s)

    def _is_moving(self, number: int) -> bool:
        """Whether a shard without a process will get one without being asked for."""
        supervisor = replica_core(SUPERVISORS[self._starter.supervisor.scope])
        record = supervisor.table.children.get(self._ids[number])
        return supervisor.has_quorum and record is not None and record.is_active

    async def _ask_shard(self, key: str, deadline_s: float) -> Pid | None:
        """Have its shard start a worker. None: try again."""
        scheduler = self._scheduler
        time = self._scheduler.loop.time
        shard = self._pid_of(self.shard_of(key))
        if shard is None:
            return None
        left_s = max(deadline_s - time(), 0.0)
        answer: tuple[Pid | None, bool] = await scheduler.call(shard, (key,), left_s, "start_worker")
        pid, is_starting = answer
        if is_starting:  # any call is answered after ``init``, or fails with StartFailed
            with suppress(ServerExited):  # it has started, and ended at once
                await scheduler.call(pid, (), max(deadline_s - time(), 0.0), "$get_statistics")
        return pid

    async def start_shard(self, number: int, timeout_s: float) -> None:
        """Start a shard unless it runs. Raises as ``ClusterSupervisor.ensure``."""
        name = RegistryVia(self._kind, self._ids[number])
        await self._starter.supervisor.ensure(
            name.key,
            Shard,
            self._kind,
            number,
            self.shards,
            name=name,
            shutdown_s=SHARD_SHUTDOWN_S,
            timeout_s=timeout_s,
        )


BURST_COUNT, BURST_S = 8, 0.1  # so many shards that first start here within that time begin it


class WarmUp:
    """Starts all shards of this node at once, when the first few are used in quick succession.

    All nodes hear of each start of a shard. After a cold start under load, one batch is cheaper than hundreds of
    updates. It happens at most once for a layout. ``start`` starts the shard with a number, within a timeout.
    """

    def __init__(self, scope: str, ids: list[str], start: Callable[[int, float], Awaitable[None]]) -> None:
        self._key = SUPERVISORS[scope]
        self._ids = ids
        self._start = start
        self._scheduler = current_scheduler()
        self._started_count = 0
        self._since_s = -math.inf

    def on_first_start(self) -> None:
        """A shard that has never run starts on this node."""
        now_s = self._scheduler.loop.time()
        if self._started_count < BURST_COUNT and now_s - self._since_s > BURST_S:
            self._started_count = 0
            self._since_s = now_s
        self._started_count += 1
        if self._started_count == BURST_COUNT:
            self._scheduler.spawn(self._start_own())

    async def _start_own(self) -> None:
        waiting = iter(enumerate(self._ids))

        async def start_next() -> None:
            with suppress(ClusterError):  # the first call to such a shard tries again, and gets the error
                for number, child_id in waiting:
                    supervisor = replica_core(self._key)
                    is_new = child_id not in supervisor.table.children
                    if is_new and supervisor.selection.chosen(child_id) == self._scheduler.node:
                        await self._start(number, START_S_MAX)
                    await let_others_run(self._scheduler)

        await asyncio.gather(*(start_next() for _ in self._ids[:CALLS_MAX]))
