"""Programs that run, but are missing from a run directory that has just been removed, as by systemd at a logout.

Each program restores its files within ``KEEP_S``. Until then, a reader must not conclude that nobody subscribes. Linux
still lists the sockets at which those programs listen. On other systems they stay unnoticed until they reappear.

An empty file, the *stamp*, tells how old a directory is. So only the first seconds of a directory cost a search, and a
socket that a forked child has inherited from a dead parent delays nobody afterwards.

Only the last run directory counts, because it belongs to exactly the programs of this host. A service may have its own
``/tmp``, and a container that shares only the network lists sockets under the same paths in another ``/tmp``.
"""

import contextlib
import os
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

from zmqcluster.network.transport.name_locks import KEEP_S
from zmqcluster.network.transport.node_entry import entry_names
from zmqcluster.network.transport.run_directory import FRAMES_SUFFIX, GOSSIP_SUFFIX, socket_path
from zmqcluster.support.system.unix_sockets import listening_paths

STAMP = "created"
RESTORED_S = KEEP_S + 2.0  # a node that rests checks its sockets up to a second late


def stamps_of(directories: Iterable[Path]) -> list[os.stat_result]:
    """Return the stamps that belong to these directories of entries, and create the missing ones."""
    stamps = []
    for directory in directories:
        with contextlib.suppress(OSError):  # the directory has just been removed, or its disk is full
            descriptor = os.open(directory.parent / STAMP, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                stamps.append(os.fstat(descriptor))
            finally:
                os.close(descriptor)
    return stamps


def has_hidden_programs(directories: Sequence[Path], own_name: str) -> bool:
    """Return whether another program has yet to restore its socket or its entry. Call this before reading entries."""
    now_s = time.time()
    if not directories or any(abs(now_s - each.st_mtime) > RESTORED_S for each in stamps_of(directories[-1:])):
        return False
    run_dir = directories[-1].parent.absolute()
    bound_counts = Counter(os.path.basename(path) for path in listening_paths() if _is_for_frames(path, run_dir))
    removed = {name for name in bound_counts if not any(os.path.exists(each.parent / name) for each in directories)}
    # A restored socket is listed twice, because the old one stays open. A program that only starts has one.
    restored = {name for name, count in bound_counts.items() if count > 1}
    if restored:
        restored -= {socket_path(run_dir, name).name for name in entry_names(directories)}
    return bool((removed | restored) - {socket_path(run_dir, own_name).name})


def _is_for_frames(path: str, run_dir: Path) -> bool:
    return path.endswith(FRAMES_SUFFIX) and not path.endswith(GOSSIP_SUFFIX) and os.path.dirname(path) == str(run_dir)
