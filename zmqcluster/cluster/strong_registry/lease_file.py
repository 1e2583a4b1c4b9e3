"""Lease file: the nodes to which a voter may have granted strong names, for that voter's next incarnation.

    4c1f…9a-0b62e1.lent    a line "<process id> <node>" for each, in every run directory; one is the voter itself

A voter that starts has forgotten its grants, so it is silent until all their leases have expired. On one host it
need not wait: if the OS processes of all these nodes have exited, so have the holders.

Only a voter at a loopback address can know that: its earlier incarnations ran on this host, and only nodes of this host
could reach them. Invariant: a node is in the file before it gets the voter's first answer.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from zmqcluster.ids import NodeName
from zmqcluster.network.transport.name_lock import has_process_ended
from zmqcluster.network.transport.run_directory import LOCK_SUFFIX, is_of_this_host, socket_path
from zmqcluster.support.system.files import write_private

UNSEEN = 0  # replaces the id of a process whose exit cannot be observed from this host
UNKNOWN = f"{UNSEEN} ?"


class LeaseFile:
    """The lease file of the voter of ``node`` in one registry.

    Args:
        run_dirs: returns the run directories that can be used now; none in a simulation.
    """

    def __init__(self, node: str, registry: str, run_dirs: Callable[[], Sequence[Path]]) -> None:
        self._node = node
        self._suffix = f"-{hashlib.blake2b(registry.encode(), digest_size=3).hexdigest()}.lent"
        self._run_dirs = run_dirs
        self._lines = {line: None for path in self._paths() for line in _read(path) if not self._has_ended(line)}

    @property
    def is_clear(self) -> bool:
        """Whether every node to which an earlier incarnation of this voter granted names has certainly exited."""
        return not self._lines and is_of_this_host(NodeName.parse(self._node)) and bool(self._run_dirs())

    def add(self, node: str, pid: int | None) -> None:
        """Record that ``node`` may be granted names from now on.

        Args:
            pid: the OS process that runs another node; None: it is not known on this host.
        """
        self._lines[f"{os.getpid()} {self._node}"] = None
        if node != self._node:
            self._lines[f"{pid or UNSEEN} {node}"] = None
        for path in self._paths():
            _write(path, "\n".join(self._lines))

    def _paths(self) -> list[Path]:
        locks = [socket_path(run_dir, self._node, LOCK_SUFFIX) for run_dir in self._run_dirs()]
        return [lock.with_name(lock.stem + self._suffix) for lock in locks]

    def _has_ended(self, line: str) -> bool:
        pid, _, node = line.partition(" ")
        return pid.isdecimal() and int(pid) != UNSEEN and has_process_ended(self._run_dirs(), node, int(pid))


def _read(path: Path) -> list[str]:
    """Return the lines of a file; none if it does not exist."""
    try:
        return path.read_text().split("\n")  # one without a process id, if the file is empty
    except FileNotFoundError:
        return []
    except (OSError, UnicodeDecodeError):
        return [UNKNOWN]


def _write(path: Path, text: str) -> None:
    """Replace a file. If the disk is full it is emptied, which the next incarnation reads as "unknown"."""
    draft = path.with_suffix(".new")
    try:
        write_private(draft, text)
        draft.replace(path)
    except OSError:
        with contextlib.suppress(OSError):
            draft.unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            write_private(path, "")
