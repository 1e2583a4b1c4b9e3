"""Hidden node that a command starts to connect to a cluster, with a ``Timing`` that suits all.

    run_hidden_node(main, target, cookie=...)  ──>  hidden node  ──>  main(target) as its first process  ──>  result

As in Erlang, its peers do not list a hidden node and do not announce it to others. Like a client, this one only
dials, and reaches clients through the nodes. It listens at no port.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Any

from zmqcluster.errors import ClusterError, ConfigError, ConnectionFailed
from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_client_name, unique_name
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.addresses import own_address, resolve, tcp_endpoint
from zmqcluster.network.transport.node_entry import NodeEntry, list_entries
from zmqcluster.network.transport.run_directory import RunDirectories, is_of_this_host, local_endpoint
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.run_node import run_in_new_loop
from zmqcluster.runtime.node import Node
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.own_command import own_command
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.node_overview import Overview

# The peer may have any timing, so this sends heartbeats as often as the fastest preset and waits like the slowest.
PATIENT_TIMING = Timing.of(Timing.local().beat_ms, beats_lost=100, delay_ms=2_000)
TIMEOUT_S = 10 * PATIENT_TIMING.round_trip_ms / 1000  # a connection to a distant region takes seven round trips


def run_hidden_node[T](
    main: Callable[..., Awaitable[T]],
    *arguments: Any,
    peer: NodeName | None = None,
    purpose: str,
    cookie: str | bytes | None = None,
    **options: Any,
) -> T:
    """Start a hidden node, run ``main(*arguments)`` as its first process, and return the result.

    Args:
        peer: a node that it will dial, which decides its own address; None: all peers are on this host.
        purpose: prefix of the hidden node's name, which its peers log.
        options: passed to ``Node``.
    Raises:
        ConfigError: ``peer`` is on another host, and there is no cookie.
        KeyboardInterrupt: SIGINT or SIGTERM arrived, and the node has stopped.
    """
    host = "127.0.0.1" if peer is None else own_address(peer.host)
    options = {"timing": PATIENT_TIMING, "hidden": True, **options}
    options.update(name=unique_name(purpose, host), cookie=cookie)
    result: T = run_in_new_loop(main, *arguments, raises_on_signal=True, node_factory=_dialling_node, **options)
    return result


def _dialling_node(**options: Any) -> Node:
    made = Node(**options)
    made._become_dialling_only()
    return made


def full_name_of(name: str) -> NodeName:
    """Return ``name``, or, if it has no ``@``, the full name of the node of this host with this part before its ``@``.

    A client is also found by the name that its program has given to its Bus.

    Raises:
        ConfigError: the name is malformed, or no node or several nodes of this host have it.
    """
    if "@" in name:
        return NodeName.parse(name)
    found = nodes_called(name)
    if not found:
        run_dirs = ", ".join(map(str, RunDirectories().open()))
        raise ConfigError(f"no node of this host is called {name!r} in {run_dirs}: try ls, or give its full name")
    if len(found) > 1:
        raise ConfigError(f"{len(found)} nodes of this host are called {name!r}: {', '.join(found)}")
    return NodeName.parse(found[0])


def nodes_called(name: str) -> list[str]:
    """Return the nodes of this host with this part before their ``@``, or else the clients whose Bus has this name."""
    running = [entry.name for entry in list_entries(RunDirectories()) if entry.is_alive]
    found = [each for each in running if each.partition("@")[0] == name]
    return found or [each for each in running if is_client_name(each) and each.startswith(f"{name}-client-")]


async def connect_to(target: str, timeout_s: float = TIMEOUT_S, *, known_to: str | None = None) -> None:
    """Connect to ``target``. ``known_to`` is a connected node that has it as a peer, and so knows its port.

    Raises:
        ConnectionFailed: with the reason, such as that nobody listens there or that the cookies differ.
    """
    endpoints = await endpoints_of(target, known_to, timeout_s)
    if not await node().connect(target, timeout_s=timeout_s, endpoints=endpoints):
        problem = node().last_problem(target) or f"no answer within {timeout_s:g} s"
        arguments = ["--", target] if target.startswith("-") else [target]
        raise ConnectionFailed(target, f"{problem} (to find out: {own_command('doctor', *arguments)})")


# --- the endpoints of a node that listens at a free port: from another host, only its peers know that port
#
# A member of a cluster is told the endpoints of all others. A hidden node is not, so it asks. It does not
# use the answer for a client to which a node offers a tunnel.


async def endpoints_of(peer: str, known_to: str | None, timeout_s: float) -> tuple[str, ...]:
    """Return where to dial ``peer``, as the connected node ``known_to`` says. Empty: where its name says."""
    if known_to is None:
        return ()
    try:
        name, run_dirs = NodeName.parse(peer), node().run_directories()
        own_host = name.host if is_client_name(peer) else node().name.host  # the name of a client is unique
        if name.port or not run_dirs or local_endpoint(name, run_dirs, own_host):
            return ()
        port = await inspect.at(known_to).port_of.within(timeout_s)(peer)
        if port is None and node().is_client(known_to) and name.host != NodeName.parse(known_to).host:
            # These two clients talk through a node, to which the tool may still be connecting.
            await wait_until(lambda: _is_introduced(peer), timeout_s)
        return () if port is None or port == DEFAULT_PORT else (tcp_endpoint(await resolve(name.host), port),)
    except ClusterError:  # the attempt with the name reports what is wrong
        return ()


def _is_introduced(peer: str) -> bool:
    """Return whether a node has offered a tunnel to ``peer``, or this node uses no tunnels."""
    links = node().links
    return links is None or links.relay.tunnels is None or links.relay.tunnels.neighbour(peer) is not None


# --- Buses of one host connect only on need, so a tool that follows the peers of one would miss the others


def runs_on_this_host(nodes: Collection[str]) -> bool:
    """Return whether the notes of this host may concern a cluster with these nodes. Its name is often the default."""
    own_host = node().name.host
    if not nodes or any(is_of_this_host(NodeName.parse(each), own_host) for each in nodes):
        return True
    return any(each.name in nodes for each in list_entries())


def with_unconnected_programs(nodes: Iterable[str]) -> list[str]:
    """Return ``nodes``, and the programs of this host to which one of them would connect on need."""
    names = dict.fromkeys(nodes)
    if not node().run_directories() or not any(map(is_client_name, names)):
        return list(names)
    entries = [each for each in list_entries() if each.is_alive and each.needs is not None]
    clusters = {cluster for each in entries if each.name in names for cluster in _clusters_of(each)}
    return list(names | {each.name: None for each in entries if not clusters.isdisjoint(_clusters_of(each))})


def unconnected_counts(answers: Mapping[str, Overview]) -> dict[str, int]:
    """Return for each node that has answered how many of the others it would connect to on need."""
    counts = dict.fromkeys(answers, 0)
    if not node().run_directories() or not any(map(is_client_name, answers)):
        return counts
    entries = [each for each in list_entries() if each.name in answers and each.needs is not None]
    clusters = {each.name: set(_clusters_of(each)) for each in entries}
    for name, own in clusters.items():
        others = clusters.keys() - {name, *(peer.node for peer in answers[name].peers)}
        counts[name] = sum(not own.isdisjoint(clusters[each]) for each in others)
    return counts


def _clusters_of(entry: NodeEntry) -> list[tuple[str | None, str]]:
    """Return the name of the entry's cluster with each of its cookies."""
    return [(entry.bus_cluster, cookie_id) for cookie_id in entry.cookie_ids or [""]]
