"""Hidden node that a command starts to connect to a cluster, with a ``Timing`` that suits all.

    run_hidden_node(main, target, cookie=...)  ──>  hidden node  ──>  main(target) as its first process  ──>  result

As in Erlang, its peers do not list a hidden node and do not announce it to others. Like a client, this one only
dials, and reaches clients through the nodes. It listens at no port.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from zmqcluster.errors import ConfigError, ConnectionFailed
from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_client_name, unique_name
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.addresses import own_address
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.run_node import run_in_new_loop
from zmqcluster.runtime.node import Node
from zmqcluster.support.own_command import own_command
from zmqcluster.tools.monitoring.peer_endpoints import endpoints_of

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
