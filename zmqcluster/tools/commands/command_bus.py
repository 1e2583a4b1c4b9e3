"""CommandBus: the Bus of ``pub`` and ``request``. Its node is a client, because a hidden node sees no services."""

import argparse
import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from zmqcluster.bus.blocking import Bus
from zmqcluster.bus.portal import PortalCall
from zmqcluster.bus.services.servers import Services
from zmqcluster.cluster.pubsub.topics import KIND
from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError, UsageError
from zmqcluster.network.discovery.local import AnnounceOnly, Local
from zmqcluster.network.discovery.meetings import meet, need_everybody
from zmqcluster.network.discovery.static import Static
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import OTHER_USERS
from zmqcluster.runtime.broadcasts.addressing import addressing_of
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.topologies import Topology
from zmqcluster.tools.commands.chosen_cluster import check_scope, nodes_of_this_host
from zmqcluster.tools.commands.command import Options, add_security, print_remark, security_of
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import TIMEOUT_S, full_name_of

ANSWER_S_MAX = 1.0  # a blocked node delays the command by this much
TAPS_S_MAX = 2.0
TAP_PREFIX = "tap-"


def add_bus_options(options: argparse.ArgumentParser) -> None:
    options.add_argument("--text", action="store_true", help="send each value as text, even if it looks like a number")
    options.add_argument("--node", help="a node of the cluster; default: the topologies of the settings, or this host")
    add_security(options)


def _topologies_of(name: str) -> list[Topology]:
    """Return topologies that find this node. ``Local`` finds only those that use it themselves."""
    peer = str(full_name_of(name))
    if any(entry.name == peer and entry.is_alive and entry.joins for entry in list_entries()):
        return [Local()]  # it may be a client, or listen at any port
    return [Static([peer]), AnnounceOnly()]  # the Buses of this host are no substitute for it


class CommandBus(Bus):
    """The Bus that the options name. Other programs know it by the name of the command."""

    def __init__(self, options: Options) -> None:
        arguments = security_of(options)
        if options.node is not None:
            arguments["topologies"] = _topologies_of(options.node)
        super().__init__(options.scope, name=options.command, **arguments)
        self._lifetime.use_for_tool()
        self._full_scope = f"{KIND}:{self.scope}"

    def check_scope(self) -> None:
        """Raise UsageError if no node was reached, and ConfigError if none runs the scope."""
        self._on_node(self._check_scope)

    def wait_for_taps(self) -> None:
        """Give the running taps the time to find this client, which may otherwise end before they do."""
        self._on_node(_wait_for_taps)

    def is_wanted(self, topic: str) -> bool:
        """Return whether any node other than a tap asks for the messages of ``topic``."""
        return self._on_node(partial(self._is_wanted, topic))

    def request_encoded(self, name: str, arguments: tuple[bytes, ...], timeout_s: float) -> bytes:
        """As ``request``, without the classes of the result."""
        endpoint = self._lifetime.attachment().endpoint
        return self._on_node(lambda: endpoint.start_services(Services).caller.request(name, arguments, timeout_s))

    def _on_node[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        portal = self._lifetime.attachment().portal
        return PortalCall(portal, work).result()

    async def _check_scope(self) -> None:
        need_everybody(current_scheduler())  # any program may run the scope, or know of a tap
        await meet(current_scheduler(), TIMEOUT_S)
        stopping = current_scheduler().node_local[BROADCAST_DRIVER].stopping
        await wait_until(lambda: self._is_running() or not stopping.is_joining(), TIMEOUT_S)
        if not _links():
            raise UsageError(f"no node could be reached: {_why_alone()}")
        if not self._is_running():
            await check_scope(self.scope, list(_links()))

    def _is_running(self) -> bool:
        return any(link.interest.may_run(self._full_scope) for link in _links().values())

    async def _is_wanted(self, topic: str) -> bool:
        scope = self._full_scope
        for link in _links().values():
            if link.is_hidden and link.node.startswith(TAP_PREFIX):
                continue
            if link.interest.wants(scope, topic) or link.interest.wants_latest(scope, topic):
                return True
        return bool(addressing_of(current_scheduler()).table.queues_of(scope, topic))


def _links() -> dict[str, Link]:
    return current_scheduler().node_local[BROADCAST_DRIVER].publishing.links


def _why_alone() -> str:
    connections = node().links
    if connections is None or not connections.problems:
        others = [name for name in nodes_of_this_host() if name != node().name]
        if others:
            return f"name one, as in --node {others[0]}"
        return f"start a program on this host, or name a running node with --node; {OTHER_USERS}"
    return "; ".join(f"{name}: {node().last_problem(name)}" for name in connections.problems)


async def _wait_for_taps() -> None:
    links = _links()
    answers = await asyncio.gather(*(_taps_of(name) for name, link in links.items() if not link.is_hidden))
    taps = {tap for answer in answers for tap in answer}

    def missing() -> list[str]:
        return sorted(tap for tap in taps if tap not in links or not links[tap].account.gets_broadcasts)

    await wait_until(lambda: not missing(), TAPS_S_MAX)
    for tap in missing():
        print_remark(f"zmqcluster: {tap} has not connected yet, and may not show these messages")


async def _taps_of(name: str) -> list[str]:
    try:
        overview = await inspect.at(name).overview.within(ANSWER_S_MAX)()
    except ClusterError:  # it is blocked or gone, and the other nodes know the same taps
        return []
    return [peer.node for peer in overview.peers if peer.node_type != "visible" and peer.node.startswith(TAP_PREFIX)]
