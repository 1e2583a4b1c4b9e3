"""The options of a client's node. It may share its settings with a node of this host, and with other clients.

It therefore takes a unique name, listens at no fixed port, answers no health probes, and holds no ``"copies"``.
"""

import socket
from collections.abc import Sequence
from contextlib import suppress

from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.discovery.multicast import Multicast
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.node_identity import unique_name
from zmqcluster.network.transport.addresses import own_address
from zmqcluster.network.transport.security.cookie import CookieSource, find_keyring
from zmqcluster.program.running_node import SERVICES
from zmqcluster.program.settings import complete
from zmqcluster.runtime.node_options import NodeOptions, checked_options
from zmqcluster.runtime.topologies import Topology
from zmqcluster.stores.open_store import COPIES

JOIN_S_MAX = 1.0  # the start waits this long for a first peer
LOOPBACK = "127.0.0.1"


def client_options(given: NodeOptions, label: str | None = None) -> tuple[NodeOptions, float]:
    """Return the arguments of the node, with a new name after ``label``, and its time to stop. Raises ConfigError."""
    found, program = complete(given)
    name = found.pop("name", None)
    topologies = checked_options(name or "client", found).get("topologies") or [Local()]
    host = _own_host(topologies, found.get("cookie")) if name is None else _bracketed(NodeName.parse(name).host)
    options: NodeOptions = {"services": SERVICES, **found, "topologies": topologies, "hidden": False}
    options["name"] = unique_name("client", host)
    if label is not None:
        options["name"] = unique_name(f"{label}-client", host)
    if found.get("store") == COPIES:
        options["store"] = None
    return options, program.shutdown_s


def _own_host(topologies: Sequence[Topology], cookie: CookieSource | None) -> str:
    """Return the address from which this host reaches the nodes that these topologies find."""
    address = _resolved_host(topologies)
    multicast = next((each for each in topologies if isinstance(each, Multicast)), None)
    # Multicast searches the interface of this address. Without a cookie it must stay on this host.
    if multicast is not None and find_keyring(cookie) is not None:
        return multicast.own_address(address)
    return address


def _resolved_host(topologies: Sequence[Topology]) -> str:
    """Return the address that leads to the listed nodes, or else that of the host's name, which may be loopback."""
    if listed := [name for each in topologies if isinstance(each, Static) for name in each.names]:
        addresses = [own_address(name.host) for name in listed]
        return next((each for each in addresses if not each.startswith("127.")), addresses[0])
    if not all(isinstance(each, Local | Static) for each in topologies):
        with suppress(OSError):
            return socket.gethostbyname(socket.gethostname())
    return LOOPBACK


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
