"""``Static``: a topology for a fixed list of node names."""

from collections.abc import Collection, Iterable
from typing import Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName, other_spelling
from zmqcluster.network.discovery.discovery import Discovery, DiscoveryOptions, Host


class Static(Discovery):
    """Connects to a fixed list of nodes, and keeps retrying while any of them is missing.

    Example::

        zc.run(main, name="a@10.0.0.1", topologies=[zc.Static(["a@10.0.0.1", "b@10.0.0.2"])])

    Args:
        names: The names of the nodes. All nodes can use the same list, because a node skips its own name. The list may
            be empty.
        **options: The options of ``Discovery``, such as ``interval_s`` and ``prune_after``.
    Raises:
        ConfigError: A name is malformed.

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
