"""Read-only connection for queries whose time grows with the store. Another thread uses it, so commits continue.

It is closed before the connection that writes: SQLite shares the index of the log among the connections of a process,
so one that stayed open would pass the index of a deleted log on to the next.
"""

import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from zmqcluster.stores.sqlite.lock import LOCK_S_MAX


class LongReader:
    """The thread of the file opens and closes it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._in_use = threading.Lock()
        self._is_closed = False
        address = f"{path.absolute().as_uri()}?mode=ro"
        self._database = sqlite3.connect(address, uri=True, timeout=LOCK_S_MAX, check_same_thread=False)
        try:
            self._database.execute("SELECT count(*) FROM sqlite_master").fetchall()  # which opens the log
        except BaseException:
            self._database.close()
            raise

    def read[T](self, query: Callable[..., T], *arguments: Any) -> T:
        """Call ``query``, which executes one statement. Raises OSError if it is closed meanwhile."""
        with self._in_use:
            try:
                return query(self._database, *arguments)
            except sqlite3.DatabaseError as error:
                if self._is_closed:
                    raise OSError(f"{self._path} was closed during a query") from error
                raise

    def close(self) -> None:
        self._is_closed = True
        self._database.interrupt()
        with self._in_use:
            self._database.close()
