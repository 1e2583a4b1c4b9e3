"""Entries of the nodes of one host and user in the run directories, for ``Local`` and for commands such as ``ls``.

    <run directory>/nodes/orders@127.0.0.1:7101.json    a ``NodeEntry``; replaced as a whole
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
from collections.abc import Collection
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

from zmqcluster.discovery.address import Address, Host
from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.transport.name_lock import NameLock, acquire_name, remove_stale_sockets
from zmqcluster.transport.name_locks import KEEP_S, NameLocks
from zmqcluster.transport.node_entry import SUFFIX, NodeEntry, entry_directories, list_entries, scan
from zmqcluster.transport.run_directory import RunDirectories
from zmqcluster.transport.security.keyring import Keyring

__all__ = ["NodeEntries", "NodeEntry", "list_entries"]

log = logging.getLogger("zmqcluster.discovery")


class NodeEntries:
    """The entry of one node in the run directories, and the entries of others.

    Args:
        run_dir: the run directory, instead of the user's.
        joins: whether other nodes with ``Local`` connect to the announced node.
    Attributes:
        strangers: the Buses that the last ``find`` has left out, each with the reason.
    """

    def __init__(self, run_dir: Path | None = None, *, joins: bool = True) -> None:
        self._run_dirs = RunDirectories(run_dir)
        self._joins = joins
        self._bus_cluster: str | None = None
        self._keyring: Keyring | None = None
        self.strangers: dict[str, str] = {}
        self._locks: NameLocks | None = None
        self._file_name = self._text = ""  # of the entry
        self._problems: set[str] = set()  # already logged, and not fixed yet
        self._keeping: asyncio.Task[None] | None = None

    @property
    def places(self) -> str:
        """The run directories, as text."""
        return str(self._run_dirs)

    async def find(self, skipped: Collection[str] = ()) -> Collection[Address]:
        """Return the nodes to connect to, and remove the entries of killed ones. ``skipped`` nodes are not read."""
        found: list[Address] = []
        self.strangers = {}
        for directory, entry in scan(self._run_dirs, skipped):
            if not entry.is_alive:
                _remove(directory, entry.name)
            elif self._is_sought(entry):
                found.append(Address(NodeName(entry.name), entry.endpoints, entry.incarnation))
        return found

    def _is_sought(self, entry: NodeEntry) -> bool:
        """Two nodes that both join dial each other even with different cookies, so that their logs name the mistake."""
        both_join = self._joins and entry.joins
        if self._bus_cluster is None or entry.bus_cluster is None:
            return both_join
        if entry.bus_cluster != self._bus_cluster:
            self.strangers[entry.name] = f"is in the cluster {entry.bus_cluster!r}"
            return False
        own_ids = self._cookie_ids()
        if both_join or own_ids == entry.cookie_ids or not set(own_ids).isdisjoint(entry.cookie_ids):
            return True
        self.strangers[entry.name] = "does not share our cookie"
        return False

    def _cookie_ids(self) -> tuple[str, ...]:
        return self._keyring.ids() if self._keyring else ()

    async def announce(self, host: Host, bus_cluster: str | None = None) -> None:
        """Write the entry of ``host``, and write it again whenever a cleanup job has removed it.

        Args:
            bus_cluster: its cluster, if a Bus has started it.
        Raises:
            NameInUse: another live process has an entry with this name.
            ConfigError: no entry can be written, because the disks are full or read-only.
        """
        self._file_name = f"{host.name}{SUFFIX}"
        self._bus_cluster = bus_cluster
        self._keyring = None if bus_cluster is None else host.keyring
        entry = NodeEntry(host.name, host.incarnation, os.getpid(), host.endpoints, True, self._joins, bus_cluster)
        locks = NameLocks(host.name, partial(entry_directories, self._run_dirs), self._files)
        await acquire_name(locks.acquire)
        self._locks = locks
        self._write(entry, locks)
        if not any((directory / self._file_name).exists() for directory in locks.held):
            raise ConfigError("; ".join(sorted(self._problems)))
        self._keeping = asyncio.get_running_loop().create_task(self._keep(entry, locks))

    def _files(self, directory: Path) -> list[Path]:
        return [directory / self._file_name]

    async def _keep(self, entry: NodeEntry, locks: NameLocks) -> None:
        while True:
            await asyncio.sleep(KEEP_S)
            locks.keep()
            self._write(entry, locks)

    def _write(self, entry: NodeEntry, locks: NameLocks) -> None:
        """Write the entry where it is missing or has outdated cookies. Log each directory where that cannot be done."""
        before, self._text = self._text, json.dumps(asdict(replace(entry, cookie_ids=self._cookie_ids())))
        problems = {*self._run_dirs.problems, *locks.problems.values()}
        for path in (directory / self._file_name for directory in locks.held):
            try:
                if self._text != before or not path.exists():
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
