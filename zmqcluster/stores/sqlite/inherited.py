"""Refuses a store to which a forked child has inherited one of the program's own SQLite connections.

SQLite shares its locks and the index of the write-ahead log among all connections of a process. A child inherits that
bookkeeping, but not the locks themselves. Even a new connection of the child would then corrupt the file or lose
commits. A fork closes the store's connections first (see forks.py), but it cannot close those of the program.
Source: https://sqlite.org/howtocorrupt.html#_carrying_an_open_database_connection_across_a_fork_
"""

from __future__ import annotations

import os
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.stores.sqlite.pin import FileId, beside
from zmqcluster.support.forks import inherited_files
from zmqcluster.support.system.descriptors import open_files
from zmqcluster.support.system.file_identity import file_id
from zmqcluster.support.system.files import has_posix_lock, may_be_mapped

__all__ = ["check_not_inherited"]

INHERITED = (
    "store={!r}: this process was forked while the program had its own SQLite connection to that file, and using the "
    "file here could corrupt it. Close that connection before the fork (in Django: connections.close_all()), start "
    "the child with the method 'spawn' or with uWSGI's --lazy-apps, or give the store a file of its own"
)
LOOKS_COUNT = 20  # a connection that another thread closes during one look seems to be inherited

_checked: set[tuple[int, FileId]] = set()  # by process. Later descriptors of these files may be the store's own


def check_not_inherited(path: Path) -> None:
    """Call this before each connection to ``path``, when that file exists. Raises ConfigError."""
    wanted = file_id(path)
    if wanted is None or (os.getpid(), wanted) in _checked:
        return
    inherited = {fd for fd, found in inherited_files().items() if found == wanted}
    if inherited and all(_seems_inherited(path, wanted, inherited) for _ in range(LOOKS_COUNT)):
        raise ConfigError(INHERITED.format(str(path)))
    _checked.add((os.getpid(), wanted))


def _seems_inherited(path: Path, wanted: FileId, inherited: set[int]) -> bool:
    """A connection that uses the log has mapped its index. Unless it is inherited, it also has a lock on the file."""
    current = {fd for fd, found in open_files().items() if found == wanted}  # the child may have closed it
    return bool(inherited & current) and may_be_mapped(beside(path, "-shm")) and not any(map(has_posix_lock, current))
