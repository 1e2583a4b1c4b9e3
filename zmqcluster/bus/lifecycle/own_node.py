"""The node that a Bus starts if its caller has none: a client, or with ``name="camera@host"`` a node that listens.

A client with ``Multicast`` and a cookie also listens, at free ports, which its heartbeats announce. It remains a
client: it hosts no workers, and is answered on the connections that it opens, so it still works behind a firewall.
"""

import os
import re
from collections.abc import Mapping
from difflib import get_close_matches
from ipaddress import ip_address
from typing import cast

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NAME_CHARACTERS, NodeName
from zmqcluster.network.discovery.discovery import Discovery
from zmqcluster.network.discovery.local import AnnounceOnly, Local, LocalBuses, default_local
from zmqcluster.network.discovery.multicast import Multicast
from zmqcluster.network.protocol.session.handshake import CLIENT
from zmqcluster.network.transport import addresses
from zmqcluster.network.transport.addresses import tcp_address
from zmqcluster.network.transport.run_directory import is_of_this_host
from zmqcluster.program.client_options import client_options
from zmqcluster.program.running_node import completed_options
from zmqcluster.program.settings import complete
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import OPTIONS, NodeOptions
from zmqcluster.support.up_channel import name_under_up
lazy from zmqcluster.tools.monitoring.health import health_service

LABEL = re.compile(r"[A-Za-z0-9_.-]{1,40}")
DEPTH_MAX = 8


class BusOptions(NodeOptions, total=False):
    """A client takes ``health`` only as an argument, because it may share its settings with other programs."""

    health: str | None


def check_options(options: BusOptions) -> None:
    """Raise ConfigError for what is wrong even if no node is started."""
    for unknown in sorted(options.keys() - {*OPTIONS, "health"}):
        similar = get_close_matches(unknown, [*OPTIONS, "health", "history_bytes"], 1)
        if similar:
            raise ConfigError(f"a Bus has no argument {unknown!r}: did you mean {similar[0]}?")
        raise ConfigError(
            f"a Bus has no argument {unknown!r}. To reach another host, write topologies=[zc.Static(['name@10.0.0.5'])]"
        )
    health = options.get("health")
    if not isinstance(health, str | None):
        raise ConfigError(f"health={health!r:.100} is not an address such as '0.0.0.0:9180'")
    name = options.get("name")
    if name is None:
        return
    if not isinstance(name, str) or "@" in name:
        NodeName.parse(name)
    elif not LABEL.fullmatch(name):
        raise ConfigError(f"name is 1 to 40 {NAME_CHARACTERS}, or 'camera@10.0.0.5', not {name!r:.100}")


def own_node(given: BusOptions) -> Node:
    """Return the node, which is not started yet. Raises ConfigError."""
    options = given.copy()
    health = options.pop("health", None)
    has_address = "@" in (options.get("name") or "")
    node = _listening_node(options, health) if has_address else _client_node(options, health)
    node._become_node_of_bus()
    return node


def _client_node(given: NodeOptions, health: str | None) -> Node:
    label = given.pop("name", None) or name_under_up()
    if label is not None and not LABEL.fullmatch(label):  # the name of a Procfile's entry may be too long
        label = None
    options, _ = client_options(given, label)
    options = _with_local_buses(options)
    if health:
        options["services"] = (*options.get("services", ()), health_service(health))
    node = Node(**options)
    # ``listen`` may restrict the addresses, or be the port of a node with the same settings.
    node._become_client(listens=options.get("listen") is None and _is_announced_to_other_hosts(node))
    return node


def _is_announced_to_other_hosts(node: Node) -> bool:
    """Return whether a client has ``Multicast``, a cookie, and an address at which other hosts can dial it."""
    if node.keyring is None or not any(isinstance(each, Multicast) for each in node.topologies):
        return False
    try:
        address = ip_address(node.name.host)
    except ValueError:  # it shares the settings of a node that is named after its host, and that listens
        return False
    return not address.is_loopback and addresses.is_of_this_host(address)


