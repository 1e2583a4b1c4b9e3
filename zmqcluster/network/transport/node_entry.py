"""Reading the entries of the nodes of one host and user. discovery/node_entries.py writes and describes them."""

import errno
import json
import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.name_lock import is_name_held
from zmqcluster.network.transport.run_directory import RunDirectories, run_directory
from zmqcluster.support.frozen import frozen

ENTRY_BYTES_MAX = 64 * 1024
SUFFIX = ".json"


@frozen
class NodeEntry:
    """The entry of one node.

    Attributes:
        joins: other nodes with ``Local`` connect to it.
        bus_cluster, cookie_ids: of a node that a Bus has started. Other Buses with the same connect to it.
        scope_hashes: of all scopes of broadcasts that it has run; None if they are not known, or too many.
        subscribed_hashes: of those in which it has ever subscribed.
        patterns: the topics and patterns to which it has ever subscribed, each with the hash of its scope. None if
            they are too many: then any topic of those scopes may have a subscriber.
        needs: see discovery/protocol/needs.py. None unless it is the client of a Bus that connects on need.
        cluster: the name of its cluster, for the tools.
    """

    name: str
    incarnation: int
    pid: int
    endpoints: tuple[str, ...]
    is_alive: bool
    joins: bool = True
    bus_cluster: str | None = None
    cookie_ids: tuple[str, ...] = ()
    scope_hashes: tuple[int, ...] | None = None
    subscribed_hashes: tuple[int, ...] | None = None
    patterns: tuple[tuple[int, str], ...] | None = None
    needs: tuple[str, ...] | None = None
    cluster: str | None = None


def list_entries(run_dirs: RunDirectories | None = None) -> list[NodeEntry]:
    """Return the entries of this host and user, sorted by name; ``is_alive`` is False for a node that was killed.

    Raises:
        ConfigError: no run directory can be used.
    """
    entries = {entry.name: entry for _, entry in scan(run_dirs or RunDirectories())}
    return sorted(entries.values(), key=lambda entry: entry.name)


def scan(run_dirs: RunDirectories, skipped: Collection[str] = ()) -> Iterator[tuple[Path, NodeEntry]]:
    """Yield the entries of all directories, except those of the nodes ``skipped``.

    After the entry of a live node no other of its name follows.
    """
    live = {f"{name}{SUFFIX}" for name in skipped}
    for directory in entry_directories(run_dirs):
        for file_name in sorted(_file_names(directory) - live):
            if file_name.endswith(SUFFIX) and (entry := read_entry(directory, file_name.removesuffix(SUFFIX))):
                if entry.is_alive:
                    live.add(file_name)
                yield directory, entry


def live_entry(directories: Iterable[Path], name: str) -> NodeEntry | None:
    """Return the entry of the live node with this name, if any."""
    entries = (read_entry(directory, name) for directory in directories)
    return next((entry for entry in entries if entry is not None and entry.is_alive), None)


def entry_names(directories: Iterable[Path]) -> set[str]:
    """Return the names of the nodes that have an entry, alive or not."""
    return {name.removesuffix(SUFFIX) for each in directories for name in _file_names(each) if name.endswith(SUFFIX)}


def _file_names(directory: Path) -> set[str]:
    """Return the names in ``directory``; none if a cleanup job has just removed it."""
    try:
        return set(os.listdir(directory))
    except (FileNotFoundError, NotADirectoryError, PermissionError):
        return set()


def entry_directories(run_dirs: RunDirectories) -> list[Path]:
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


def _text(field: object) -> str | None:
    return None if field is None else str(field)


def _hashes(field: Iterable[Any] | None) -> tuple[int, ...] | None:
    return None if field is None else tuple(map(int, field))


def _patterns(field: Iterable[Any] | None) -> tuple[tuple[int, str], ...] | None:
    return None if field is None else tuple((int(scope_hash), str(pattern)) for scope_hash, pattern in field)


def read_entry(directory: Path, name: str, *, tests_lock: bool = True, must_read: bool = False) -> NodeEntry | None:
    """Return None if the file is malformed, or was removed meanwhile. Unless it ``tests_lock``, any node is alive.

    Raises:
        OSError: no descriptors are left, and it ``must_read``.
    """
    try:
        with open(f"{directory}/{name}{SUFFIX}", "rb") as file:
            fields: dict[str, Any] = json.loads(file.read(ENTRY_BYTES_MAX))
        entry = NodeEntry(
            name=NodeName.parse(fields["name"]),
            incarnation=int(fields["incarnation"]),
            pid=int(fields["pid"]),
            endpoints=tuple(str(endpoint) for endpoint in fields["endpoints"]),
            is_alive=not tests_lock or is_name_held(directory, name),
            joins=bool(fields.get("joins", True)),
            bus_cluster=fields.get("bus_cluster"),
            cookie_ids=tuple(str(each) for each in fields.get("cookie_ids", ())),
            scope_hashes=_hashes(fields.get("scope_hashes")),
            subscribed_hashes=_hashes(fields.get("subscribed_hashes")),
            patterns=_patterns(fields.get("patterns")),
            needs=None if fields.get("needs") is None else tuple(map(str, fields["needs"])),
            cluster=_text(fields.get("cluster", fields.get("bus_cluster"))),
        )
    except OSError as error:
        if must_read and error.errno in (errno.EMFILE, errno.ENFILE):
            raise
        return None
    except (ValueError, KeyError, TypeError, OverflowError, RecursionError, ConfigError):
        return None
    return entry if entry.name == name else None
