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

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

from zmqcluster.cluster.map_replica import pause_writer, stale_names
from zmqcluster.cluster.registry.protocol.unique_names import UniqueNames
from zmqcluster.cluster.registry.server import PREFIX, RegistryServer, Resolve
from zmqcluster.cluster.registry.via import RegistryVia, register_name, unregister_name
from zmqcluster.cluster.replica import notify_replica, replica_core, running_replica
from zmqcluster.cluster.replica_keys import REGISTRIES, replica_name
from zmqcluster.cluster.shared_keys import check_shared_key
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

_MISSING: Final = object()


class ClusterRegistry:
    """Gives processes names that resolve on every node of the cluster.

    List the object among the children of a supervisor to start this node's replica. The registry is eventually
    consistent: during a network partition, each side may have its own process for a name. If that is unacceptable, use
    ``StrongRegistry``.

    A key is a value that can be encoded, such as a string or a tuple, but no instance of your own class with several
    fields. Keys are compared exactly, so 1, 1.0 and True are three different keys.
    Methods raise ``UsageError`` on a node where the registry is not running. All arguments except ``scope`` are used
    only when the replica starts.

    Example::

        names = zc.ClusterRegistry("names")
        await zc.Supervisor.start_link([names])
        await Counter.start(0, name=names.via("visits"))
        await Counter.at(names.via("visits")).add(1)  # on any node

    Args:
        scope: The name of the registry. A node may run several registries.
        listeners: The local names of processes on this node that receive ``Registered`` and ``Unregistered`` messages
            for the names of all nodes. Defaults to none.
        meta: The initial metadata, as for ``put_meta``. Defaults to none.
        resolve: A function that resolves a conflict when two processes hold a key after a partition. It gets the key
            and the two entries, with the earlier registration first, and returns the pid that keeps the key. The other
            process gets the exit signal ``NameConflict``. If the function returns None, both lose the key, and neither
            gets the signal. Use the same function on all nodes. By default the earlier registration wins.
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
            check_shared_key(key)
            encode((key, value))

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        options = {name: value for name, value in self._options.items() if value}
        return ChildSpec(self._name, RegistryServer, (self.scope,), options, name=self._name)

    async def start_link(self) -> ClusterRegistry:
        """Start this node's replica without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
        """
        await start_server(RegistryServer, (self.scope,), self._options, name=self._name, link=True)
        return self

    # --- write

    def register(self, key: Any, pid: Pid | None = None, value: Any = None, *, rank: int = 0) -> Awaitable[None]:
        """Register a process under a cluster-wide name. The call must be awaited.

        Args:
            key: The name, such as a string or a tuple.
            pid: The process. Defaults to the current process.
            value: A value that ``lookup`` returns together with the pid. Defaults to None.
            rank: Used by cluster supervisors to decide conflicts between their children. Leave it at 0.
        Raises:
            AlreadyRegistered: A process already has the name. That may be the same process.
            ConfigError: The key contains an instance of your own class that has several fields.
            EncodeError: The key or the value cannot be encoded.
            NoProcessError: The process has exited.
            NoConnectionError: The process's node is unreachable. The name may have been registered.
            CallTimeout: The process's node did not answer in time. The name may still be registered.
        """
        if type(key) is not str:
            check_shared_key(key)
        return register_name(self._key, key, current_pid() if pid is None else pid, value, rank)

    def unregister(self, key: Any, pid: Pid | None = None) -> Awaitable[None]:
        """Remove a cluster-wide name from a process. The call must be awaited.

        Args:
            key: The name.
            pid: The process. Defaults to the current process.
        Raises:
            NotRegistered: The process does not hold the name.
        """
        return unregister_name(self._key, key, current_pid() if pid is None else pid)

    def update_value(self, key: Any, function: Callable[[Any], Any]) -> tuple[Any, Any]:
        """Change the value that the current process has registered under a name.

        Args:
            key: A key that the current process holds.
            function: Gets the current value, and returns the new one.
        Returns:
            The new value and the old value.
        Raises:
            NotHeld: The current process does not hold the key.
            EncodeError: The new value cannot be encoded. Nothing was changed.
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
        """Return the pid and the value that are registered under a name, or None. The answer comes from this node's
        replica, so it needs no network traffic, but may be slightly out of date.

        Args:
            key: The name.
        """
        scheduler = current_scheduler()
        try:
            names = scheduler.node_local[self._key]
        except KeyError:
            names = replica_core(self._key)
        entry = scheduler.live_entry(names.view, key if type(key) is str else encode_key(key))
        return None if entry is None else (entry[PID], entry[VALUE])

    def whereis(self, key: Any) -> Pid | None:
        """Return the pid that is registered under a name according to this node's replica, or None.

        Args:
            key: The name.
        """
        found = self.lookup(key)
        return None if found is None else found[0]

    async def wait_for(self, key: Any, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> Pid:
        """Wait until this node knows a process that is registered under a name, and return its pid.

        Args:
            key: The name.
            timeout_s: Maximum time to wait, in seconds. Defaults to 5. None means no limit.
        Raises:
            NameTimeout: No process has registered the name in time. This is a subclass of ``TimeoutError``.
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
        """Return a name in a form that is accepted as a destination, and as the ``name=`` of a server.

        Args:
            key: The name.
        """
        return RegistryVia(self.scope, key)

    def keys(self, pid: Pid | None = None) -> list[Any]:
        """Return a list of the names that a process holds, according to this node's replica.

        Args:
            pid: The process. Defaults to the current process.
        """
        names = self._names()
        holder = current_pid() if pid is None else pid
        scheduler = current_scheduler()
        has_exited = holder.node == scheduler.node and not scheduler.is_alive(holder)
        return [] if has_exited else names.keys_of(holder)

    def count(self) -> int:
        """Return the number of registered names, according to this node's replica."""
        names = self._names()
        return names.count() - len(stale_names(names, names.view))

    def match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> list[Entry]:
        """Return a list with the entry of a name if its value matches a pattern, and otherwise an empty list. The entry
        has a ``pid`` and a ``value``.

        Args:
            key: The exact name, not a pattern.
            pattern: A pattern for the value, as for ``receive``: a type, a tuple of patterns, ``...`` for anything, a
                predicate, or a value.
            where: A further predicate, which is called with the value. By default there is none.
        """
        check_pattern(pattern)
        found = self.lookup(key)
        return [Entry(*found)] if found is not None and accepts(pattern, where, found[1]) else []

    def count_match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> int:
        """Return 1 if a name is registered with a value that matches a pattern, and otherwise 0.

        Args:
            key: The exact name, not a pattern.
            pattern: A pattern for the value, as for ``receive``: a type, a tuple of patterns, ``...`` for anything, a
                predicate, or a value.
            where: A further predicate, which is called with the value. By default there is none.
        """
        return len(self.match(key, pattern, where))

    def select(
        self, *, key: Any = ..., pid: Any = ..., value: Any = ..., where: Callable[[Row], object] | None = None
    ) -> list[Row]:
        """Search this node's replica, and return the matching rows. Each row has a ``key``, a ``pid`` and a ``value``.
        The time grows with the number of names.

        Args:
            key: A pattern for the key, as for ``receive``. The default, ``...``, matches anything.
            pid: A pattern for the process. By default any process matches.
            value: A pattern for the value. By default any value matches.
            where: A further predicate, which is called with each row. By default there is none.
        """
        names = self._names()
        view = names.view
        if stale := stale_names(names, view):
            view = {name: entry for name, entry in view.items() if name not in stale}
        return select_rows(Row, (key, pid, value), where, list(view), list(view.values()), PID)

    def count_select(
        self, *, key: Any = ..., pid: Any = ..., value: Any = ..., where: Callable[[Row], object] | None = None
    ) -> int:
        """Search this node's replica, and return the number of matching rows.

        Args:
            key: A pattern for the key, as for ``receive``. The default, ``...``, matches anything.
            pid: A pattern for the process. By default any process matches.
            value: A pattern for the value. By default any value matches.
            where: A further predicate, which is called with each row. By default there is none.
        """
        return len(self.select(key=key, pid=pid, value=value, where=where))

    # --- metadata: values of the registry itself, the same on all nodes

    def get_meta(self, key: Any, default: Any = _MISSING) -> Any:
        """Return a value that ``put_meta`` has stored with the registry, on any node.

        Args:
            key: The key of the metadata, which is separate from the keys of processes.
            default: The result if nothing is stored under the key.
        Raises:
            NoMeta: Nothing is stored under the key, and no default is given.
        """
        value = self._names().meta.get(encode_key(key), default)
        if value is _MISSING:
            raise NoMeta(key)
        return value

    def put_meta(self, key: Any, value: Any) -> None:
        """Store a value with the registry itself. Other nodes see it a moment later, and the last write wins.

        Args:
            key: The key of the metadata, which is separate from the keys of processes.
            value: The value, which replaces any earlier one.
        Raises:
            ConfigError: The key contains an instance of your own class that has several fields.
            EncodeError: The key or the value cannot be encoded.
        """
        check_shared_key(key)
        encode(value)
        self._names_at_present().put_meta(key, value)
        notify_replica(self._name)

    def delete_meta(self, key: Any) -> None:
        """Delete a value that ``put_meta`` has stored, on all nodes.

        Args:
            key: The key of the metadata, which is separate from the keys of processes.
        """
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
