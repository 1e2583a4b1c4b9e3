"""Endpoints of a node that listens at a free port: from another host, only its peers know that port.

A member of a cluster is told the endpoints of all others. A hidden node is not, so it asks. It does not
use the answer for a client to which a node offers a tunnel.
"""

from zmqcluster.errors import ClusterError
from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.transport.addresses import resolve, tcp_endpoint
from zmqcluster.network.transport.run_directory import local_endpoint
from zmqcluster.runtime.current_node import node as own_node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.tools.monitoring import inspect


async def endpoints_of(peer: str, known_to: str | None, timeout_s: float) -> tuple[str, ...]:
    """Return where to dial ``peer``, as the connected node ``known_to`` says. Empty: where its name says."""
    if known_to is None:
        return ()
    try:
        name, run_dirs = NodeName.parse(peer), own_node().run_directories()
        own_host = name.host if is_client_name(peer) else own_node().name.host  # the name of a client is unique
        if name.port or not run_dirs or local_endpoint(name, run_dirs, own_host):
            return ()
        port = await inspect.at(known_to).port_of.within(timeout_s)(peer)
        if port is None and own_node().is_client(known_to) and name.host != NodeName.parse(known_to).host:
            # These two clients talk through a node, to which the tool may still be connecting.
            await wait_until(lambda: _is_introduced(peer), timeout_s)
        return () if port is None or port == DEFAULT_PORT else (tcp_endpoint(await resolve(name.host), port),)
    except ClusterError:  # the attempt with the name reports what is wrong
        return ()


def _is_introduced(peer: str) -> bool:
    """Return whether a node has offered a tunnel to ``peer``, or this node uses no tunnels."""
    links = own_node().links
    return links is None or links.relay.tunnels is None or links.relay.tunnels.neighbour(peer) is not None
