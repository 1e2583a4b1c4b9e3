"""The network ports at which a process of Linux listens, also in another network namespace."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

LISTEN = "0A"  # the state of a TCP socket in /proc


def open_ports(pid: int) -> list[tuple[str, int]]:
    """Return the protocol and the port of each listening TCP socket, and of each UDP socket."""
    sockets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # it was closed meanwhile
            sockets.add(os.readlink(descriptor))
    found = []
    for protocol in ("tcp", "tcp6", "udp", "udp6"):
        table = Path(f"/proc/{pid}/net/{protocol}")
        for row in table.read_text().splitlines()[1:] if table.exists() else ():
            _, address, _, state, *_, inode = row.split()[:10]
            if f"socket:[{inode}]" in sockets and (state == LISTEN or protocol.startswith("udp")):
                found.append((protocol, int(address.partition(":")[2], 16)))
    return sorted(found)
