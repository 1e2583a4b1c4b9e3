"""TappedNodes: keeps the hidden node of ``tap`` connected to every node and client of a cluster.

Nobody tells a hidden node of the others, and nobody dials it. So each node has a task here that connects to it, asks
for its peers, and starts the same task for these. Each change is a remark, because it decides what the tap can show.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from zmqcluster.errors import ClusterError
from zmqcluster.network.protocol.session.handshake import NodeDescription
from zmqcluster.runtime.current_node import node
from zmqcluster.tools.commands.command import print_remark
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import connect_to
from zmqcluster.tools.monitoring.unconnected_programs import with_unconnected_programs

POLL_S = 0.25
POLLS_PER_S_MAX = 16  # of all nodes together: each answer lists all of them
RETRY_S_MAX = 4.0  # a node with another cookie logs each attempt


class TappedNodes:
    """The nodes that ``seeds`` returns at any time, and all their peers. Their tasks run in ``tasks``."""

    def __init__(self, seeds: Callable[[], Iterable[str]], tasks: asyncio.TaskGroup) -> None:
        self._named_seeds = seeds
        self._tasks = tasks
        self._followed: set[str] = set()  # the nodes that have a task
        self._peers: dict[str, set[str]] = {}  # by connected node
        self._untried: set[str] = set()  # their first attempt has not ended
        self._all_tried = asyncio.Event()

    async def start(self) -> list[str]:
        """Connect to the nodes that are running, and return those that were reached. Later ones are followed too."""
        self._follow(self._seeds())
        if self._untried:
            await self._all_tried.wait()
        self._tasks.create_task(self._follow_seeds())
        return sorted(self._peers)

    def _seeds(self) -> list[str]:
        return with_unconnected_programs(self._named_seeds())

    async def _follow_seeds(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            self._follow(self._seeds())

    def _follow(self, names: Iterable[str]) -> None:
        for name in sorted(set(names) - self._followed):
            self._followed.add(name)
            self._untried.add(name)
            self._tasks.create_task(self._stay_connected(name))

    async def _stay_connected(self, name: str) -> None:
        """Connect to a node again and again, until neither a connected node nor the seeds name it."""
        retry_s = POLL_S
        while (known_to := self._node_that_knows(name)) is not None or name in self._seeds():
            try:
                await connect_to(name, known_to=known_to)
            except ClusterError as error:
                if name in self._untried:
                    print_remark(f"zmqcluster: {error}")
                retry_s = min(2 * retry_s, RETRY_S_MAX)
            else:
                await self._watch(name)
                retry_s = POLL_S
            self._mark_tried(name)
            await asyncio.sleep(retry_s)
        self._mark_tried(name)
        self._followed.remove(name)

    def _node_that_knows(self, name: str) -> str | None:
        return next((each for each, peers in self._peers.items() if name in peers), None)

    async def _watch(self, name: str) -> None:
        """Follow the peers of a node for as long as it is connected."""
        if (session := _session_with(name)) is None:
            return
        self._peers[name] = set()
        await self._ask_for_peers(name)  # it answers after it has read the request for its broadcasts
        print_remark(f"zmqcluster: showing the broadcasts of {name} from now on")
        self._mark_tried(name)
        while True:
            await asyncio.sleep(max(POLL_S, len(self._peers) / POLLS_PER_S_MAX))
            if _session_with(name) is not session:
                break
            await self._ask_for_peers(name)
        del self._peers[name]
        print_remark(f"zmqcluster: {name} is no longer connected")

    async def _ask_for_peers(self, name: str) -> None:
        with suppress(ClusterError):  # it is blocked, gone, or has no inspector; the other nodes have the same peers
            overview = await inspect.at(name).overview()
            self._peers[name] = {peer.node for peer in overview.peers if peer.node_type == "visible"}
            self._follow(self._peers[name])

    def _mark_tried(self, name: str) -> None:
        self._untried.discard(name)
        if not self._untried:
            self._all_tried.set()


def _session_with(name: str) -> NodeDescription | None:
    """Return how a connected node has described itself, which is another object in each session."""
    links = node().links
    return None if links is None else links.up.get(name)
