"""``EntryCache``: the entries of a host, for a node that looks often. It reads only changes, and tests no lock."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from zmqcluster.network.discovery.protocol.needs import Needs
from zmqcluster.network.transport.node_entry import SUFFIX, NodeEntry, entry_names, read_entry


class CachedEntry(NamedTuple):
    """The node of ``entry`` may have been killed."""

    entry: NodeEntry
    needs: Needs | None
    version: tuple[int, int, int]


class EntryCache:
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
