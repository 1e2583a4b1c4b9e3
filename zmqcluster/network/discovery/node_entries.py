"""Entries of the nodes of one host and user in the run directories, for ``Local`` and for commands such as ``ls``.

    <run directory>/nodes/orders@127.0.0.1:7101.json    a ``NodeEntry``; replaced as a whole
                          4c1f…9a.lock                  locked by the node's process until it ends

Invariant: an entry is valid while its lock is held, and the kernel releases a lock with its process. A killed node is
therefore not found, and its name is free at once. A node that finds an entry without a lock removes it.
A node has an entry in each run directory, and writes it again where a cleanup job removed it.
Source: epmd, a daemon on each host, whose registrations end with their connection.
"""

import asyncio
import contextlib
import json
import logging
import os
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from zmqcluster.core import Scheduler, hash64
from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Address, Host
from zmqcluster.network.discovery.end_notes import CRASH, note_end, note_kill
from zmqcluster.network.discovery.local_nodes import LOCAL_NODES, PublishedTopics
from zmqcluster.network.discovery.meetings import MEETINGS, Meetings, remove_notes
from zmqcluster.network.discovery.protocol.needs import TAKE, Needs
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.transport.name_lock import (
    KEEP_S,
    NameLock,
    NameLocks,
    acquire_name,
    is_name_held,
    read_loop_lag_ms,
    remove_stale_sockets,
)
from zmqcluster.network.transport.node_entry import (
    SUFFIX,
    NodeEntry,
    entry_directories,
    entry_names,
    live_entry,
    read_entry,
    scan,
)
from zmqcluster.network.transport.run_directory import FRAMES_SUFFIX, GOSSIP_SUFFIX, RunDirectories, socket_path
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.support.system.files import write_private
from zmqcluster.support.system.processes import process_status
from zmqcluster.support.system.sockets import listening_paths

log = logging.getLogger("zmqcluster.discovery")

SCOPES_MAX = 32  # scopes that an entry lists. Each new scope rewrites the entry
PATTERNS_MAX = 32  # with more patterns, the entry lists only the scopes in which the node has subscribed
PATTERN_LENGTH_MAX = 100  # a longer pattern is listed as ``ANY_TOPIC``, so that the entry stays within ENTRY_BYTES_MAX
ANY_TOPIC = ">"
HOST_SCOPES_MAX = 32
DRAFT_SUFFIX = ".draft"
SUSPENDED_MS = 3_000  # the loop of a program that rests still turns every second
HUNG_MS = 60_000  # the default of ``Timing.hung_ms``
STAMP = "created"  # an empty file, whose time tells how old a run directory is
RESTORED_S = KEEP_S + 2.0  # a node that rests checks its sockets up to a second late


