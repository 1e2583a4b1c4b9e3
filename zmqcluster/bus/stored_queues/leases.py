"""Failure detection for the holders of leases. It needs no common clock, and silence on the Bus proves nothing.

A member ends the leases of another in two cases:

- Their beat has not changed for LEASE_S of its own clock, in which its own polls have succeeded without a gap. So an
  outage of the store ends no lease, and neither does a pause of the observer.
- The holder is proved dead: it had the lock of its name in a run directory of this node, and that lock is free.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from hashlib import blake2b
from math import inf
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.name_lock import is_name_held
from zmqcluster.runtime.node import Node
from zmqcluster.support.system.processes import BOOT_ID

__all__ = ["LEASE_S", "POLL_S", "LeaseWatch", "is_proved_dead", "new_holder", "node_of_holder"]

POLL_S = 5.0
LEASE_S = 20.0
GAP_S_MAX = 2 * POLL_S  # between two polls
assert LEASE_S > GAP_S_MAX + POLL_S  # a holder that was held up together with the observer has time to renew


class LeaseWatch:
    """The beats that one member has seen."""

    def __init__(self) -> None:
        self._seen_s: dict[tuple[str, int], float] = {}  # by holder and beat, since when
        self._polled_s = -inf

    def on_failure(self) -> None:
        self._seen_s = {}

    def on_poll(self, beats: dict[str, int], now_s: float) -> list[str]:
        """Return the holders whose leases have expired."""
        before = self._seen_s if now_s - self._polled_s <= GAP_S_MAX else {}
        self._seen_s = {each: before.get(each, now_s) for each in beats.items()}
        self._polled_s = now_s
        return [holder for (holder, _), since_s in self._seen_s.items() if now_s - since_s >= LEASE_S]


def new_holder(node: Node) -> str:
    """Return the name of a new member: its node, that node's incarnation, a random number, and its run directories."""
    unique = f"{node.random.getrandbits(64):x}" if node.scheduler.virtual else os.urandom(8).hex()
    return " ".join([node.scheduler.node, str(node.incarnation), unique, *_run_directories(node)])


def node_of_holder(holder: str) -> str:
    return holder.partition(" ")[0]


def is_proved_dead(holder: str, observer: Node) -> bool:
    name, incarnation, _, *marks = holder.split(" ")
    shared = [directory for mark, directory in _run_directories(observer).items() if mark in marks]
    if not shared:
        return False
    if name == observer.name:
        return incarnation != str(observer.incarnation)
    try:
        return not any(is_name_held(directory, name) for directory in shared)
    except OSError:  # no descriptors are left
        return False


def _run_directories(node: Node) -> dict[str, Path]:
    """Return them by a mark that no directory of another host or container has, though it may have the same path."""
    found = {}
    with suppress(OSError, ConfigError):  # then only the beats count
        for directory in node.run_directories():
            status = directory.stat()
            boot = BOOT_ID.read_text() if BOOT_ID.exists() else getattr(status, "st_birthtime", "")
            identity = f"{socket.gethostname()} {boot} {status.st_dev} {status.st_ino}"
            found[blake2b(identity.encode(), digest_size=6).hexdigest()] = directory
    return found
