"""Name locks: a node's name has one holder on this host. The kernel frees it when the process exits.

    4c1f…9a.lock    bytes 0 to 7: when the loop last turned, u64 of ``time.monotonic_ns``; 0: unknown
                    then text: process id, "open" or "cookie", endpoints

Invariant: at most one process of this host holds a node's name. A node removes a socket file that is in its way, so
without the lock a second node of the same name would silently take over the sockets of the first.
A blocked loop cannot answer, so other processes read its lag from the file.
"""

import asyncio
import contextlib
import fcntl
import os
import struct
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from zmqcluster.errors import ConfigError, NameInUse
from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.network.transport.run_directory import (
    BLOCKED_SUFFIX,
    FRAMES_SUFFIX,
    GOSSIP_SUFFIX,
    LOCK_SUFFIX,
    socket_path,
)
from zmqcluster.support.forks import fork_lock, on_fork
from zmqcluster.support.system.processes import process_status

LOCK_TRIES_MAX = 10
LOCK_PAUSE_S = 0.02
TURNED_NS = struct.Struct("=Q")
HOLDER_BYTES_MAX = 1_000  # maximum length of the text in a lock file

KEEP_S = 3.0  # interval between checks that the files still exist
TOUCH_S = 3_600.0  # interval between touches of the files; cleanup jobs remove those that are a day old or more
TURNED_S = 0.5  # minimum interval between writes of the time of the loop's last turn


class NameLock:
    """Holds a node's name in one run directory."""

    def __init__(self, run_dir: Path, node: str) -> None:
        self._node = node
        self._path = socket_path(run_dir, node, LOCK_SUFFIX)
        self._fd = -1
        self._remove_fork_callback: Callable[[], object] | None = None

    def acquire(self) -> None:
        """Acquire the name.

        Raises:
            NameInUse: another node of this name runs on this host.
            ConfigError: the lock file cannot be written: the disk is full or read-only.
        """
        try:
            with fork_lock:
                self._acquire()
        except OSError as error:
            raise ConfigError(f"run directory {self._path.parent}: {error.strerror}") from error

    def _acquire(self) -> None:
        while self._fd < 0:
            fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                os.close(fd)
                raise NameInUse(self._node, self._describe_holder()) from error
            if self._is_at_path(fd):
                self._fd = fd
                self._remove_fork_callback = on_fork(self._close_in_child)
                self.write_holder("")
            else:  # the last holder removed the file between our open and our flock: lock the new file
                os.close(fd)

    @property
    def is_current(self) -> bool:
        """Whether other processes find this lock; False after a cleanup job removed its file."""
        return self._fd >= 0 and self._is_at_path(self._fd)

    def _is_at_path(self, fd: int) -> bool:
        try:
            return os.path.samestat(os.fstat(fd), os.stat(self._path))
        except OSError:
            return False

    def write_holder(self, endpoints: str, *, has_cookie: bool = True) -> None:
        """Write this process, the node's endpoints and whether it requires a cookie to the lock file."""
        text = f"{os.getpid()} {'cookie' if has_cookie else 'open'} {endpoints}"
        os.ftruncate(self._fd, TURNED_NS.size)
        os.pwrite(self._fd, text.encode()[:HOLDER_BYTES_MAX], TURNED_NS.size)

    def write_turned(self) -> None:
        """Write the time of this turn. Not by mmap: on a full disk, the kernel may kill a process that writes one."""
        with contextlib.suppress(OSError):
            os.pwrite(self._fd, TURNED_NS.pack(time.monotonic_ns()), 0)

    def _describe_holder(self) -> str:
        pid, _, endpoints = read_holder(self._path)
        where = f" at {endpoints}" if endpoints else ""
        if pid == str(os.getpid()):  # the cell of a notebook was run twice
            return f"this program runs it{where}: use that node or Bus, or stop it first"
        return f"{f'process {pid}' if pid else 'a process'} of this host runs it{where}, and holds {self._path}"

    def _close_in_child(self) -> None:
        """Close the lock in a forked child, which would otherwise hold the name after its parent has exited."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def release(self) -> None:
        """Release the name. Idempotent."""
        if self._remove_fork_callback and self._fd >= 0:
            if self.is_current:  # else the file is another node's
                with contextlib.suppress(OSError):
                    self._path.unlink()
            with fork_lock:
                self._remove_fork_callback()
                os.close(self._fd)
                self._fd = -1


async def acquire_name(acquire: Callable[[], None]) -> None:
    """Call ``acquire``, and retry after ``NameInUse``: a process that tests a lock holds it for a moment itself."""
    for _ in range(LOCK_TRIES_MAX - 1):
        with contextlib.suppress(NameInUse):
            acquire()
            return
        await asyncio.sleep(LOCK_PAUSE_S)
    acquire()


def is_name_held(run_dir: Path, node: str) -> bool:
    """Return whether a process holds the name: try to take a shared lock, so that two such tests do not collide."""
    with fork_lock:
        try:
            fd = os.open(socket_path(run_dir, node, LOCK_SUFFIX), os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return False
        try:
            fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except OSError:
            return True
        finally:
            os.close(fd)
    return False


def remove_stale_sockets(run_dir: Path, node: str) -> None:
    """Remove the socket files of a killed node, and that of its watchdog; do nothing if the node runs again."""
    lock = NameLock(run_dir, node)
    with contextlib.suppress(NameInUse):
        lock.acquire()
        for suffix in (FRAMES_SUFFIX, GOSSIP_SUFFIX, BLOCKED_SUFFIX):
            socket_path(run_dir, node, suffix).unlink(missing_ok=True)
        lock.release()


def read_holder(path: Path) -> tuple[str, str, str]:
    """Return what a lock file says of its holder: process id, ``open`` or ``cookie``, and endpoints."""
    try:
        text = path.read_bytes()[TURNED_NS.size : TURNED_NS.size + HOLDER_BYTES_MAX].decode()
    except (OSError, UnicodeDecodeError):
        text = ""
    pid, _, rest = text.partition(" ")
    access, _, endpoints = rest.partition(" ")
    return pid, access, endpoints


def requires_cookie(run_dirs: Iterable[Path], node: str) -> bool:
    """Return whether a node of this host requires a cookie; True if that is not known."""
    return all(read_holder(socket_path(run_dir, node, LOCK_SUFFIX))[1] != "open" for run_dir in run_dirs)


def tcp_endpoint_of(run_dirs: Iterable[Path], node: str) -> str | None:
    """Return the tcp endpoint at which a node of this host says that it listens; None: it is unknown."""
    told = (read_holder(socket_path(run_dir, node, LOCK_SUFFIX))[2].split() for run_dir in run_dirs)
    return next((endpoint for endpoints in told for endpoint in endpoints if tcp_address(endpoint)), None)


def read_loop_lag_ms(run_dirs: Iterable[Path], node: str) -> int | None:
    """Return the time since the loop of ``node`` last turned; None: it is unknown."""
    turned_ns = max((_read_turned_ns(socket_path(run_dir, node, LOCK_SUFFIX)) for run_dir in run_dirs), default=0)
    return max(0, time.monotonic_ns() - turned_ns) // 1_000_000 if turned_ns else None


def _read_turned_ns(path: Path) -> int:
    """Without a file object, because every program reads this of every other."""
    try:
        fd = os.open(path, os.O_RDONLY)
    except OSError:
        return 0
    try:
        content = os.read(fd, TURNED_NS.size)
    except OSError:
        return 0
    finally:
        os.close(fd)
    return TURNED_NS.unpack(content)[0] if len(content) == TURNED_NS.size else 0


# --- the locks of one node


class NameLocks:
    """Holds a node's name in every run directory.

    A cleanup job may remove a lock file, and a login may add a directory. ``keep`` acquires the name there again.

    Args:
        directories: returns the usable directories, the preferred one first; raises ConfigError if there is none.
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


