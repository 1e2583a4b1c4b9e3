"""The name locks of one node: it holds its name in every run directory.

A cleanup job may remove a lock file, and a login may add a directory. ``keep`` acquires the name there again.
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.network.transport.name_lock import NameLock
from zmqcluster.network.transport.run_directory import LOCK_SUFFIX, socket_path

KEEP_S = 3.0  # interval between checks that the files still exist
TOUCH_S = 3_600.0  # interval between touches of the files; cleanup jobs remove those that are a day old or more
TURNED_S = 0.5  # minimum interval between writes of the time of the loop's last turn


class NameLocks:
    """Holds a node's name in several directories.

    Args:
        directories: returns those that can be used now, the preferred one first; raises ConfigError if there is none.
        files: returns the other files of the node in a directory, which are touched with the lock.
    Attributes:
        problems: why the name is not held in some of the directories.
    """

    def __init__(
        self,
        node: str,
        directories: Callable[[], Sequence[Path]],
        files: Callable[[Path], Iterable[Path]] = lambda directory: (),
    ) -> None:
        self._node = node
        self._directories = directories
        self._files = files
        self._locks: dict[Path, NameLock] = {}
        self._holder = ""
        self._has_cookie = True
        self.problems: dict[Path, str] = {}
        self._failed: set[Path] = set()  # where the last attempt to acquire the name again failed
        self._turned_s = 0.0
        self._touched_s = time.monotonic()

    @property
    def held(self) -> tuple[Path, ...]:
        """The directories in which the name is held, the preferred one first."""
        return tuple(self._locks)

    def acquire(self) -> None:
        """Acquire the name in every directory that can be written to.

        Raises:
            NameInUse: another node of this name runs on this host; nothing is held.
            ConfigError: no directory can be used; the message says why for each.
        """
        directories = self._directories()
        self.problems = {}
        try:
            for directory in sorted(directories):  # in the same order on each node, so one of two rivals gets all
                lock = NameLock(directory, self._node)
                try:
                    lock.acquire()
                except NameInUse:
                    raise
                except ConfigError as error:
                    lock.release()
                    self.problems[directory] = str(error)
                else:
                    self._locks[directory] = lock
        except BaseException:
            self.release()
            raise
        if not self._locks:
            problems = "; ".join(self.problems.values())
            raise ConfigError(f"{problems}; ZMQCLUSTER_RUN_DIR can name another directory")
        self._locks = {directory: self._locks[directory] for directory in directories if directory in self._locks}

    def write_holder(self, endpoints: str, *, has_cookie: bool = True) -> None:
        """See ``NameLock.write_holder``."""
        self._holder, self._has_cookie = endpoints, has_cookie
        for lock in self._locks.values():
            with contextlib.suppress(OSError):  # the lock is still held; readers treat missing text as unknown
                lock.write_holder(endpoints, has_cookie=has_cookie)

    def write_turned(self) -> None:
        """Write that the loop turns, at most twice a second, and only to the last directory: that one is in memory."""
        now_s = time.monotonic()
        if self._locks and now_s - self._turned_s >= TURNED_S:
            self._turned_s = now_s
            next(reversed(self._locks.values())).write_turned()

    def keep(self) -> None:
        """Acquire the name again where its file was removed, and in directories that are new, as after a login."""
        directories: Sequence[Path] = ()
        with contextlib.suppress(ConfigError):  # there is none at the moment
            directories = self._directories()
        locks, self._locks = self._locks, {}
        for directory in dict.fromkeys((*directories, *locks)):
            lock = locks.get(directory)
            if lock and not lock.is_current:
                lock.release()
                lock = None
            if lock is None and directory in directories:
                lock = self._acquire_again(directory)
            if lock:
                self._locks[directory] = lock
        self._touch_files()

    def _acquire_again(self, directory: Path) -> NameLock | None:
        lock = NameLock(directory, self._node)
        try:
            lock.acquire()
            lock.write_holder(self._holder, has_cookie=self._has_cookie)
        except (ConfigError, OSError) as error:
            lock.release()
            if directory in self._failed:  # a single failure may be another process that tests the lock
                self.problems[directory] = str(error)
            self._failed.add(directory)
            return None
        self._failed.discard(directory)
        self.problems.pop(directory, None)
        return lock

    def _touch_files(self) -> None:
        now_s = time.monotonic()
        if now_s - self._touched_s < TOUCH_S:
            return
        self._touched_s = now_s
        for directory in self._locks:
            for path in (socket_path(directory, self._node, LOCK_SUFFIX), *self._files(directory)):
                with contextlib.suppress(OSError):
                    os.utime(path)

    def release(self) -> None:
        """Release the name. Idempotent."""
        locks, self._locks = self._locks, {}
        for lock in locks.values():
            lock.release()
