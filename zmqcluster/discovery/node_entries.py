"""Entries of the nodes of one host and user in the run directories, for ``Local`` and for commands such as ``ls``.

    <run directory>/nodes/orders@127.0.0.1:7101.json    name, incarnation, pid, endpoints, joins; replaced as a whole
                          4c1f…9a.lock                  locked by the node's process until it ends

Invariant: an entry is valid while its lock is held, and the kernel releases a lock with its process. A killed node is
therefore not found, and its name is free at once. A node that finds an entry without a lock removes it.
A node has an entry in each run directory, and writes it again where a cleanup job removed it.
Source: epmd, a daemon on each host, whose registrations end with their connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
from collections.abc import Collection, Iterator
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

from zmqcluster.discovery.address import Address, Host
from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.ids import NodeName
from zmqcluster.transport.name_lock import NameLock, acquire_name, remove_stale_sockets
from zmqcluster.transport.name_locks import KEEP_S, NameLocks
from zmqcluster.transport.run_directory import RunDirectories, run_directory

__all__ = ["NodeEntries", "NodeEntry", "list_entries"]

ENTRY_BYTES_MAX = 64 * 1024
SUFFIX = ".json"

log = logging.getLogger("zmqcluster.discovery")


@dataclass(frozen=True, slots=True)
class NodeEntry:
    """The entry of one node. ``joins``: other nodes with ``Local`` connect to it."""

    name: str
    incarnation: int
    pid: int
    endpoints: tuple[str, ...]
    is_alive: bool
    joins: bool = True


def list_entries(run_dirs: RunDirectories | None = None) -> list[NodeEntry]:
    """Return the entries of this host and user, sorted by name; ``is_alive`` is False for a node that was killed.

    Raises:
        ConfigError: no run directory can be used.
    """
    entries = {entry.name: entry for _, entry in _scan(run_dirs or RunDirectories())}
    return sorted(entries.values(), key=lambda entry: entry.name)


def _scan(run_dirs: RunDirectories, skipped: Collection[str] = ()) -> Iterator[tuple[Path, NodeEntry]]:
    """Yield the entries of all directories, except those of the nodes ``skipped``.

    After the entry of a live node no other of its name follows.
    """
    live = {f"{name}{SUFFIX}" for name in skipped}
    for directory in _entry_directories(run_dirs):
        for file_name in sorted(_file_names(directory) - live):
            if file_name.endswith(SUFFIX) and (entry := _read(directory / file_name)):
                if entry.is_alive:
                    live.add(file_name)
                yield directory, entry


def _file_names(directory: Path) -> set[str]:
    """Return the names in ``directory``; none if a cleanup job has just removed it."""
    try:
        return set(os.listdir(directory))
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return set()


def _entry_directories(run_dirs: RunDirectories) -> list[Path]:
    """Return the directories of the entries; raises ConfigError if none can be used."""
    found = []
    for run_dir in run_dirs.open():
        try:
            found.append(run_directory(run_dir / "nodes"))
        except ConfigError as error:
            run_dirs.problems.add(str(error))
    if not found:
        raise ConfigError("; ".join(sorted(run_dirs.problems)))
    return found


def _read(path: Path) -> NodeEntry | None:
    """Return the entry in a file; None: the file is malformed, or was removed meanwhile."""
    name = path.name.removesuffix(SUFFIX)
    try:
        with path.open("rb") as file:
            fields: dict[str, Any] = json.loads(file.read(ENTRY_BYTES_MAX))
        entry = NodeEntry(
            name=NodeName.parse(fields["name"]),
            incarnation=int(fields["incarnation"]),
            pid=int(fields["pid"]),
            endpoints=tuple(str(endpoint) for endpoint in fields["endpoints"]),
            is_alive=_is_held(path.parent, name),
            joins=bool(fields.get("joins", True)),
        )
    except (OSError, ValueError, KeyError, TypeError, ConfigError):
        return None
    return entry if entry.name == name else None


def _is_held(directory: Path, name: str) -> bool:
    """Return whether a process holds the lock of a name: try to take it, and release it."""
    lock = NameLock(directory, name)
    try:
        lock.acquire()
    except NameInUse:
        return True
    lock.release()
    return False


class NodeEntries:
    """The entry of one node in the run directories, and the entries of others.

    Args:
        run_dir: the run directory, instead of the user's.
        joins: whether other nodes with ``Local`` connect to the announced node.
    """

    def __init__(self, run_dir: Path | None = None, *, joins: bool = True) -> None:
        self._run_dirs = RunDirectories(run_dir)
        self._joins = joins
        self._locks: NameLocks | None = None
        self._file_name = self._text = ""  # of the entry
        self._problems: set[str] = set()  # already logged, and not fixed yet
        self._keeping: asyncio.Task[None] | None = None

    @property
    def places(self) -> str:
        """The run directories, as text."""
        return str(self._run_dirs)

    async def find(self, skipped: Collection[str] = ()) -> Collection[Address]:
        """Return the live nodes, and remove the entries of those that were killed. ``skipped`` nodes are not read."""
        found: list[Address] = []
        for directory, entry in _scan(self._run_dirs, skipped):
            if not entry.is_alive:
                _remove(directory, entry.name)
            elif entry.joins:
                found.append(Address(NodeName(entry.name), entry.endpoints, entry.incarnation))
        return found

    async def announce(self, host: Host) -> None:
        """Write the entry of ``host``, and write it again whenever a cleanup job has removed it.

        Raises:
            NameInUse: another live process has an entry with this name.
            ConfigError: no entry can be written, because the disks are full or read-only.
        """
        self._file_name = f"{host.name}{SUFFIX}"
        entry = NodeEntry(host.name, host.incarnation, os.getpid(), host.endpoints, True, self._joins)
        self._text = json.dumps(asdict(entry))
        locks = NameLocks(host.name, partial(_entry_directories, self._run_dirs), self._files)
        await acquire_name(locks.acquire)
        self._locks = locks
        self._write_missing(locks)
        if not any((directory / self._file_name).exists() for directory in locks.held):
            raise ConfigError("; ".join(sorted(self._problems)))
        self._keeping = asyncio.get_running_loop().create_task(self._keep(locks))

    def _files(self, directory: Path) -> list[Path]:
        return [directory / self._file_name]

    async def _keep(self, locks: NameLocks) -> None:
        while True:
            await asyncio.sleep(KEEP_S)
            locks.keep()
            self._write_missing(locks)

    def _write_missing(self, locks: NameLocks) -> None:
        """Write the entry where there is none, and log each directory where that cannot be done."""
        problems = {*self._run_dirs.problems, *locks.problems.values()}
        for path in (directory / self._file_name for directory in locks.held):
            try:
                if not path.exists():
                    _replace(path, self._text)
            except OSError as error:
                problems.add(f"run directory {path.parent}: {error.strerror}")
        for problem in sorted(problems - self._problems):
            text = "%s has no entry where others may look: %s; ZMQCLUSTER_RUN_DIR can name another directory"
            log.warning(text, self._file_name.removesuffix(SUFFIX), problem)
        self._problems = problems

    async def withdraw(self) -> None:
        if self._keeping:
            self._keeping.cancel()
        if self._locks:
            for directory in self._locks.held:
                with contextlib.suppress(OSError):
                    (directory / self._file_name).unlink()
            self._locks.release()
        self._locks = self._keeping = None


def _replace(path: Path, text: str) -> None:
    """Write a file atomically: a reader finds the old one, none, or the new one."""
    draft = path.with_suffix(".draft")
    try:
        draft.write_text(text)
        draft.replace(path)
    except OSError:
        draft.unlink(missing_ok=True)
        raise


def _remove(directory: Path, name: str) -> None:
    """Remove the entry of a killed node and its sockets, unless another node has just taken the name."""
    lock = NameLock(directory, name)
    with contextlib.suppress(ConfigError, OSError):  # NameInUse is one; or the disk is full or read-only
        lock.acquire()
        (directory / f"{name}{SUFFIX}").unlink(missing_ok=True)
        remove_stale_sockets(directory.parent, name)
    lock.release()
