"""Registry: keys of this node's processes, with a value for each.

    donations = Registry("donations")                    # in the children of a supervisor, and as a handle
    donations.register("DON-7", 1000)                    # the running process holds the key from now on
    worker = await Worker.start(name=donations.via("DON-7"))
    donations.lookup("DON-7")                            # [Entry(pid, value)]

A ``unique`` key has one holder, a ``duplicate`` key any number. A process registers only itself. Its keys are removed
when it exits, before its links and monitors are notified. Keys are any values that can be sent, and are compared
exactly: 1, 1.0 and True are three keys. Reads and writes access a table in memory, without a message.
Source: Elixir Registry. For names that other nodes can resolve: ``ClusterRegistry``.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, get_args

from zmqcluster import core
from zmqcluster.core import Exit, Stop, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import AlreadyRegistered, ConfigError, NoMeta, NotHeld, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry_table import (
    ENTRIES,
    TABLES,
    Entry,
    Keys,
    LockScope,
    PartitionBy,
    PartitionTable,
    Registered,
    RegistrySettings,
    RegistryTable,
    Row,
    Unregistered,
    accepts,
    call_plain,
)
from zmqcluster.otp.server.start import start_server
from zmqcluster.otp.server.system_server import SystemServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.task import Task
from zmqcluster.runtime.process import link, trap_exits, unlink
from zmqcluster.support.frozen import frozen

__all__ = ["Entry", "LocalRegistryVia", "Registered", "Registry", "Row", "Unregistered"]

_MISSING: Final = object()
_scheduler = core.current_scheduler
_self = core.self
_get_node_local = core.get_node_local
_new_pair = core.new_pair


@frozen
class LocalRegistryVia:
    """A key of a unique registry, as a destination and as the ``name=`` of a server; see ``Via``."""

    registry: Registry
    key: Any
    value: Any = None

    def whereis(self) -> Pid | None:
        return self.registry.whereis(self.key)

    def register(self, pid: Pid) -> None:
        if pid != _self():
            raise UsageError(f"{pid!r} must register itself: a registry is linked to the processes in it")
        self.registry._unique_table("via")  # a duplicate key cannot be a name, because it may have many holders
        self.registry.register(self.key, self.value)

    def unregister(self, pid: Pid) -> None:
        if pid != _self():
            raise UsageError(f"{pid!r} must unregister itself")
        self.registry.unregister(self.key)


class Registry(core.TableLookup):
    """Finds the processes of this node by key. Each entry also has a value. For names across nodes, use
    ``ClusterRegistry``.

    List the object among the children of a supervisor to start the registry. Objects with the same name are equal and
    refer to the same registry, and the other arguments are used only at the start. A process's entries are removed when
    it exits.

    All methods raise ``UsageError`` on a node where the registry is not running, and ``EncodeError`` for a key that
    cannot be encoded.

    Example::

        sessions = zc.Registry("sessions")
        await zc.Supervisor.start_link([sessions])
        await Session.start(name=sessions.via("ada"))
        assert sessions.whereis("ada") is not None

    Args:
        name: The registry's local name.
        keys: ``"unique"``, the default, allows one process for each key. ``"duplicate"`` allows any number.
        partitions: The number of processes that remove the entries of exited processes. The default, 1, is enough
            unless very many processes start and exit.
        partition_by: How duplicate keys are partitioned. With ``"process"``, the default, a process is linked to one
            partition, and a lookup reads all partitions. With ``"key"``, a lookup reads one partition. Unique keys are
            always partitioned by key.
        listeners: The local names of processes that receive ``Registered`` and ``Unregistered`` messages. Defaults to
            none.
        meta: The initial metadata, as for ``put_meta``. Defaults to none.
    """

    __slots__ = ("_entries_key", "_settings", "_table_key", "name")

    def __init__(
        self,
        name: str,
        keys: Keys = "unique",
        *,
        partitions: int = 1,
        partition_by: PartitionBy | None = None,
        listeners: Iterable[str] = (),
        meta: Mapping[Any, Any] | None = None,
    ) -> None:
        if not isinstance(name, str) or not name:
            raise ConfigError(f"a registry is named by a non-empty string, not {name!r}")
        if keys not in get_args(Keys):
            raise ConfigError(f"registry {name!r}: keys is one of {get_args(Keys)}, not {keys!r}")
        if type(partitions) is not int or partitions < 1:
            raise ConfigError(f"registry {name!r}: partitions is an int of at least 1, not {partitions!r}")
        chosen = partition_by or ("key" if keys == "unique" else "process")
        if chosen not in get_args(PartitionBy) or (keys == "unique" and chosen != "key"):
            raise ConfigError(
                f"registry {name!r}: partition_by is one of {get_args(PartitionBy)} for duplicate keys, and 'key' for "
                f"unique ones, not {partition_by!r}"
            )
        self.name = name
        self._table_key, self._entries_key = TABLES[name], ENTRIES[name]
        exact_meta = {encode_key(key): value for key, value in (meta or {}).items()}
        self._settings = RegistrySettings(name, keys, partitions, chosen, tuple(listeners), exact_meta)

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        return ChildSpec(self.name, RegistryTree, (self._settings,), name=self.name)

    async def start_link(self) -> Registry:
        """Start the registry without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
        """
        await start_server(RegistryTree, (self._settings,), {}, name=self.name, link=True)
        return self

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Registry) and self.name == other.name

    def __hash__(self) -> int:
        return hash(self.name)

    def __repr__(self) -> str:
        return f"Registry({self.name!r})"

    # --- write the keys of the running process
    def register(self, key: Any, value: Any = None) -> None:
        """Register the current process under a key.

        Args:
            key: Any value that can be encoded.
            value: A value that lookups return together with the pid. Defaults to None.
        Raises:
            AlreadyRegistered: Keys are unique, and a live process already holds this key. That may be the current
                process.
        """
        table = _get_node_local(self._table_key) or self._table()
        owner, name = _self(), key if type(key) is str else encode_key(key)
        partition = table.single or table.partition_of(name, owner)
        entries = partition.entries
        if name in entries and _scheduler().is_alive(entries[name].pid):
            raise AlreadyRegistered(key, entries[name].pid)
        owned = partition.owned.get(owner)
        if owned is None:
            owned = self._link(partition, owner)
        if table.unique:
            entries[name] = _new_pair(Entry, owner, value)
            owned[name] = ()
        else:
            partition.add_duplicate(name, _new_pair(Entry, owner, value))
        if table.listeners:
            table.notify(Registered(self.name, key, owner, value))

    def unregister(self, key: Any) -> None:
        """Remove the current process's entries for a key.

        Args:
            key: The key. If the current process does not hold it, nothing happens.
        """
        self._remove(key, None)

    def unregister_match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> None:
        """Remove those of the current process's entries for a key whose values match a pattern.

        Args:
            key: The key.
            pattern: A pattern for the value, as for ``receive``: a type, a tuple of patterns, ``...`` for anything, a
                predicate, or a value.
            where: A further predicate, which is called with the value. By default there is none.
        """
        core.check_pattern(pattern)
        self._remove(key, partial(accepts, pattern, where))

    def update_value(self, key: Any, function: Callable[[Any], Any]) -> tuple[Any, Any]:
        """Change the value that the current process has registered under a unique key.

        Args:
            key: A key that the current process holds.
            function: Gets the current value, and returns the new one.
        Returns:
            The new value and the old value.
        Raises:
            NotHeld: The current process does not hold the key, or the function has unregistered it.
        """
        table, owner, name = self._unique_table("update_value"), _self(), encode_key(key)
        entries = table.partition_of(name, owner).entries
        held = entries.get(name)
        if held is None or held.pid != owner:
            raise NotHeld(key)
        changed = Entry(owner, call_plain(function, held.value))
        if name not in entries:
            raise NotHeld(key)
        entries[name] = changed
        return changed.value, held.value

    # --- read
    if TYPE_CHECKING:

        def lookup(self, key: Any) -> list[Entry]:
            """Return the entries of ``key``, each with a ``pid`` and a ``value``."""
            ...

    def _entries_of(self, key: Any) -> list[Entry]:
        """``lookup`` of a key that is not a str, or in a registry of duplicate keys or of several partitions."""
        return self._table().entries_of(encode_key(key))

    def whereis(self, key: Any) -> Pid | None:
        """Return the pid of the live process that holds a unique key, or None if there is no such process.

        Args:
            key: The key.
        """
        for entry in self._unique_table("whereis").entries_of(encode_key(key)):
            return entry.pid if _scheduler().is_alive(entry.pid) else None
        return None

    def values(self, key: Any, pid: Pid | None = None) -> list[Any]:
        """Return a list of the values that one process has registered under a key.

        Args:
            key: The key.
            pid: The process. Defaults to the current process.
        """
        owner = _self() if pid is None else pid
        return [entry.value for entry in self.lookup(key) if entry.pid == owner]

    def keys(self, pid: Pid | None = None) -> list[Any]:
        """Return a list of the keys that a process holds. A duplicate key is listed as often as it was registered.

        Args:
            pid: The process. Defaults to the current process.
        """
        owner = _self() if pid is None else pid
        held = [(each, key) for each in self._table().partitions for key in each.owned.get(owner, ())]
        return [decode_key(key) for each, key in held for entry in each.entries_of(key) if entry.pid == owner]

    def count(self) -> int:
        """Return the number of entries in the registry."""
        return self._table().entries_count()

    def match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> list[Entry]:
        """Return the entries of a key whose values match a pattern. Each entry has a ``pid`` and a ``value``.

        Args:
            key: The exact key, not a pattern.
            pattern: A pattern for the value, as for ``receive``: a type, a tuple of patterns, ``...`` for anything, a
                predicate, or a value.
            where: A further predicate, which is called with the value. By default there is none.
        Raises:
            ConfigError: ``pattern`` is not a valid pattern. For example, ``list[int]`` is not.
        """
        core.check_pattern(pattern)
        return [entry for entry in self.lookup(key) if accepts(pattern, where, entry.value)]

    def count_match(self, key: Any, pattern: Any, where: Callable[[Any], object] | None = None) -> int:
        """Return the number of entries of a key whose values match a pattern.

        Args:
            key: The exact key, not a pattern.
            pattern: A pattern for the value, as for ``receive``: a type, a tuple of patterns, ``...`` for anything, a
                predicate, or a value.
            where: A further predicate, which is called with the value. By default there is none.
        """
        return len(self.match(key, pattern, where))

    def select(
        self, *, key: Any = ..., pid: Any = ..., value: Any = ..., where: Callable[[Row], object] | None = None
    ) -> list[Row]:
        """Search the whole registry, and return the matching rows. Each row has a ``key``, a ``pid`` and a ``value``.
        The time grows with the number of entries.

        Args:
            key: A pattern for the key, as for ``receive``. The default, ``...``, matches anything.
            pid: A pattern for the process. By default any process matches.
            value: A pattern for the value. By default any value matches.
            where: A further predicate, which is called with each row. By default there is none.
        """
        columns = [partition.columns() for partition in self._table().partitions]  # ``where`` may change the table
        return [row for each in columns for row in core.select_rows(Row, (key, pid, value), where, *each, 0)]

    def count_select(
        self, *, key: Any = ..., pid: Any = ..., value: Any = ..., where: Callable[[Row], object] | None = None
    ) -> int:
        """Search the whole registry, and return the number of matching rows.

        Args:
            key: A pattern for the key, as for ``receive``. The default, ``...``, matches anything.
            pid: A pattern for the process. By default any process matches.
            value: A pattern for the value. By default any value matches.
            where: A further predicate, which is called with each row. By default there is none.
        """
        return len(self.select(key=key, pid=pid, value=value, where=where))

    def via(self, key: Any, value: Any = None) -> LocalRegistryVia:
        """Return a unique key in a form that is accepted as a destination, and as the ``name=`` of a server.

        Args:
            key: The key.
            value: The value with which a server that is started under this name is registered. Defaults to None.
        """
        return LocalRegistryVia(self, key, value)

    # --- dispatch
    def dispatch(self, key: Any, function: Callable[[list[Entry]], object]) -> None:
        """Call a function with the entries of a key, in the current process. If the key has no entries, the function is
        not called.

        Args:
            key: The key.
            function: A plain function that gets a list of entries, each with a ``pid`` and a ``value``.
        """
        entries = self.lookup(key)
        if entries:
            call_plain(function, entries)

    async def dispatch_parallel(self, key: Any, function: Callable[[list[Entry]], object]) -> None:
        """Call a function with the entries of a key, in one task for each partition that has such entries, and wait for
        all tasks.

        Args:
            key: The key.
            function: Gets the list of entries in one partition, each with a ``pid`` and a ``value``.
        """
        found = [each.entries_of(encode_key(key)) for each in self._table().partitions]
        await Task.await_many([Task.spawn(function, entries) for entries in found if entries], None)

    # --- locks and metadata
    def lock(self, key: Any) -> LockScope:
        """Return a lock for ``async with``. At most one process of this node holds the lock of a key at any time.

        The lock is released when the process leaves the block, even through an exception or because it is killed.

        Args:
            key: The key of the lock. Locks are independent of the keys that processes have registered.
        """
        return LockScope(self._table().locks, encode_key(key))

    def meta(self, key: Any, default: Any = _MISSING) -> Any:
        """Return a value that ``put_meta`` has stored with the registry.

        Args:
            key: The key of the metadata, which is separate from the keys of processes.
            default: The result if nothing is stored under the key.
        Raises:
            NoMeta: Nothing is stored under the key, and no default is given.
        """
        value = self._table().meta.get(encode_key(key), default)
        if value is _MISSING:
            raise NoMeta(key)
        return value

    def put_meta(self, key: Any, value: Any) -> None:
        """Store a value with the registry itself, for as long as the registry runs.

        Args:
            key: The key of the metadata, which is separate from the keys of processes.
            value: The value, which replaces any earlier one.
        """
        self._table().meta[encode_key(key)] = value

    def delete_meta(self, key: Any) -> None:
        """Delete a value that ``put_meta`` has stored. If there is none, nothing happens.

        Args:
            key: The key of the metadata, which is separate from the keys of processes.
        """
        self._table().meta.pop(encode_key(key), None)

    # --- the table
    def _table(self) -> RegistryTable:
        table = _get_node_local(self._table_key)
        if table is None:
            node = _scheduler().node
            raise UsageError(f"no registry {self.name!r} runs on {node}: list it in the children of a supervisor")
        return table

    def _unique_table(self, operation: str) -> RegistryTable:
        table = self._table()
        if not table.unique:
            raise UsageError(f"{operation} needs unique keys; those of {self.name!r} are duplicate")
        return table

    def _link(self, partition: PartitionTable, owner: Pid) -> dict[Key, tuple[int, ...]]:
        """Link the partition to a process that registers its first key there; return the new set of its keys."""
        if not _scheduler().is_alive(partition.pid):
            raise UsageError(f"the registry {self.name!r} is restarting")
        link(partition.pid)
        core.at_end(owner, partition.pid, partition.holder_ended)
        owned: dict[Key, tuple[int, ...]] = {}
        core.hide_from_collector(owned)
        partition.owned[owner] = owned
        return owned

    def _remove(self, key: Any, accepts: Callable[[Any], object] | None) -> None:
        table, owner, name = self._table(), _self(), encode_key(key)
        partition = table.partition_of(name, owner)
        owned = partition.owned.get(owner)
        if owned is None or name not in owned:
            return
        if accepts is None:
            partition.remove(name, owner)
        else:
            partition.remove_accepted(name, owner, accepts)
        if name in owned:
            return
        if not owned:
            del partition.owned[owner]
            unlink(partition.pid)
            core.at_end(owner, partition.pid, None)
        if table.listeners:
            table.notify(Unregistered(self.name, key, owner))


# --- the processes of a registry; registry_table.py has a diagram


class Partition(SystemServer):
    """Owner of one partition. It is linked to each process that holds a key there, so these end if it crashes."""

    def init(self, name: str, position: int, partitions: int) -> None:
        trap_exits(True)
        self._registry: RegistryTable = current_scheduler().node_local[TABLES[name]]
        self._table = PartitionTable(current_pid(), self._on_holder_ended)
        self._registry.set_partition(position, self._table, partitions)

    def _on_holder_ended(self, pid: Pid) -> None:
        """Remove the keys of a process; called in the turn in which it exits."""
        for key in list(self._table.owned.get(pid, ())):
            self._table.remove(key, pid)
            if self._registry.listeners:
                self._registry.notify(Unregistered(self._registry.name, decode_key(key), pid))
        self._table.owned.pop(pid, None)

    def handle_info(self, message: Any) -> None:
        """Ignore the Exit of a holder, whose keys are already removed."""
        if not isinstance(message, Exit):
            super().handle_info(message)

    def format_status(self) -> Any:
        return {"registry": self._registry.name, "processes": len(self._table.owned)}


class RegistryTree(Supervisor):
    """Supervisor of the partitions of a registry. While it runs, the table is in the node_local of the node."""

    async def init(self, settings: RegistrySettings) -> Stop | None:  # type: ignore[override]
        self._name = settings.name
        current_scheduler().node_local[TABLES[settings.name]] = RegistryTable(settings)
        return await super().init(self.partition_specs(settings), strategy="one_for_all")

    def partition_specs(self, settings: RegistrySettings) -> list[ChildSpec]:
        return [
            ChildSpec(f"partition {position}", Partition, (settings.name, position, settings.partitions))
            for position in range(settings.partitions)
        ]

    async def terminate(self, reason: Any) -> None:
        await super().terminate(reason)
        node_local = current_scheduler().node_local
        node_local.pop(TABLES[self._name], None)
        node_local.pop(ENTRIES[self._name], None)