class NodeEntries:
    """The entry of one node in the run directories, and the entries of others. It is that node's ``LocalNodes``.

    Args:
        run_dir: the run directory, instead of the user's.
        joins: whether other nodes with ``Local`` connect to the announced node.
    Attributes:
        strangers: the nodes that the last ``find`` has left out, each with the reason.
        is_incomplete: whether the last ``find`` may have missed programs, because the directory had just been removed.
        meetings: None unless the node connects on need.
        host_scopes: a name for each run directory that the node has used, which no directory of another host has.
    """

    def __init__(self, run_dir: Path | None = None, *, joins: bool = True) -> None:
        self._run_dirs = RunDirectories(run_dir)
        self._joins = joins
        self._bus_cluster: str | None = None
        self._keyring: Keyring | None = None
        self.strangers: dict[str, str] = {}
        self.is_incomplete = False
        self.meetings: Meetings | None = None
        self.host_scopes: list[str] = []
        self._cache = EntryCache()
        self._directories: list[Path] = []  # still read after ``withdraw``, which precedes the goodbye
        self._scope_hashes: set[int] | None = None
        self._subscribed_hashes: set[int] = set()
        self._patterns: set[tuple[int, str]] | None = None  # see ``NodeEntry``
        self._published: PublishedTopics | None = None  # known once the close has begun
        self._entry: NodeEntry | None = None
        self._scheduler: Scheduler | None = None
        self._locks: NameLocks | None = None
        self._file_name = ""  # of this node's entry
        self._written: NodeEntry | None = None
        self._problems: set[str] = set()  # already logged, and not fixed yet
        self._keeping: asyncio.Task[None] | None = None
        self._times_at_find: dict[Path, int] = {}

    @property
    def places(self) -> str:
        """The run directories, as text."""
        return str(self._run_dirs)

    @property
    def directories(self) -> list[Path]:
        return self._directories

    @property
    def _name(self) -> str:
        return self._file_name.removesuffix(SUFFIX)

    async def find(self, skipped: Collection[str] = ()) -> Collection[Address]:
        """Return the nodes to connect to, and remove the entries of killed ones. ``skipped`` nodes are not read."""
        found: list[Address] = []
        self.strangers = {}
        self._times_at_find = self._modification_times()
        self.is_incomplete = has_hidden_programs(self._directories, self._name)
        for directory, entry in scan(self._run_dirs, skipped):
            if not entry.is_alive:
                _remove(directory, entry.name)
            elif self._is_sought(entry):
                found.append(_address_of(entry))
        return found

    # --- for ``Meetings``

    def write_needs(self) -> bool:
        """Return whether every directory has the present needs."""
        if self._entry is None or self._locks is None:
            return False
        self._locks.keep()
        self._write(self._entry, self._locks)
        return self._written is not None

    def read_needs(self) -> dict[str, Needs | None]:
        """Return the needs of the other sought nodes, also of killed ones. None means that they do not count."""
        self.strangers = {}
        self.is_incomplete = False
        directories = entry_directories(self._run_dirs)
        is_incomplete = has_hidden_programs(directories, self._name)
        others = self._cache.read_all(directories).items()
        self.is_incomplete = is_incomplete
        return {
            name: each.needs if self._is_like_own(each.entry) else None
            for name, each in others
            if name != self._name and self._is_sought(each.entry)
        }

    def confirm_running(self, node: str) -> bool:
        """Like ``is_running``, but remove the files of a killed node."""
        if self.is_running(node):
            return True
        for directory in self._directories:
            _remove(directory, node)
        return False

    def is_suspended(self, node: str) -> bool:
        """Return whether a connected peer would count a program as down. A blocked loop has longer than a signal.

        If the system does not tell whether the process is stopped, as on macOS, the program counts as busy.
        """
        lag_ms = read_loop_lag_ms((each.parent for each in self._directories), node)
        if lag_ms is None or lag_ms < SUSPENDED_MS:
            return False
        cached = self._cache.read(self._directories, node)
        status = None if cached is None else process_status(cached.entry.pid)
        return lag_ms >= HUNG_MS or (not self.is_running(node) if status is None else status.is_stopped)

    def _remove_leftovers(self) -> None:
        """Remove files of killed programs that nobody has needed. To test all locks would make a start quadratic.

        Each start clears the names on both sides of its own, up to a running program, so the directory levels off.
        """
        with contextlib.suppress(OSError):  # no descriptors left, which the first look reports
            names = entry_names(self._directories)
            others = sorted(names - {self._name}, key=lambda name: (name < self._name, name))
            for side in (others, others[::-1]):
                any(map(self.confirm_running, side))

    def running_programs(self, *, on_need: bool = False) -> list[str]:
        """Return the other sought nodes that run, or only those that connect ``on_need``."""
        try:
            others = self._cache.read_all(self._directories)
        except OSError:  # no descriptors left, which the next look reports
            return []
        running = [each.entry for name, each in others.items() if name != self._name and self.confirm_running(name)]
        is_wanted = self._connects_on_need if on_need else self._is_sought
        return sorted(each.name for each in running if is_wanted(each))

    def find_strangers(self) -> dict[str, str]:
        """Return ``strangers`` as of now. Such a node dials nobody, so no lookup follows its start or its exit."""
        self.strangers = {}
        self.running_programs()
        return self.strangers

    def has_running_program(self) -> bool:
        with contextlib.suppress(OSError):
            entries = self._cache.read_all(self._directories)
            sought = [name for name, each in entries.items() if self._is_sought(each.entry)]
            return any(name != self._name and self.confirm_running(name) for name in sought)
        return False

    def lists_needs(self, node: str) -> bool:
        cached = self._cache.read(self._directories, node)
        return cached is not None and self._connects_on_need(cached.entry) and self.is_running(node)

    def _connects_on_need(self, entry: NodeEntry) -> bool:
        return entry.needs is not None and self._is_sought(entry) and self._is_like_own(entry)

    def _is_like_own(self, entry: NodeEntry) -> bool:
        """A Bus without topologies cannot reach other hosts. Only a Bus that does can report its end there as a gap."""
        return self._shares_cookie(entry) and entry.joins == self._joins

    def address_of(self, node: str) -> Address | None:
        entry = live_entry(self._directories, node)
        return None if entry is None else _address_of(entry)

    def _note_directories(self) -> None:
        names = [f"host:{each.st_ino}.{each.st_mtime_ns}" for each in stamps_of(self._directories)]
        self.host_scopes = list(dict.fromkeys([*self.host_scopes, *names]))[-HOST_SCOPES_MAX:]

    # --- who is sought

    def _modification_times(self) -> dict[Path, int]:
        """The time of a directory changes whenever an entry is written or removed."""
        times = {}
        for directory in self._directories:
            with contextlib.suppress(OSError):  # a cleanup job has removed it
                times[directory] = directory.stat().st_mtime_ns
        return times

    def _is_sought(self, entry: NodeEntry) -> bool:
        """Two nodes that both join dial each other even with different cookies, so that their logs name the mistake."""
        both_join = self._joins and entry.joins
        if self._bus_cluster is None or entry.bus_cluster is None:
            if self._joins and not entry.joins:
                self.strangers[entry.name] = "has no Local topology: give it --local or topologies=[zc.Local()]"
            return both_join
        if entry.bus_cluster != self._bus_cluster:
            self.strangers[entry.name] = f"is in the cluster {entry.bus_cluster!r}"
            return False
        if both_join or self._shares_cookie(entry):
            return True
        self.strangers[entry.name] = "does not share our cookie"
        return False

    def _shares_cookie(self, entry: NodeEntry) -> bool:
        own_ids = self._cookie_ids()
        return own_ids == entry.cookie_ids or not set(own_ids).isdisjoint(entry.cookie_ids)

    def shares_cookie(self, node: str) -> bool:
        entry = live_entry(self._directories, node)
        return entry is not None and self._shares_cookie(entry)

    def _cookie_ids(self) -> tuple[str, ...]:
        return self._keyring.ids() if self._keyring else ()

    async def announce(
        self,
        host: Host,
        bus_cluster: str | None = None,
        *,
        on_change: Callable[[], object] | None = None,
        dial_needed: Callable[[], None] | None = None,
    ) -> None:
        """Write the entry of ``host``, and write it again whenever a cleanup job has removed it.

        Args:
            bus_cluster: its cluster, if a Bus has started it.
            on_change: called within ``KEEP_S`` when an entry was written or removed since the last ``find``.
                With ``meetings``, only this node's own entry counts.
            dial_needed: given if the node may connect on need; see ``Meetings``.
        Raises:
            NameInUse: another live process has an entry with this name.
            ConfigError: no entry can be written, because the disks are full or read-only.
        """
        self._file_name = f"{host.name}{SUFFIX}"
        self._bus_cluster = bus_cluster
        self._keyring = None if bus_cluster is None else host.keyring
        entry = NodeEntry(host.name, host.incarnation, os.getpid(), host.endpoints, True, self._joins, bus_cluster)
        entry = replace(entry, cluster=getattr(host, "cluster", None))
        locks = NameLocks(host.name, partial(entry_directories, self._run_dirs), self._files)
        await acquire_name(locks.acquire)
        self._entry = entry
        self._written = None
        self._locks = locks
        scheduler = self._scheduler = getattr(host, "scheduler", None)
        self._follow_scopes(scheduler)
        self.meetings = None
        if dial_needed is not None and scheduler is not None and scheduler.node_local[LOCAL_NODES] is self:
            self.meetings = scheduler.node_local[MEETINGS] = Meetings(scheduler, self, dial_needed)
        self._write(entry, locks)
        self._note_directories()
        if not any((directory / self._file_name).exists() for directory in locks.held):
            raise ConfigError("; ".join(sorted(self._problems)))
        if self.meetings is not None:
            self._remove_leftovers()
        self._keeping = asyncio.get_running_loop().create_task(self._keep(entry, locks, on_change))

    def _follow_scopes(self, scheduler: Scheduler | None) -> None:
        """Of several topologies with entries, only the first lists the node's scopes."""
        self._scope_hashes = None
        self._published = None
        if scheduler is not None and scheduler.node_local.setdefault(LOCAL_NODES, self) is self:
            self._scope_hashes = set(map(hash64, scheduler.routes))
            self._subscribed_hashes = set(self._scope_hashes)
            self._patterns = {(each, ANY_TOPIC) for each in self._scope_hashes}

    def announce_scope(self, scope: str, pattern: str | None = None) -> None:
        is_new = self._add_scope(scope, pattern)
        if self.meetings is not None and pattern is not None:
            self.meetings.need(TAKE, scope, pattern)
        if is_new and self._entry is not None and self._locks is not None:
            self._write(self._entry, self._locks)

    def _add_scope(self, scope: str, pattern: str | None) -> bool:
        """Return whether the entry changes."""
        if self._scope_hashes is None:
            return False
        scope_hash = hash64(scope)
        is_new = scope_hash not in self._scope_hashes
        self._scope_hashes.add(scope_hash)
        if len(self._scope_hashes) > SCOPES_MAX:
            self._scope_hashes = None
        if pattern is not None:
            is_new = self._add_subscription(scope_hash, pattern) or is_new
        return is_new

    def _add_subscription(self, scope_hash: int, pattern: str) -> bool:
        """Return whether the entry changes. It never forgets a subscription, so it is rewritten only a few times."""
        is_new = scope_hash not in self._subscribed_hashes
        self._subscribed_hashes.add(scope_hash)
        listed = (scope_hash, pattern if len(pattern) <= PATTERN_LENGTH_MAX else ANY_TOPIC)
        if self._patterns is None or listed in self._patterns:
            return is_new
        self._patterns.add(listed)
        if len(self._patterns) > PATTERNS_MAX:
            self._patterns = None
        return True

    def is_running(self, node: str) -> bool:
        try:
            return any(is_name_held(directory, node) for directory in self._directories)
        except OSError:  # no descriptors left. To take a living subscriber for dead would hide its loss
            return any(os.path.exists(directory / f"{node}{SUFFIX}") for directory in self._directories)

    def is_bystander(self, node: str) -> bool:
        if self._bus_cluster is None or not self._scope_hashes:
            return False
        entry = live_entry(self._directories, node)
        if entry is None or entry.scope_hashes is None:
            return False
        if self.is_closing and is_client_name(node):
            return not self._is_subscriber(entry, self._published)
        return self._scope_hashes.isdisjoint(entry.scope_hashes)

    @property
    def is_closing(self) -> bool:
        return self._published is not None

    def begin_close(self, published: PublishedTopics) -> None:
        self._published = published

    def may_subscribe(self, node: str, published: PublishedTopics | None = None) -> bool:
        entry = live_entry(self._directories, node)
        return entry is None or self._is_subscriber(entry, published or self._published)

    def sought_nodes(self, skipped: Collection[str]) -> list[str]:
        if self.meetings is not None:
            return [node for node in self.meetings.look_and_dial() if node not in skipped]
        own_name = self._name
        try:
            names = {path.stem for directory in self._directories for path in directory.glob(f"*{SUFFIX}")}
        except OSError as error:  # no descriptors left. The close must still wait for the programs that it knows
            log.warning("%s cannot list the programs of this host, so new ones may miss messages: %s", own_name, error)
            return []
        entries = (live_entry(self._directories, name) for name in sorted(names - {own_name, *skipped}))
        return [each.name for each in entries if each is not None and self._is_sought(each)]

    def has_sent_unchecked(self) -> bool:
        return self.meetings is not None and self.meetings.has_sent_unchecked

    def _is_subscriber(self, entry: NodeEntry, published: PublishedTopics | None) -> bool:
        are_buses = self._bus_cluster is not None and entry.bus_cluster is not None
        if are_buses and not self._shares_cookie(entry):
            return False
        needs = None if self.meetings is None or published is None else self.meetings.plan.needs
        if needs is not None and entry.needs is not None and not needs.sends_to(Needs(entry.needs)):
            return False  # it is not dialled, even if its patterns are too many to be listed
        if entry.subscribed_hashes is None:
            return True
        if published is None:
            return bool(entry.subscribed_hashes)
        scopes = {hash64(scope): scope for scope in published.scopes}
        if entry.patterns is None:
            return not scopes.keys().isdisjoint(entry.subscribed_hashes)
        return any(each in scopes and published.matches(scopes[each], pattern) for each, pattern in entry.patterns)

    def _files(self, directory: Path) -> list[Path]:
        return [directory / self._file_name]

    async def _keep(self, entry: NodeEntry, locks: NameLocks, on_change: Callable[[], object] | None) -> None:
        while True:
            await asyncio.sleep(KEEP_S - time.time() % 1)  # at a whole second, the node's tick wakes it anyway
            locks.keep()
            has_written = self._write(entry, locks)
            if self.meetings is None:
                has_changed = self._modification_times() != self._times_at_find
            else:  # a program that starts dials this one, unless this entry was missing or outdated
                has_changed = has_written
                self._note_directories()
                self.meetings.check_notes()
            if on_change is not None and has_changed:
                on_change()

    def _write(self, entry: NodeEntry, locks: NameLocks) -> bool:
        """Write the entry where it is missing or outdated, and return whether it was. Log where that cannot be done."""
        hashes = None if self._scope_hashes is None else tuple(sorted(self._scope_hashes))
        subscribed = None if hashes is None else tuple(sorted(self._subscribed_hashes))
        patterns = None if hashes is None or self._patterns is None else tuple(sorted(self._patterns))
        entry = replace(
            entry,
            cookie_ids=self._cookie_ids(),
            scope_hashes=hashes,
            subscribed_hashes=subscribed,
            patterns=patterns,
            needs=None if self.meetings is None else self.meetings.plan.needs.listed(),
        )
        is_outdated = was_due = self._written != entry
        self._written = entry
        self._directories = list(locks.held)
        problems = {*self._run_dirs.problems, *locks.problems.values()}
        for path in (directory / self._file_name for directory in locks.held):
            try:
                if is_outdated or not path.exists():
                    was_due = True
                    _replace(path, json.dumps(asdict(entry)))
            except OSError as error:
                self._written = None  # an outdated entry would hide a subscription, so try again
                problems.add(f"run directory {path.parent}: {error.strerror}")
        for problem in sorted(problems - self._problems):
            text = "%s has no entry where others may look: %s; ZMQCLUSTER_RUN_DIR can name another directory"
            log.warning(text, self._name, problem)
        self._problems = problems
        return was_due

    async def withdraw(self) -> None:
        if self._keeping:
            self._keeping.cancel()
        if self.meetings is not None:
            self.meetings.close()
        if self._locks and self._entry:
            crash = "" if self._scheduler is None else self._scheduler.node_local.get(CRASH, "")
            for directory in self._locks.held:
                note_end(directory.parent, self._entry, crash)
                with contextlib.suppress(OSError):
                    (directory / self._file_name).unlink()
            self._locks.release()
            remove_notes(self._directories, self._name)
        self._locks = self._keeping = self._scheduler = None
        self.is_incomplete = False


