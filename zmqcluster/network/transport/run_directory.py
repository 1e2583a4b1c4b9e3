"""Run directories: they hold the ipc sockets, name locks and entries of all nodes of one user on one host.

    $ZMQCLUSTER_RUN_DIR alone if it is set, else each of these that can be used:      mode 0700, owned by the user
      $XDG_RUNTIME_DIR/zmqcluster    $TMPDIR/zmqcluster-<uid>      differ between a service and a login shell
      /run/user/<uid>/zmqcluster     /tmp/zmqcluster-<uid>         the same for both, unless /tmp is private
      /dev/shm/zmqcluster-<uid>-<pid namespace>                    the same for all processes of a host
        4c1f…9a.lock           locked by the process that runs the node; see ``name_lock``
        4c1f…9a.ipc            receives frames
        4c1f…9a-gossip.ipc     publishes gossip
        4c1f…9a.blocked        exists while the node's event loop is blocked; see ``loop_watchdog``
        created                empty; its time is the age of the directory; see ``discovery.node_entries``
        nodes/                 the entries; see ``discovery.local``
        ends/, stores/         notes for the tools; see ``discovery.end_notes`` and ``discovery.store_notes``

4c1f…9a is a hash of the node's full name, because the path of a socket has at most 100 bytes.
Rule: a node has its files in every directory, and searches every one. Two nodes find each other if their environments
have one directory in common.
"""

import contextlib
import errno
import hashlib
import os
import stat
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.addresses import IPC_PATH_BYTES_MAX
from zmqcluster.support.system.files import LOGIN_DIRECTORY, SHARED_MEMORY
from zmqcluster.support.system.processes import PID_NAMESPACE

FRAMES_SUFFIX, GOSSIP_SUFFIX, LOCK_SUFFIX = ".ipc", "-gossip.ipc", ".lock"
BLOCKED_SUFFIX = ".blocked"
LOOPBACK_NAMES = ("localhost", "::1")
TEMPORARY_DIRECTORY = Path("/tmp")
# Expected for some candidates, so not reported. The $TMPDIR of macOS is too long if the user's id has five digits.
ABSENT = (errno.EROFS, errno.EACCES, errno.EPERM, errno.ENOENT, errno.ENAMETOOLONG)
SEARCH_S = 10.0  # interval between searches for new directories
OTHER_USERS = (
    "programs of another user, such as root, are found only by a name with an address, as on another host, "
    "and so are those in another container; Multicast() can find them too, as in docs/bus/hosts.md"
)


class RunDirectories:
    """The run directories of this process.

    Args:
        explicit: the only one, whatever the environment says.
    """

    def __init__(self, explicit: Path | None = None) -> None:
        named = explicit or os.environ.get("ZMQCLUSTER_RUN_DIR")
        self._named = Path(named) if named else None
        self.paths: tuple[Path, ...] = ()  # as ``open`` has last returned them
        self.problems: set[str] = set()  # why directories that should be usable are not
        self.seen: dict[Path, None] = {}  # every directory that ``open`` has returned
        self._found: dict[tuple[int, int], Path] = {}  # by device and inode, because two paths may lead to one
        self._search_s = 0.0  # when to look for new directories again

    def __str__(self) -> str:
        return ", ".join(map(str, self.paths))

    def open(self) -> tuple[Path, ...]:
        """Return the directories that can be used now, the preferred one first. Create those that do not exist.

        One that disappears is noticed at once. One that a login session adds is noticed within ``SEARCH_S``.

        Raises:
            ConfigError: there is none; the message says why for each.
        """
        now_s = time.monotonic()
        if now_s >= self._search_s or any(_identity(path) != known for known, path in self._found.items()):
            self._search()
            self._search_s = now_s + SEARCH_S
        return self.paths

    def _search(self) -> None:
        found: dict[tuple[int, int], Path] = {}
        problems: list[ConfigError] = []
        for path in dict.fromkeys([self._named] if self._named else _candidates()):
            try:
                socket_path(path, "", GOSSIP_SUFFIX)  # raises if the path is too long
                identity = _identity(run_directory(path))
            except ConfigError as error:
                problems.append(error)
            else:
                if identity:
                    found.setdefault(identity, path)
        if not found:
            advice = "" if self._named else "; set ZMQCLUSTER_RUN_DIR to a directory that only you can write to"
            raise ConfigError("; ".join(dict.fromkeys(map(str, problems))) + advice)
        self.problems = {str(each) for each in problems if getattr(each.__cause__, "errno", None) not in ABSENT}
        self._found = found
        self.paths = tuple(found.values())
        self.seen.update(dict.fromkeys(self.paths))


def _identity(path: Path) -> tuple[int, int] | None:
    """Return the device and the inode of a directory; None: it does not exist."""
    try:
        found = os.lstat(path)
    except OSError:
        return None
    return found.st_dev, found.st_ino


def run_directory(path: Path) -> Path:
    """Return ``path``, a directory that only this user can write to; create it if it does not exist.

    Raises:
        ConfigError: it cannot be created, is not a directory, or others own it or may write to it.
    """
    if (problem := _problem(path)) is None:
        return path
    try:
        for parent in reversed(path.parents):  # Path.mkdir would let everybody write to them if the umask is 0
            parent.mkdir(mode=0o755, exist_ok=True)
        path.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise ConfigError(f"run directory {path}: {error.strerror}") from error
    if problem := _problem(path):
        raise ConfigError(f"run directory {path} {problem}")
    return path


