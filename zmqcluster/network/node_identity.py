"""Node identity, as announced in the handshake: name, incarnation and capabilities."""

import os
import re
import time
from random import SystemRandom
from secrets import token_hex

from zmqcluster.ids import NodeName
from zmqcluster.network.protocol.session.handshake import (
    CLIENT,
    DEADLOCKS,
    DIALS,
    EARLIER,
    HIDDEN,
    MESH,
    REQUIRED,
    TEXTS,
    WATCH,
)

NO_NAME = NodeName("nonode@nohost")  # Source: node/0
NAME_THE_NODE = (
    "A Bus shares a node with the servers of its program only if that node has a name: pass name='app@127.0.0.1', "
    "topologies=[zc.Local()] to zc.run, zc.running or zc.Background"
)
INCARNATION_RANDOM_BITS = 8


def unique_name(purpose: str, host: str) -> str:
    """Return a name for a client or a command. Containers on two machines may have the same address and pid."""
    return f"{purpose}-{os.getpid()}-{token_hex(3)}@{host}"


def is_client_name(name: str) -> bool:
    """Return whether a client has made up this name. For a connected peer, ask ``Node.is_client``."""
    return re.match(r"([^@]+-)?client-\d+-[0-9a-f]{6}@", name) is not None


def is_command_name(name: str) -> bool:
    """Return whether a command, such as ``top``, has made up this name."""
    return re.match(r"[a-z]+-\d+-[0-9a-f]{6}@", name) is not None and not is_client_name(name)


def program_name(node: str) -> str:
    """Return the ``name=`` from which the name of a node was made, without a host. Without one, return ``node``."""
    if not is_client_name(node):
        return node.partition("@")[0]
    named = re.match(r"([^@]+)-client-\d+-[0-9a-f]{6}@", node)
    return node if named is None else named[1]


def new_incarnation() -> int:
    """Return a number greater than those of all earlier starts, unless the clock was set back."""
    return time.time_ns() // 1_000_000 << INCARNATION_RANDOM_BITS | SystemRandom().getrandbits(INCARNATION_RANDOM_BITS)


def start_time_s(incarnation: int) -> float:
    """Return when a node has started, by the wall clock of its host, unless its program has chosen the incarnation."""
    return (incarnation >> INCARNATION_RANDOM_BITS) / 1000


def capabilities_of(*, hidden: bool, connect_all: bool) -> tuple[str, ...]:
    """Return the capabilities of a node with these options, without those of its store."""
    if hidden:
        return (HIDDEN, *REQUIRED, TEXTS, EARLIER)
    common = (*REQUIRED, TEXTS, EARLIER, DEADLOCKS)
    return (MESH, *common, WATCH) if connect_all else common


def of_client(capabilities: tuple[str, ...]) -> tuple[str, ...]:
    """A client is not on the ring of watchers, because it gets no heartbeats of other clients."""
    return (*(each for each in capabilities if each != WATCH), CLIENT, DIALS)
