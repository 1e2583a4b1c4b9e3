"""Replicated process registry, whose names resolve on every node: ``ClusterRegistry``.

    names = ClusterRegistry("finance.names")             # in the children of a supervisor on each node, and as a handle
    await names.register("DON-7")                        # registers the running process
    worker = DonationWorker.at(names.via("DON-7"))       # resolved again at each call

A lookup reads this node's memory. Only the registry on the node of a process writes that process's names: after
``register``, lookups on that node find it at once and lookups on other nodes some milliseconds later. A name is removed
when its process exits, and a node drops the names of another node at nodedown.

During a partition both sides may register the same name. When it heals, the process that registered first keeps the
name, or the one that ``resolve`` chooses. The other gets the exit signal ``NameConflict(key, value, registry, winner)``
and exits, unless it traps exits to hand over its state. If a second process must never run, use ``StrongRegistry``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

from zmqcluster.cluster.map_replica import pause_writer, stale_names
from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
from zmqcluster.cluster.registry.registration import register_name, unregister_name
from zmqcluster.cluster.registry.server import PREFIX, RegistryServer, Resolve
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import notify_replica, replica_core, running_replica
from zmqcluster.cluster.replica_keys import REGISTRIES, replica_name
from zmqcluster.core import DEFAULT_TIMEOUT_S, check_pattern, current_scheduler, encode, select_rows
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, NameTimeout, NoMeta
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.entries import PID, VALUE
from zmqcluster.network.protocol.replication.keys import encode_key
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry_table import Entry, Row, accepts, call_plain
from zmqcluster.otp.server.start import start_server
from zmqcluster.runtime.fairness import let_others_run

__all__ = ["ClusterRegistry"]

_MISSING: Final = object()


class ClusterRegistry:
    """Process names that resolve on every node. During a partition each side may have its own process for a name.

    List it in the children of a supervisor to start the replica of this node.
    A key is any value that can be sent, compared exactly: 1, 1.0 and True are three keys. Methods raise UsageError on a
    node where the registry does not run.

    Args:
        scope: names the registry. A node may run several.
        listeners: local names of processes of this node. They get ``Registered`` and ``Unregistered`` messages for the
            names of all nodes.
        meta: the initial metadata, see ``put_meta``.
        resolve: called when two processes hold a key after a partition, with the key and their two entries, the earlier
            registration first. Returns the pid that keeps the key; the other gets ``NameConflict``. If it returns None,
            both lose the key and neither gets the signal. By default the first keeps it. Use one function on all nodes.

    All arguments but ``scope`` are used only when the replica starts.
    """

    __slots__ = ("_key", "_name", "_options", "scope")

    def __init__(
        self,
        scope: str,
        *,
        listeners: Iterable[str] = (),
        meta: Mapping[Any, Any] | None = None,
        resolve: Resolve | None = None,
    ) -> None:
        self._name = replica_name(PREFIX, scope, "a registry")
        self._key = REGISTRIES[scope]
        self.scope = scope
        names = (listeners,) if isinstance(listeners, str) else tuple(listeners)
        self._options: dict[str, Any] = {"listeners": names, "meta": dict(meta or {}), "resolve": resolve}
        if not all(isinstance(each, str) for each in names):
            raise ConfigError(f"{self!r}: listeners are the local names of processes, not {listeners!r}")
        if resolve is not None and not callable(resolve):
            raise ConfigError(f"{self!r}: resolve is a function of a key and two entries, not {resolve!r}")
        for key, value in self._options["meta"].items():
            encode((key, value))

    def child_spec(self) -> ChildSpec:
        options = {name: value for name, value in self._options.items() if value}
        return ChildSpec(self._name, RegistryServer, (self.scope,), options, name=self._name)

    async def start_link(self) -> ClusterRegistry:
        """Start the replica without a supervisor, linked to the running process. Raises AlreadyStarted."""
        await start_server(RegistryServer, (self.scope,), self._options, name=self._name, link=True)
        return self

    # --- write

    def register(self, key: Any, pid: Pid | None = None, value: Any = None, *, rank: int = 0) -> Awaitable[None]:
        """Register ``pid``, by default the running process, under ``key``; must be awaited.

        Raises:
            AlreadyRegistered: a process has the name, possibly this one.
            EncodeError: the key or the value cannot be sent.
            NoProcessError: ``pid`` has exited.
            NoConnectionError: the node of ``pid`` cannot be reached; the name may be registered.
            CallTimeout: the node of ``pid`` did not answer; the name may still be registered.
        """
        return register_name(self._key, key, current_pid() if pid is None else pid, value, rank)

    def unregister(self, key: Any, pid: Pid | None = None) -> Awaitable[None]:
        """Remove ``key`` of ``pid``, by default the running process; must be awaited. Raises NotRegistered."""
        return unregister_name(self._key, key, current_pid() if pid is None else pid)

    def update_value(self, key: Any, function: Callable[[Any], Any]) -> tuple[Any, Any]:
        """Set the running process's value for ``key`` to ``function(value)``; return it and the old value.

        Raises:
            NotHeld: this process does not hold the key.
            EncodeError: the new value cannot be sent; nothing was changed.
        """
        names = self._names()
        before = names.value_of(key, current_pid())
        value = call_plain(function, before)
        encode(value)
        names.set_value(key, value)
        notify_replica(self._name)
        if names.has_slow_reader:
            pause_writer(self._name)
        return value, before

    # --- read: this node's memory

    def lookup(self, key: Any) -> tuple[Pid, Any] | None:
        """Return the process registered under ``key`` and its value, as far as this node knows; sends no message."""
        scheduler = current_scheduler()
        try:
            names = scheduler.node_local[self._key]
        except KeyError:
            names = replica_core(self._key)
        entry = scheduler.live_entry(names.view, key if type(key) is str else encode_key(key))
        return None if entry is None else (entry[PID], entry[VALUE])

    def whereis(self, key: Any) -> Pid | None:
        """Return the process registered under ``key``, as far as this node knows."""
        found = self.lookup(key)
        return None if found is None else found[0]

    async def wait_for(self, key: Any, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> Pid:
        """Return the process registered under ``key``, as soon as this node knows one.

        Raises:
            NameTimeout: no process registered it within ``timeout_s``. It is a TimeoutError.
        """
        await let_others_run(current_scheduler())
        found = self.whereis(key)
        if found is not None:
            return found
        awaited, name = self._names().awaited, encode_key(key)
        future: asyncio.Future[Pid] = asyncio.get_running_loop().create_future()
        awaited.setdefault(name, []).append(future)
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            raise NameTimeout(key, timeout_s) from None
        finally:
            waiting = awaited.get(name, [])
            if future in waiting:
                waiting.remove(future)
            if not waiting:
                awaited.pop(name, None)

    def via(self, key: Any) -> RegistryVia:
        """Return ``key`` as a destination, also for the ``name=`` of a server."""
        return RegistryVia(self.scope, key)

    def keys(self, pid: Pid | None = None) -> list[Any]:
        """Return the keys of ``pid``, by default the running process, as far as this node knows."""
        names = self._names()
        holder = current_pid() if pid is None else pid
        scheduler = current_scheduler()
        has_exited = holder.node == scheduler.node and not scheduler.is_alive(holder)
        return [] if has_exited else names.keys_of(holder)

    def count(self) -> int:
        """Return the number of names, as far as this node knows."""
        names = self._names()
        return names.count() - len(stale_names(names, names.view))

    def match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> list[Entry]:
        """Return the entry of ``key`` in a list if its value matches, else an empty list; see ``Registry.match``."""
        check_pattern(pattern)
        found = self.lookup(key)
        return [Entry(*found)] if found is not None and accepts(pattern, where, found[1]) else []

    def count_match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> int:
        """Return the number of entries that ``match`` returns."""
        return len(self.match(key, pattern, where))

    def select(
        self, *, key: Any = ..., pid: Any = ..., value: Any = ..., where: Callable[[Row], object] | None = None
    ) -> list[Row]:
        """Return all rows that match the three patterns and for which ``where`` is true. Cost: O(names)."""
        names = self._names()
        view = names.view
        if stale := stale_names(names, view):
            view = {name: entry for name, entry in view.items() if name not in stale}
        return select_rows(Row, (key, pid, value), where, list(view), list(view.values()), PID)

    def count_select(
        self, *, key: Any = ..., pid: Any = ..., value: Any = ..., where: Callable[[Row], object] | None = None
    ) -> int:
        """Return the number of rows that ``select`` returns."""
        return len(self.select(key=key, pid=pid, value=value, where=where))

    # --- metadata: values of the registry itself, the same on all nodes

    def get_meta(self, key: Any, default: Any = _MISSING) -> Any:
        """Return the value that ``put_meta`` stored on any node. Without one, return ``default`` or raise NoMeta."""
        value = self._names().meta.get(encode_key(key), default)
        if value is _MISSING:
            raise NoMeta(key)
        return value

    def put_meta(self, key: Any, value: Any) -> None:
        """Store a value with the registry itself. Other nodes see it a moment later; the last write wins.

        Raises:
            EncodeError: the key or the value cannot be sent.
        """
        encode(value)
        self._names_at_present().put_meta(key, value)
        notify_replica(self._name)

    def delete_meta(self, key: Any) -> None:
        """Delete a value on all nodes."""
        self._names_at_present().delete_meta(key)
        notify_replica(self._name)

    def __repr__(self) -> str:
        return f"ClusterRegistry({self.scope!r})"

    # --- internal

    def _names_at_present(self) -> UniqueNames:
        """Return the core for a write whose time decides between it and those of other nodes."""
        names = self._names()
        replica = running_replica(current_scheduler(), self._name)
        if replica is not None:
            names.set_time(replica.now_ms())
        return names

    def _names(self) -> UniqueNames:
        return replica_core(self._key)
