"""Notes on how the programs of this host have ended, for a tool that was not watching at that time.

    <run directory>/ends/ENDED_MS STARTED_MS CLUSTER_HASH CAUSE NODE      an empty file

A program that has raised an exception writes its own note. The note of a killed program is written by whoever removes
that program's entry. A graceful end is noted only after a failure under the same name, because such a run has replaced
the failed one.
"""

import contextlib
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from zmqcluster.core import hash64
from zmqcluster.network.node_identity import INCARNATION_RANDOM_BITS, is_client_name, is_command_name
from zmqcluster.network.transport.name_lock import read_loop_lag_ms
from zmqcluster.network.transport.node_entry import SUFFIX, NodeEntry, entry_names, read_entry
from zmqcluster.support.node_local import NodeKey

CRASH: NodeKey[str] = NodeKey("discovery.crash")  # the class of the exception with which the node's program ends

KILLED, LEFT = "(killed)", "(left)"
KEPT_MS = 600_000
NOTES_MAX = 200
CLASS_LENGTH_MAX = 60


class ProgramEnd(NamedTuple):
    """``cause`` is ``KILLED``, ``LEFT`` or the class of an exception. The times are Unix times."""

    ended_ms: int
    started_ms: int
    cluster_hash: int
    cause: str
    node: str

    def file_name(self) -> str:
        return " ".join(map(str, self))


def crash_name(error_type: object) -> str:
    """Return the name of a class of errors, and "" for anything else, such as KeyboardInterrupt or None."""
    if not isinstance(error_type, type) or not issubclass(error_type, Exception):
        return ""
    return error_type.__name__[:CLASS_LENGTH_MAX] if error_type.__name__.isidentifier() else "Exception"


def note_end(run_dir: Path, entry: NodeEntry, crash: str) -> None:
    """Note the end of this program, which removes its own entry."""
    if _is_program(entry):
        end = _end_of(entry, crash or LEFT, _now_ms())
        if crash or any(_may_replace(end, each) for each in _notes(run_dir)):
            _write(run_dir, end)


def note_kill(run_dir: Path, name: str) -> None:
    """Note the end of a program that has left its entry behind. Call this before the program's files are removed."""
    entry = read_entry(run_dir / "nodes", name, tests_lock=False)
    if entry is not None and _is_program(entry):
        _write(run_dir, _kill_of(run_dir, entry))


def read_ends(run_dirs: Iterable[Path], cluster: str) -> list[ProgramEnd]:
    """Return the recent ends in a cluster, the oldest first, with those of programs whose entries are still there."""
    ends = {}
    for run_dir in run_dirs:
        for end in (*_unnoted_kills(run_dir), *_notes(run_dir)):
            if end.cluster_hash == hash64(cluster) and _is_recent(end):
                ends[end.node, end.started_ms] = end
    return sorted(ends.values())


def _unnoted_kills(run_dir: Path) -> Iterable[ProgramEnd]:
    directory = run_dir / "nodes"
    for name in entry_names([directory]):
        entry = read_entry(directory, name)
        # A program that ends gracefully removes its entry and then releases its lock, perhaps during that read.
        if entry is not None and not entry.is_alive and _is_program(entry) and (directory / f"{name}{SUFFIX}").exists():
            yield _kill_of(run_dir, entry)


def _is_program(entry: NodeEntry) -> bool:
    """A client without a Bus comes and goes with its web server."""
    return entry.bus_cluster is not None or not (is_client_name(entry.name) or is_command_name(entry.name))


def _may_replace(end: ProgramEnd, failed: ProgramEnd) -> bool:
    is_alike = end.node.partition("client-")[0] == failed.node.partition("client-")[0]
    return is_alike and failed.cause != LEFT and failed.ended_ms <= end.started_ms and _is_recent(failed)


def _kill_of(run_dir: Path, entry: NodeEntry) -> ProgramEnd:
    """The lock file has the time at which the program's loop has last run."""
    lag_ms = read_loop_lag_ms([run_dir], entry.name)
    return _end_of(entry, KILLED, 0 if lag_ms is None else _now_ms() - lag_ms)


def _end_of(entry: NodeEntry, cause: str, ended_ms: int) -> ProgramEnd:
    started_ms = entry.incarnation >> INCARNATION_RANDOM_BITS
    return ProgramEnd(max(ended_ms, started_ms), started_ms, hash64(entry.cluster or ""), cause, entry.name)


def _notes(run_dir: Path) -> list[ProgramEnd]:
    notes = []
    with contextlib.suppress(OSError):
        for name in os.listdir(run_dir / "ends"):
            with contextlib.suppress(ValueError):
                ended_ms, started_ms, cluster_hash, cause, node = name.split(" ")
                notes.append(ProgramEnd(int(ended_ms), int(started_ms), int(cluster_hash), cause, node))
    return notes


def _write(run_dir: Path, end: ProgramEnd) -> None:
    """If there are too many notes, those of graceful ends go first."""
    folder = run_dir / "ends"
    with contextlib.suppress(OSError):  # the disk is full, or a cleanup job has removed the directory
        folder.mkdir(mode=0o700, exist_ok=True)
        (folder / end.file_name()).touch(mode=0o600)
        notes = sorted(_notes(run_dir), key=lambda each: (_is_recent(each), each.cause != LEFT, each), reverse=True)
        for index, each in enumerate(notes):
            if index >= NOTES_MAX or not _is_recent(each):
                (folder / each.file_name()).unlink(missing_ok=True)


def _is_recent(end: ProgramEnd) -> bool:
    return abs(_now_ms() - end.ended_ms) < KEPT_MS


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