def _problem(path: Path) -> str | None:
    """Return why ``path`` is not a directory that only this user can write to."""
    try:
        found = path.lstat()
    except OSError as error:
        return f"cannot be read: {error.strerror}"
    if not stat.S_ISDIR(found.st_mode):
        return "is not a directory"
    if found.st_uid != os.getuid():
        return f"belongs to user {found.st_uid}, not to us"
    return "can be written by others: chmod 700 it" if found.st_mode & 0o022 else None


def _candidates() -> Iterator[Path]:
    """Yield the directories to try if none is named, the preferred one first."""
    user = f"zmqcluster-{os.getuid()}"
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    if runtime and _owner(runtime) in (None, 0, os.getuid()):  # ``su`` leaves the variable of the other user
        yield Path(runtime) / "zmqcluster"
    with contextlib.suppress(FileNotFoundError):  # there is none that can be written to
        yield Path(tempfile.gettempdir()) / user
    login = f"{LOGIN_DIRECTORY}/{os.getuid()}"
    if _owner(login) == os.getuid():
        yield Path(login) / "zmqcluster"
    yield TEMPORARY_DIRECTORY / user
    yield _shared_directory(user)


def _owner(path: str) -> int | None:
    try:
        return os.stat(path).st_uid
    except OSError:
        return None


def _shared_directory(user: str) -> Path:
    """Return the directory that all processes of this user on this host have, whatever their environment.

    Another user may have created one of this name first. In that case this user's directory has the same name
    with a dot and a random suffix, which cannot be guessed.
    """
    parent = SHARED_MEMORY if SHARED_MEMORY.is_dir() else TEMPORARY_DIRECTORY
    try:
        path = parent / f"{user}-{PID_NAMESPACE.stat().st_ino}"  # containers that share it are separate hosts
    except OSError:  # not Linux
        path = parent / user
    if not os.path.lexists(path) or path.lstat().st_uid == os.getuid():
        return path
    ours = sorted(each for each in parent.glob(f"{path.name}.*") if _problem(each) is None)
    try:
        return ours[0] if ours else Path(tempfile.mkdtemp(prefix=f"{path.name}.", dir=parent))
    except OSError:
        return path


def socket_path(run_dir: Path, node: str, suffix: str = FRAMES_SUFFIX) -> Path:
    """Return the path of a node's socket; every process of the host computes the same.

    Raises:
        ConfigError: the path of the run directory is too long for a socket.
    """
    return _socket_path(run_dir.absolute(), node, suffix)


@lru_cache(maxsize=1_024)  # each node checks its own files, and the locks of its quiet peers, again and again
def _socket_path(run_dir: Path, node: str, suffix: str) -> Path:
    digest = hashlib.blake2b(node.encode(), digest_size=12).hexdigest()
    path = run_dir / f"{digest}{suffix}"
    if len(os.fsencode(path)) > IPC_PATH_BYTES_MAX:
        problem = f"run directory {run_dir}: its path is too long for sockets, set ZMQCLUSTER_RUN_DIR"
        raise ConfigError(problem) from OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG))
    return path


def is_of_this_host(node: NodeName, own_host: str = "") -> bool:
    """Return whether the name says that the node is on this host: a loopback name, or the host of a node here."""
    return node.host in LOOPBACK_NAMES or node.host.startswith("127.") or node.host == own_host


def local_endpoint(node: NodeName, run_dirs: Sequence[Path], own_host: str = "") -> str | None:
    """Return the ipc endpoint of a node of this host, or None if it has no socket here.

    Args:
        node: the peer; it is on this host if its host is a loopback name or ``own_host``.
    """
    if not is_of_this_host(node, own_host):
        return None
    return _first_socket((socket_path(run_dir, node) for run_dir in run_dirs), run_dirs)


def usable_endpoint(endpoints: tuple[str, ...], run_dirs: Sequence[Path]) -> str | None:
    """Return the first endpoint that either is not ipc or has its socket in a run directory.

    A peer announces its path in one of its run directories; the same socket is in the others too.
    """
    for endpoint in endpoints:
        if not endpoint.startswith("ipc://"):
            return endpoint
        path = endpoint.removeprefix("ipc://")
        copies = (os.path.join(run_dir.absolute(), os.path.basename(path)) for run_dir in run_dirs)
        if found := _first_socket(chain([path], copies), run_dirs):
            return found
    return None


def _first_socket(paths: Iterable[Path | str], run_dirs: Sequence[Path]) -> str | None:
    """Return the endpoint of the first socket that exists, and is in a run directory."""
    for path in paths:
        endpoint = f"ipc://{path}"
        if is_in_run_directory(endpoint, run_dirs) and os.path.exists(path):
            return endpoint
    return None


def is_in_run_directory(endpoint: str, run_dirs: Sequence[Path]) -> bool:
    """Return whether an ipc endpoint is in a run directory. Anybody may listen elsewhere, whatever a peer claims.

    The directory is checked each time, because a user who may write to its parent could have replaced it.
    """
    directory = os.path.dirname(endpoint.removeprefix("ipc://"))
    return any(directory == str(run_dir.absolute()) and _problem(run_dir) is None for run_dir in run_dirs)
