"""Comparison of the stores of connected nodes: a server that moves to a node with another store loses its state."""

import asyncio
import logging
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from zmqcluster.core import current_scheduler, message
from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import receive
from zmqcluster.stores.store import Store

log = logging.getLogger("zmqcluster.durable")

NAME = "zmqcluster.keeper"  # of the state writer's process
COMPARE_S = 0.05  # wait for the store identities of other nodes before the first load


@message(tag="durable.store")
@dataclass(frozen=True, slots=True)
class StoreInUse:
    """Message to the state writers of other nodes: this ``node`` has the store ``identity``."""

    node: str
    identity: str


class OtherStores:
    """Knows the connected nodes whose store is not ``store``. It runs in the process of the state writer.

    Each store has an *identity*, which the state writers of connected nodes tell each other.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self.own_identity = ""  # until it has been read
        self._identities: dict[str, str] = {}  # by node

    async def compare(self, own_identity: str) -> None:
        """Tell the peers of this node's store, and wait briefly for those that have another one."""
        self.own_identity = own_identity
        peers = node().nodes()
        now_s = asyncio.get_running_loop().time
        for peer in peers:
            self._tell(peer)
        end_s = now_s() + COMPARE_S
        with suppress(TimeoutError):
            while peers and not self._identities:
                self.on_message(await receive(StoreInUse, timeout_s=max(0.0, end_s - now_s())))

    def on_message(self, message: Any) -> None:
        match message:
            case NodeUp(peer) if peer in node().nodes():
                self._tell(peer)
            case NodeDown(peer):
                self._identities.pop(peer, None)
            case StoreInUse(peer, identity) if node().is_client(peer):  # its mistake must not stop the workers here
                if identity != self.own_identity and not node().is_client():
                    self._tell(peer)
            case StoreInUse(peer, identity) if self.own_identity not in ("", identity):
                if peer not in self._identities:
                    text = "%s has another store than this node: no durable server starts until they use the same one"
                    log.error(text, peer)
                    self._tell(peer)  # it may have started first
                self._identities[peer] = identity

    def check(self) -> None:
        """Raise ConfigError if a connected node has another store."""
        if self._identities:
            raise ConfigError(
                f"{', '.join(self._identities)} uses another store than {node().name} with {self._store!r}: give all "
                "nodes the same one, for example the same file or PostgreSQL"
            )

    def _tell(self, peer: str) -> None:
        if self.own_identity:
            current_scheduler().deliver_internal(None, (NAME, peer), StoreInUse(node().name, self.own_identity))