def _address_of(entry: NodeEntry) -> Address:
    return Address(NodeName(entry.name), entry.endpoints, entry.incarnation)


def _replace(path: Path, text: str) -> None:
    """Write a file atomically: a reader finds the old one, none, or the new one."""
    draft = path.with_suffix(DRAFT_SUFFIX)
    try:
        write_private(draft, text)
        draft.replace(path)
    except OSError:
        draft.unlink(missing_ok=True)
        raise


def _remove(directory: Path, name: str) -> None:
    """Remove the entry of a killed node and its sockets, unless another node has just taken the name."""
    lock = NameLock(directory, name)
    with contextlib.suppress(ConfigError, OSError):  # NameInUse is one; or the disk is full or read-only
        lock.acquire()
        note_kill(directory.parent, name)
        for suffix in (SUFFIX, DRAFT_SUFFIX):
            (directory / f"{name}{suffix}").unlink(missing_ok=True)
        remove_stale_sockets(directory.parent, name)
        remove_notes([directory], name)
    lock.release()


# --- reading the entries often


class CachedEntry(NamedTuple):
    """An entry as it was read, and the ``version`` of its file. The entry's node may have been killed."""

    entry: NodeEntry
    needs: Needs | None
    version: tuple[int, int, int]


class EntryCache:
    """The entries of a host, for a node that looks often. The cache reads only changed files, and tests no lock."""

    def __init__(self) -> None:
        self._known: dict[str, CachedEntry] = {}

    def read_all(self, directories: Iterable[Path]) -> dict[str, CachedEntry]:
        """Return the entries by name. Raises OSError if a directory cannot be listed, or no descriptors are left."""
        found: dict[str, CachedEntry] = {}
        for directory in directories:
            for name in entry_names([directory]) - found.keys():
                if (cached := self._read(directory, name, must_read=True)) is not None:
                    found[name] = cached
        self._known = found
        return found

    def read(self, directories: Iterable[Path], name: str) -> CachedEntry | None:
        return next(filter(None, (self._read(directory, name) for directory in directories)), None)

    def _read(self, directory: Path, name: str, *, must_read: bool = False) -> CachedEntry | None:
        try:
            status = os.stat(f"{directory}/{name}{SUFFIX}")
        except OSError:
            return None
        version = (status.st_ino, status.st_mtime_ns, status.st_size)
        if name in self._known and self._known[name].version == version:
            return self._known[name]
        entry = read_entry(directory, name, tests_lock=False, must_read=must_read)
        if entry is None:
            return None
        return CachedEntry(entry, None if entry.needs is None else Needs(entry.needs), version)


