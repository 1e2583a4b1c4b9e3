"""Checks the location of a SQLite store, whose write-ahead log needs shared memory, and creates its file."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.support.system.files import file_system

__all__ = ["check_place", "create_privately"]

NETWORK_FILE_SYSTEMS = {
    *("nfs", "nfs4", "cifs", "smb3", "smbfs", "afs", "ceph", "lustre", "gpfs", "beegfs", "gfs2", "ocfs2"),
    *("fuse.sshfs", "fuse.glusterfs", "fuse.ceph", "fuse.s3fs"),
}


def check_place(path: Path, lock_path: Path) -> None:
    """Raise ConfigError if the store cannot be at ``path``."""
    folder = path.parent
    if not folder.is_dir():
        raise ConfigError(f"store={str(path)!r}: there is no folder {folder}; create it")
    if path.is_dir():  # such as a mount of Docker whose source is missing
        raise ConfigError(f"store={str(path)!r} is a folder, and must be a file")
    for place in (folder, path, lock_path):
        if place.exists() and not os.access(place, os.W_OK, effective_ids=True):
            raise ConfigError(f"store={str(path)!r}: this user cannot write to {place}; change its permissions")
    found = file_system(path)
    if found in NETWORK_FILE_SYSTEMS:
        raise ConfigError(
            f"store={str(path)!r} is on a network file system ({found}), which can corrupt it: use a disk of "
            "this host, or PostgreSQL for nodes on several hosts"
        )


def create_privately(path: Path, usual_mode: int) -> None:
    """Create an empty store unless there is one, so that only those can read it who may also write to it.

    ``usual_mode`` is that of an ordinary new file. It lets the group write if the umask or an ACL says so, as where the
    nodes and the web server are different users. Otherwise the store gets 0600. SQLite gives its log the same mode.
    """
    mode = 0o660 if usual_mode & stat.S_IWGRP else 0o600
    if usual_mode & stat.S_IWOTH:
        mode = 0o666
    with suppress(FileExistsError):
        os.close(os.open(path.resolve(), os.O_CREAT | os.O_EXCL | os.O_WRONLY, mode))
