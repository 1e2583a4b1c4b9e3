"""OS processes of the peers on this host: the proof that a peer has died, and not only lost its connection.

With that proof, a voter frees the peer's names at once. ``PeerProcesses`` has the proof for the peers of this
incarnation, and ``LeaseFile`` for those of earlier ones. A peer on another host has no such proof: its names are free
when its lease expires.
"""

import contextlib
import hashlib
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from zmqcluster.ids import NodeName
from zmqcluster.network.transport.name_lock import NameHolder, has_process_ended
from zmqcluster.network.transport.run_directory import LOCK_SUFFIX, is_of_this_host, socket_path
from zmqcluster.runtime.node import Node
from zmqcluster.support.system.files import write_private

RETRY_S = 0.02  # between two checks whether the process of a lost peer has ended
TRIES = 25  # the kernel closes the connections of a process before it has ended

UNSEEN = 0  # replaces the id of a process whose exit cannot be observed from this host
UNKNOWN = f"{UNSEEN} ?"


class PeerProcesses:
    """The processes that run the connected peers, as far as they are on this host.

        NodeUp   ──> the lock file of the peer's name shows which process runs it
        NodeDown ──> has that process ended?   yes ──> ``on_death``
                                               no  ──> poll for half a second

    Args:
        on_death: called with each peer that is down and whose process has certainly ended.
    """

    def __init__(self, node: Node, on_death: Callable[[str], None]) -> None:
        self._node = node
        self._on_death = on_death
        self._holders: dict[str, NameHolder] = {}

    def pid_of(self, peer: str) -> int | None:
        """Return the process that runs ``peer``; None: it is on another host, or down for long."""
        holder = self._holders.get(peer)
        return None if holder is None else holder.pid

    def on_node_up(self, peer: str) -> None:
        self._forget(peer)
        if (holder := self._node.process_of(peer)) is not None:
            self._holders[peer] = holder

    def on_node_down(self, peer: str) -> None:
        if peer in self._holders:
            self._poll_for_death(peer, self._holders[peer], TRIES)

    def close(self) -> None:
        """Stop watching; ``on_death`` is not called again."""
        for peer in list(self._holders):
            self._forget(peer)

    def _poll_for_death(self, peer: str, holder: NameHolder, tries: int) -> None:
        if self._holders.get(peer) is not holder:
            return  # it is connected again, or ``close`` was called
        if holder.has_ended():
            self._on_death(peer)
            self._forget(peer)
        elif tries > 1:
            self._node.scheduler.loop.call_later(RETRY_S, self._poll_for_death, peer, holder, tries - 1)
        else:
            self._forget(peer)

    def _forget(self, peer: str) -> None:
        if (holder := self._holders.pop(peer, None)) is not None:
            holder.close()


class LeaseFile:
    """The nodes to which the voter of ``node`` may have granted strong names, for that voter's next incarnation.

        4c1f…9a-0b62e1.lent    a line "<process id> <node>" for each, in every run directory; one is the voter itself

    A voter that starts has forgotten its grants, so it is silent until all their leases have expired. On one host it
    need not wait: if the OS processes of all these nodes have exited, so have the holders.

    Only a voter at a loopback address can know that: its earlier incarnations ran on this host, and only nodes of this
    host could reach them. Invariant: a node is in the file before it gets the voter's first answer.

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
