"""Endpoints of a node that listens at a free port, as clients do: from another host, only its peers know that port.

A member of a cluster is told the endpoints of all others. A hidden node is not, so it asks.
"""

from __future__ import annotations

from zmqcluster.errors import ClusterError
from zmqcluster.ids import NodeName
from zmqcluster.monitoring import inspect
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.transport.addresses import is_loopback, resolve, tcp_endpoint
from zmqcluster.transport.run_directory import local_endpoint

__all__ = ["endpoints_of"]


async def endpoints_of(peer: str, known_to: str | None, timeout_s: float) -> tuple[str, ...]:
    """Return where to dial ``peer``, as the connected node ``known_to`` says. Empty: where its name says."""
    run_dirs = own_node().run_directories()
    if known_to is None or not run_dirs:
        return ()
    name = NodeName.parse(peer)
    if name.port or local_endpoint(name, run_dirs, NodeName.parse(own_node().name or peer).host):
        return ()
    try:
        found = await inspect.at(known_to).address_of.within(timeout_s)(peer)
        if found is None:
            return ()
        address, port = found
        return (tcp_endpoint(await resolve(name.host) if is_loopback(address) else address, port),)
    except ClusterError:  # release 0.1.0 does not say; the attempt with the name reports what else is wrong
        return ()