def _listening_node(given: NodeOptions, health: str | None) -> Node:
    options, _ = complete(given)
    if not options.get("topologies"):
        options["topologies"] = [default_local(NodeName.parse(str(given.get("name"))))]
    options, _ = completed_options(_with_local_buses(options), health, None)
    return Node(**options)


def _with_local_buses(options: NodeOptions) -> NodeOptions:
    """Add the search for the Buses of this host, unless a topology has an entry in the run directories already."""
    topologies = options.get("topologies")
    if not isinstance(topologies, list | tuple) or options.get("transport") is not None:
        return options
    if any(isinstance(each, Local | AnnounceOnly) for each in topologies):
        return options
    return {**options, "topologies": [LocalBuses(), *topologies]}  # first, so that a peer is dialled over ipc


def has_addresses(node: Node) -> bool:
    """Return whether the program has said where other nodes are, so that it is a failure to reach none."""
    return not all(isinstance(each, Local | AnnounceOnly | Multicast) for each in node.topologies)


def dial_round_s(node: Node) -> float:
    """Return the time in which each program that lists or hears this node has dialled it; 0 if no other host can.

    A port on loopback counts, because a tunnel or a container may lead there.
    """
    name = NodeName.parse(node.name)
    only_dials = CLIENT in node.capabilities and not any(map(tcp_address, node.endpoints))
    if only_dials or (is_of_this_host(name) and name.port is None):
        return 0.0
    longest_pause_ms = node.timing.retry_ms_max * 3 // 2  # with its jitter
    return (longest_pause_ms + node.timing.catch_up_ms) / 1000


def unreached_addresses(node: Node) -> list[str]:
    """Return the nodes that the program has listed, if it has met none of them, but at most Buses of its own host."""
    local, *others = node.topologies
    if node.links is None or not isinstance(local, LocalBuses) or not has_addresses(node):
        return []
    if not all(map(local.knows, node.nodes_without_clients())):
        return []
    lists = [each for each in others if isinstance(each, Discovery)]
    met = [peer for peer in node.connected_nodes("known") if peer in node.links.up or node.links.has_had_session(peer)]
    if any(each.knows(peer) for each in lists for peer in met):
        return []
    return sorted({name for each in lists for name in each.unreached(set())})


def settings_of(node: Node) -> BusOptions:
    """Return the settings of a node without a name, for the node that a Bus starts beside it."""
    given = {name: value for name, value in node._options.items() if value != OPTIONS[name].default}
    return cast(BusOptions, {name: value for name, value in given.items() if name not in ("services", "incarnation")})


def differing_options(given: BusOptions, node: Node) -> list[str]:
    """Return the names of the arguments that are not the settings of a running node."""
    settings: dict[str, object] = {**node._options, "timing": node.timing}
    return [
        name
        for name, value in given.items()
        if value is not None and _as_setting(name, value) != _as_setting(name, settings.get(name))
    ]


def _as_setting(name: str, value: object) -> object:
    if name == "topologies" and isinstance(value, list | tuple):
        return [_arguments_of(each) for each in value if not isinstance(each, AnnounceOnly)]  # ``zc.run`` adds that
    return comparable(os.fspath(value) if isinstance(value, os.PathLike) else value)


def _arguments_of(topology: object) -> object:
    """The attributes of a topology change when it starts, so they cannot be compared."""
    return (type(topology), comparable(topology._given)) if isinstance(topology, Discovery) else topology


def comparable(value: object, depth: int = 0) -> object:
    """Return a snapshot that is equal for equal arguments. Topologies themselves are compared by identity."""
    if depth > DEPTH_MAX or callable(value) or isinstance(value, str | Node):
        return value
    if isinstance(value, Mapping):
        return {key: comparable(each, depth + 1) for key, each in list(value.items())}
    if isinstance(value, list | tuple):
        return [comparable(each, depth + 1) for each in value]
    if isinstance(value, set):
        return set(value)
    if type(value).__module__.startswith(("zmqcluster.", "asyncio.locks")) and hasattr(value, "__dict__"):
        return type(value), comparable(vars(value), depth + 1)
    return value