# --- evidence that the process of another node has exited


class NameHolder:
    """The OS process that runs a node on this host, known by the lock that it held when the node was connected.

    It has exited only if its lock is free and its process id is unused. Neither suffices: a process acquires another
    lock after a cleanup job removed the file, and the id of a process in a container may be unused here.
    """

    def __init__(self, fd: int, pid: int) -> None:
        self._fd = fd
        self.pid = pid

    @classmethod
    def find(cls, run_dirs: Iterable[Path], node: str) -> NameHolder | None:
        """Return the process that runs ``node``; None: none of ``run_dirs`` has a lock of it."""
        for path in (socket_path(run_dir, node, LOCK_SUFFIX) for run_dir in run_dirs):
            with contextlib.suppress(OSError, ValueError):
                fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
                if not _is_free(fd):
                    return cls(fd, int(read_holder(path)[0]))
                os.close(fd)
        return None

    def has_ended(self) -> bool:
        """Whether the process has certainly exited."""
        return _is_free(self._fd) and _is_unused(self.pid)

    def close(self) -> None:
        os.close(self._fd)


def has_process_ended(run_dirs: Iterable[Path], node: str, pid: int) -> bool:
    """Whether the process ``pid``, which ran ``node``, has certainly exited; see ``NameHolder``."""
    holder = NameHolder.find(run_dirs, node)
    if holder is not None:
        holder.close()
    return (holder is None or holder.pid != pid) and _is_unused(pid)


def _is_free(fd: int) -> bool:
    """Whether no process holds the lock. A node that starts at this moment retries."""
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError:
        return False
    fcntl.flock(fd, fcntl.LOCK_UN)
    return True


def _is_unused(pid: int) -> bool:
    """Whether no process has this id, or only a zombie."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError:
        return False
    status = process_status(pid)
    return status is not None and status.is_zombie
