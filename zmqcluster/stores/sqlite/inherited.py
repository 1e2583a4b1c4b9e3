"""Refuses a store if a SQLite connection that a forked child has inherited would make the child corrupt the file.

A fork closes the store's connections first (see forks.py), but it cannot close those of the program. All connections of
a process to one file share the index of the write-ahead log (the file ``-shm``), and the locks that keep other
processes from deleting that index. A child inherits the index but not the locks, and SQLite does not take them again.
Source: https://sqlite.org/howtocorrupt.html#_carrying_an_open_database_connection_across_a_fork_

While the store is connected, its pin replaces those locks (see pin.py). So the child is safe unless the index was
deleted before it connects, which happens when all other processes have closed the file. The child would then write to
the new log by the old index.

Limit: a transaction that was open at the fork is not detected. docs/reference/node-rules.md has its effects.
"""

import os
import sqlite3
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.stores.sqlite.pin import beside
from zmqcluster.support.forks import is_forked
from zmqcluster.support.system.descriptors import is_open_for_writing

INHERITED = (
    "store={!r}: this process has a SQLite connection to that file whose log has since been deleted, so using the file "
    "here could corrupt it. This happens if the program had its own connection when it forked. Close that connection "
    "before the fork (in Django: connections.close_all()), start the child with the method 'spawn' or with uWSGI's "
    "--lazy-apps, or give the store a file of its own"
)


def check_index(path: Path, *, was_usable: bool) -> None:
    """Raise ConfigError if the new connection of a forked child does not use the index that is beside ``path``.

    If the store ``was_usable``, raise OSError, because a retry succeeds once the outdated connection is closed.
    """
    if is_forked() and not _uses(beside(path, "-shm")):
        raise (OSError if was_usable else ConfigError)(INHERITED.format(str(path)))


def may_come_from_index(error: BaseException, path: Path) -> bool:
    """Return whether a deleted index may have made a new connection fail. It can make a sound file look corrupted."""
    if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_CORRUPT:
        return beside(path, "-wal").exists()  # a connection that has opened no log, as to a backup, uses no index
    return isinstance(error, FileNotFoundError)


def _uses(index: Path) -> bool:
    """SQLite opens the index for writing if it may, and a pin never does."""
    try:
        return is_open_for_writing(index) or not os.access(index, os.W_OK)
    except FileNotFoundError:
        return False
