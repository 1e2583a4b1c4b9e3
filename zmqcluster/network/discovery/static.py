"""``Static``: a topology for a fixed list of node names."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName, other_spelling
from zmqcluster.network.discovery.address import Host
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions

__all__ = ["Static"]


class Static(Discovery):
    """Connects to the nodes of a list, and retries for as long as one is missing.

    All nodes of a cluster can have the same list, because a node skips its own name. The list may be empty.

    Raises:
        ConfigError: a name is malformed.
    Source: libcluster's Epmd strategy, which by default tries once.
    """

    interval_s = 5.0  # the list never changes, but a node that was disconnected on purpose is reconnected

    def __init__(self, names: Iterable[str], **options: Unpack[DiscoveryOptions]) -> None:
        if isinstance(names, str):
            raise ConfigError(f"Static takes a list of node names, not the string {names!r}")
        super().__init__(**options)
        self.names = tuple(NodeName.parse(name) for name in names)

    async def announce(self, host: Host) -> None:
        own = (host.name, other_spelling(host.name))
        self.expects_peers = any(name not in own for name in self.names)  # else a cluster of one is intended

    async def find(self) -> Collection[str]:
        return self.names
