"""The table of one local registry, which is divided into partitions. registry.py has their processes.

    RegistryTree (one_for_all) ── Partition 0, 1, ..         node_local: RegistryTable ── PartitionTable 0, 1, ..
                                     ^                                       entries, bags: key -> Entry, Entries
                                     └── linked to the holders of keys       owned: pid -> keys

The registering process writes the table itself. One thread runs all processes of a node, so a write is atomic and
needs no message. The keys of a process are removed in the turn in which it exits, before anyone is notified.
Invariant: ``key in owned[pid]`` exactly while an entry of that key has that pid, or the pid is exiting. In that case
its unique keys can be registered again at once, and the later removal keeps the new entries.

A key also has a *lock*, which one process holds while the others wait in FIFO order:

    locks: key ──> KeyLock(holder, waiting: promise, promise, ..)        absent while no process holds the lock

There is no lock process and no timeout. When a holder exits for any reason, the core unwinds its coroutine, which
leaves the ``async with`` and releases the lock. Invariant: a lock in the table has a holder; the last release removes
the lock. Source: Registry.lock/3 of Elixir 1.18.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import field
from inspect import iscoroutine
from itertools import count
from types import TracebackType
from typing import Any, Literal, NamedTuple

from zmqcluster.core import Call, current_scheduler, hash64, matches, message
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, NotInProcess, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.subscribers import publish_locally
from zmqcluster.support.frozen import frozen, mutable
from zmqcluster.support.node_local import ScopedKeys

TABLES: ScopedKeys[RegistryTable] = ScopedKeys("otp.registry:")
# The entries of a registry that has unique keys and one partition. Most lookups need nothing else.
ENTRIES: ScopedKeys[dict[Any, Any]] = ScopedKeys("otp.registry.entries:")

Keys = Literal["unique", "duplicate"]
PartitionBy = Literal["key", "process"]


class Entry(NamedTuple):
    """A process that holds a key, and its value."""

    pid: Pid
    value: Any


class Row(NamedTuple):
    """An entry with its key, in the result of ``select``."""

    key: Any
    pid: Pid
    value: Any


@message(tag="registry.Registered")
@frozen
class Registered:
    """The message that a registry's listeners receive when a process has registered a key.

    Attributes:
        registry: The name or scope of the registry.
        key: The key.
        pid: The process that now holds the key.
        value: The value that the process has registered.
    """

    registry: str
    key: Any
    pid: Pid
    value: Any


@message(tag="registry.Unregistered")
@frozen
class Unregistered:
    """The message that a registry's listeners receive when a process no longer holds a key.

    Attributes:
        registry: The name or scope of the registry.
        key: The key.
        pid: The process that held the key.
    """

    registry: str
    key: Any
    pid: Pid


@frozen
class RegistrySettings:
    """The arguments of ``Registry``, checked."""

    name: str
    keys: Keys
    partitions: int
    partition_by: PartitionBy
    listeners: tuple[str, ...]
    meta: Mapping[Any, Any]


@mutable
class PartitionTable:
    """The keys of one partition: in ``entries`` if they are unique, in ``bags`` if they are duplicate.

    The entries of a bag have numbers in the order of their registration. ``owned`` has those of each process, so that
    the exit of one subscriber among 100,000 needs no search.
    """

    pid: Pid
    holder_ended: Callable[[Pid], None]  # removes the keys of a process
    entries: dict[Key, Entry] = field(default_factory=dict)
    bags: dict[Key, dict[int, Entry]] = field(default_factory=dict)
    owned: dict[Pid, dict[Key, tuple[int, ...]]] = field(default_factory=dict)
    numbers: Iterator[int] = field(default_factory=count)
    on_change: Callable[[Key], None] | None = None  # called when the bag of a key has changed

    def call_on_change(self, callback: Callable[[Key], None]) -> None:
        self.on_change = callback

    def add_duplicate(self, key: Key, entry: Entry) -> None:
        """Add an entry of a process that is in ``owned``."""
        number, owned = next(self.numbers), self.owned[entry.pid]
        self.bags.setdefault(key, {})[number] = entry
        owned[key] = (*owned.get(key, ()), number)
        if self.on_change is not None:
            self.on_change(key)

    def entries_of(self, key: Key) -> list[Entry]:
        entry = self.entries.get(key)
        return [entry] if entry is not None else list(self.bags.get(key, {}).values())

    def columns(self) -> tuple[list[Key], list[Entry]]:
        """Return two parallel lists: the key of each entry, and the entries."""
        keys, entries = list(self.entries), list(self.entries.values())
        for key, bag in self.bags.items():
            keys += [key] * len(bag)
            entries += bag.values()
        return keys, entries

    def remove(self, key: Key, pid: Pid) -> None:
        """Remove ``key`` from a process that holds it."""
        numbers = self.owned[pid].pop(key)
        if numbers:
            self._remove_numbers(key, numbers)
        elif self._holds(key, pid):
            del self.entries[key]

    def remove_accepted(self, key: Key, pid: Pid, accepts: Callable[[Any], object]) -> None:
        """Remove those entries of ``pid`` for ``key`` whose value ``accepts`` accepts."""
        numbers = self.owned[pid][key]
        if not numbers:
            if not self._holds(key, pid) or accepts(self.entries[key].value):
                self.remove(key, pid)
            return
        removed = [number for number in numbers if accepts(self.bags[key][number].value)]
        if len(removed) == len(numbers):
            self.remove(key, pid)
        else:
            self._remove_numbers(key, removed)
            self.owned[pid][key] = tuple(number for number in numbers if number not in removed)

    def _holds(self, key: Key, pid: Pid) -> bool:
        """Whether ``pid`` still holds the unique ``key``. Once it is exiting, another process may take the key."""
        entry = self.entries.get(key)
        return entry is not None and entry.pid == pid

    def _remove_numbers(self, key: Key, numbers: Iterable[int]) -> None:
        bag = self.bags[key]
        for number in numbers:
            del bag[number]
        if not bag:
            del self.bags[key]
        if self.on_change is not None:
            self.on_change(key)


class RegistryTable:
    """The keys, values, locks and metadata of one registry."""

    __slots__ = ("by_key", "listeners", "locks", "meta", "name", "partitions", "single", "unique")

    def __init__(self, settings: RegistrySettings) -> None:
        self.name = settings.name
        self.unique = settings.keys == "unique"
        self.by_key = settings.partition_by == "key"
        self.partitions: list[PartitionTable] = []
        self.single: PartitionTable | None = None  # the partition, if there is only one
        self.listeners = settings.listeners
        self.meta = dict(settings.meta)
        self.locks: dict[Key, KeyLock] = {}

    def set_partition(self, position: int, partition: PartitionTable, count: int) -> None:
        """Set the new, empty table of a partition process that has started.

        After a restart it replaces the old one, whose processes were linked to the old partition and ended with it.
        """
        self.partitions[position : position + 1] = [partition]
        if count == 1:
            self.single = partition
            if self.unique:
                current_scheduler().node_local[ENTRIES[self.name]] = partition.entries

    def partition_of(self, key: Key, pid: Pid) -> PartitionTable:
        """The partition in which ``pid`` holds ``key``."""
        if self.single is not None:
            return self.single
        return self.partitions[(hash64(key) if self.by_key else pid.id) % len(self.partitions)]

    def entries_of(self, key: Key) -> list[Entry]:
        if self.single is not None:
            return self.single.entries_of(key)
        if self.by_key:
            return self.partitions[hash64(key) % len(self.partitions)].entries_of(key)
        return [entry for partition in self.partitions for entry in partition.entries_of(key)]

    def entries_count(self) -> int:
        return sum(len(each.entries) + sum(map(len, each.bags.values())) for each in self.partitions)

    def notify(self, event: Registered | Unregistered) -> None:
        notify(self.listeners, event)


# --- what the registries of one node and of a cluster have in common


def notify(listeners: Iterable[str], event: Registered | Unregistered) -> None:
    """Send ``event`` to the listeners. A missing or slow one must not fail the registration."""
    scheduler = current_scheduler()
    pids = [pid for pid in map(scheduler.whereis, listeners) if pid is not None]
    publish_locally(scheduler, pids, event, ("registry", event.registry, None))


def call_plain(function: Callable[..., Any], *arguments: Any) -> Any:
    """``function(*arguments)``. Raises ConfigError if it returns a coroutine, because the registry does not await."""
    result = function(*arguments)
    if iscoroutine(result):
        result.close()
        raise ConfigError(f"{function!r} is async: a registry calls it at once")
    return result


def accepts(pattern: Any, where: Callable[[Any], object] | None, value: Any) -> bool:
    """Whether ``value`` matches both conditions of ``match``."""
    return matches(pattern, value) and (where is None or bool(where(value)))


# --- the lock of a key


class KeyLock:
    """The holder of one lock, and the processes that wait for it."""

    __slots__ = ("holder", "waiting")

    def __init__(self, holder: Pid | None) -> None:
        self.holder = holder  # None if the holder is a plain asyncio task
        self.waiting: OrderedDict[Call, Pid | None] = OrderedDict()


class LockScope:
    """Context manager for ``async with``: holds the lock of the key inside the block."""

    __slots__ = ("_key", "_locks")

    def __init__(self, locks: dict[Key, KeyLock], key: Key) -> None:
        self._locks = locks
        self._key = key

    async def __aenter__(self) -> None:
        await let_others_run(current_scheduler())  # before the lock is taken: this await may raise
        caller = _self_or_none()
        lock = self._locks.get(self._key)
        if lock is None:
            self._locks[self._key] = KeyLock(caller)
            return
        if caller is not None and lock.holder == caller:
            raise UsageError(f"{caller!r} already holds the lock of {self._key!r}: it would wait for itself")
        granted = current_scheduler().promise()
        lock.waiting[granted] = caller
        try:
            await granted
        except BaseException:
            lock.waiting.pop(granted, None)  # otherwise cancelled waiters would pile up behind a slow holder
            if granted.done() and not granted.cancelled():  # the lock was granted, but this process ends before it runs
                self._release()
            raise

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._release()

    def _release(self) -> None:
        """Grant the lock to the first waiter. This must not await, because it may run in a process that is exiting."""
        lock = self._locks[self._key]
        while lock.waiting:
            granted, caller = lock.waiting.popitem(last=False)
            if not granted.done():
                lock.holder = caller
                granted.reply(None)
                return
        del self._locks[self._key]


def _self_or_none() -> Pid | None:
    with suppress(NotInProcess):
        return current_pid()
    return None
