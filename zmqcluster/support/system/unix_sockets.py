"""The Unix sockets at which processes of this host listen. Source: /proc/net/unix in proc_net(5)."""

import os
from pathlib import Path

SOCKETS = Path("/proc/net/unix")
LISTENING = b" 00010000 "  # in the column of flags
PATH_COLUMN = 7


def listening_paths() -> list[str]:
    """Return the path of each socket, even if that file has been removed. The list is empty except on Linux."""
    try:
        lines = SOCKETS.read_bytes().splitlines()
    except OSError:
        return []
    rows = (line.split(maxsplit=PATH_COLUMN) for line in lines if LISTENING in line)
    return [os.fsdecode(row[PATH_COLUMN]) for row in rows if len(row) > PATH_COLUMN]