# --- programs whose run directory has just been removed


def stamps_of(directories: Iterable[Path]) -> list[os.stat_result]:
    """Return the stamps that belong to these directories of entries, and create the missing ones."""
    stamps = []
    for directory in directories:
        with contextlib.suppress(OSError):  # the directory has just been removed, or its disk is full
            descriptor = os.open(directory.parent / STAMP, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                stamps.append(os.fstat(descriptor))
            finally:
                os.close(descriptor)
    return stamps


def has_hidden_programs(directories: Sequence[Path], own_name: str) -> bool:
    """Return whether another program has yet to restore its socket or its entry. Call this before reading entries.

    A run directory may be removed under running programs, as by systemd at a logout. Each program restores its files
    within ``KEEP_S``. Until then, a reader must not conclude that nobody subscribes. Linux still lists the sockets at
    which those programs listen. On other systems they stay unnoticed until they reappear.

    The stamp tells how old a directory is. So only the first seconds of a directory cost a search, and a socket that a
    forked child has inherited from a dead parent delays nobody afterwards.

    Only the last run directory counts, because it belongs to exactly the programs of this host. A service may have its
    own ``/tmp``, and a container that shares only the network lists sockets under the same paths in another ``/tmp``.
    """
    now_s = time.time()
    if not directories or any(abs(now_s - each.st_mtime) > RESTORED_S for each in stamps_of(directories[-1:])):
        return False
    run_dir = directories[-1].parent.absolute()
    bound_counts = Counter(os.path.basename(path) for path in listening_paths() if _is_for_frames(path, run_dir))
    removed = {name for name in bound_counts if not any(os.path.exists(each.parent / name) for each in directories)}
    # A restored socket is listed twice, because the old one stays open. A program that only starts has one.
    restored = {name for name, count in bound_counts.items() if count > 1}
    if restored:
        restored -= {socket_path(run_dir, name).name for name in entry_names(directories)}
    return bool((removed | restored) - {socket_path(run_dir, own_name).name})


def _is_for_frames(path: str, run_dir: Path) -> bool:
    return path.endswith(FRAMES_SUFFIX) and not path.endswith(GOSSIP_SUFFIX) and os.path.dirname(path) == str(run_dir)
