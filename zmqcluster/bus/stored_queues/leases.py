"""Failure detection for the holders of leases. It needs no common clock, and silence on the Bus proves nothing.

A consumer holds a lease on each message that it runs, and renews its leases with a heartbeat, which is a rising number
in the store. Another consumer reclaims those leases in two cases:

- The heartbeat has not changed for LEASE_S of the observer's clock, while the observer's own heartbeats have succeeded
  without a gap. So an outage of the store ends no lease, and neither does a pause of the observer.
- The holder is proved dead: it had the lock of its name in a run directory of this node, and that lock is free.
"""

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

HEARTBEAT_S = 5.0
LEASE_S = 20.0
GAP_S_MAX = 2 * HEARTBEAT_S  # between two heartbeats of the observer
assert LEASE_S > GAP_S_MAX + HEARTBEAT_S  # a holder that was held up together with the observer has time to renew


class LeaseWatch:
    """The heartbeats that one consumer has seen."""

    def __init__(self) -> None:
        self._seen_s: dict[tuple[str, int], float] = {}  # by holder and heartbeat, since when
        self._observed_s = -inf

    def on_failure(self) -> None:
        self._seen_s = {}

    def on_heartbeats(self, heartbeats: dict[str, int], now_s: float) -> list[str]:
        """Return the holders whose leases have expired."""
        before = self._seen_s if now_s - self._observed_s <= GAP_S_MAX else {}
        self._seen_s = {each: before.get(each, now_s) for each in heartbeats.items()}
        self._observed_s = now_s
        return [holder for (holder, _), since_s in self._seen_s.items() if now_s - since_s >= LEASE_S]


def new_holder(node: Node) -> str:
    """Return a new consumer's name: its node, that node's incarnation, a random number, and its run directories."""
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
    with suppress(OSError, ConfigError):  # then only the heartbeats count
        for directory in node.run_directories():
            status = directory.stat()
            boot = BOOT_ID.read_text() if BOOT_ID.exists() else getattr(status, "st_birthtime", "")
            identity = f"{socket.gethostname()} {boot} {status.st_dev} {status.st_ino}"
            found[blake2b(identity.encode(), digest_size=6).hexdigest()] = directory
    return found
