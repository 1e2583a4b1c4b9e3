"""Start of the workers of one class, as children of a cluster supervisor with names in a registry."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import CALLS_MAX, ClusterSupervisor, ManyOptions
from zmqcluster.cluster.workers.remote_start import start_remotely
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.copies.store import CopiesStore
from zmqcluster.stores.store import Key

__all__ = ["WorkerStarter"]

START_S_MAX = 5.0  # timeout of one attempt to start a worker, unless ``timeout_s`` is an option
SHUTDOWN_S = 5.0  # the default of ``ClusterSupervisor.ensure``


class WorkerStarter:
    """``options`` are those of ``ClusterSupervisor.ensure``."""

    def __init__(
        self, server: type[Any], names: ClusterRegistry, supervisor: ClusterSupervisor, options: ManyOptions
    ) -> None:
        self.server = server
        self._names = names
        self._supervisor = supervisor
        self._options: ManyOptions = {"restart": "transient", **options}
        self.shutdown_s = options.get("shutdown_s", SHUTDOWN_S)

    async def start(self, key: str, limit_s: float | None = None) -> None:
        """Start the worker, unless it runs. ``limit_s`` is the timeout of the call that needs it."""
        timeout_s = START_S_MAX if limit_s is None else min(limit_s, START_S_MAX)
        here = node()
        if here.is_client():
            await start_remotely(self._names.via(key), self._options.get("timeout_s", timeout_s))
            return
        if isinstance(store := here.store, CopiesStore):
            await store.check_reachable(Key(self._names.scope, key), timeout_s)
        options: Any = {"timeout_s": timeout_s, **self._options, "name": self._names.via(key)}
        await self._supervisor.ensure(key, self.server, **options)

    async def start_many(self, keys: Iterable[str]) -> None:
        if node().is_client():
            await self._start_each(list(dict.fromkeys(keys)))
            return
        await self._supervisor.start_many(self.server, dict.fromkeys(keys, ()), name=self._names.via, **self._options)

    async def _start_each(self, keys: list[str]) -> None:
        problems: list[Exception] = []
        waiting = iter(keys)

        async def start_next() -> None:
            for key in waiting:
                try:
                    await self.start(key)
                except Exception as problem:
                    problem.add_note(f"child {key!r}")
                    problems.append(problem)

        await asyncio.gather(*(start_next() for _ in keys[:CALLS_MAX]))
        if problems:
            raise ExceptionGroup(f"{len(problems)} of {len(keys)} children did not start", problems)

    def limit_of_wait(self, timeout_s: float | None) -> float | None:
        """Return how long a call with this timeout may wait for its worker to start."""
        return None if timeout_s is None else max(timeout_s, self._options.get("timeout_s", 0.0))
