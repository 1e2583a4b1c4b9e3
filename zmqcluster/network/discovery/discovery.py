"""Discovery: the base of all topologies that connect a node to those that they find.

    every interval_s:  find() ──> known nodes ──┐
    a node went down ───────────────────────────┴──> for each that is not connected: connect, wait, connect, ...

Rules:
- A ``find`` that fails or finds nothing closes no connection.
- A missing node is retried for as long as it is found, after 1, 2, 4 ... times ``retry_ms`` with jitter, at most
  ``retry_ms_max``. All missing nodes are tried at the same time, so one that does not answer delays no other.
- A node that left gracefully is retried too, unless ``find`` still returns the incarnation that has left.
- A node that is found only by its name may have that name with or without the default port.
Source: libcluster, whose strategies connect one by one in the polling process, and disconnect all on a failed lookup.
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Sequence, Set
from difflib import get_close_matches
from random import Random
from typing import Any, Protocol, Self, TypedDict, Unpack

from zmqcluster import telemetry
from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName, other_spelling
from zmqcluster.native.annotations import signature
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import is_spelled_otherwise
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.support.end_of_loop import outlast_end_of_loop
from zmqcluster.support.frozen import frozen
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.discovery")

NO_ANSWER = "no answer yet"
PAUSE_S = 0.01  # debounce after a change, because changes often come in bursts


@frozen
class Address:
    """A node that was found.

    Attributes:
        node: its full name.
        endpoints: where to dial it, the preferred first; empty: they follow from the name.
        incarnation: its incarnation, if known.
    """

    node: NodeName
    endpoints: tuple[str, ...] = ()
    incarnation: int | None = None


class Host(Protocol):
    """The node that a topology announces."""

    @property
    def name(self) -> str: ...

    @property
    def incarnation(self) -> int: ...

    @property
    def keyring(self) -> Keyring | None:
        """The cookies of the cluster, if there is one."""
        ...

    @property
    def endpoints(self) -> tuple[str, ...]:
        """Where other nodes dial this one, the preferred first."""
        ...


class ConnectingNode(Host, Protocol):
    """The node of a topology, as the topology uses it."""

    timing: Timing
    random: Random

    @property
    def topologies(self) -> Sequence[object]: ...

    def nodes(self) -> list[str]: ...

    async def connect(self, node: str, *, timeout_s: float | None = None, endpoints: tuple[str, ...] = ()) -> bool: ...

    def disconnect(self, node: str) -> bool: ...

    def last_problem(self, node: str) -> str | None: ...

    def is_wanted(self, node: str, incarnation: int | None = None) -> bool: ...

    def watch(self, callback: Callable[[NodeUp | NodeDown], None]) -> Callable[[], None]: ...


class DiscoveryOptions(TypedDict, total=False):
    """The options that every topology with discovery takes; ``Discovery`` describes them."""

    label: str
    interval_s: float
    prune_after: int | None
    connect: Callable[[str], Awaitable[bool]] | None
    disconnect: Callable[[str], object] | None
    list_nodes: Callable[[], Iterable[str]] | None


class ConstructorArguments(list[object]):
    """A topology's arguments. A pickle or a deep copy leaves them out, because they may include a generator."""

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return object, ()


class Discovery(ABC):
    """The base class of topologies that poll for nodes, and keep this node connected to them.

    To write your own, override ``find``, and pass an instance in the node's ``topologies``.

    Example::

        class FromInventory(zc.Discovery):
            async def find(self) -> list[str]:
                return [f"shop@{host}" for host in await list_hosts()]

    Args:
        **options: The following keyword arguments.
        label: The topology's name in logs and telemetry. Defaults to the name of its class.
        interval_s: Time between two calls of ``find``, in seconds. Defaults to 5, but a subclass may have its own
            default.
        prune_after: Disconnect a node that was found earlier, once this many consecutive results lack it. A result
            without any other node does not count. By default no node is disconnected, because a result may be
            incomplete.
        connect: A replacement for ``Node.connect``. It gets a node's name, and returns whether that node is connected.
        disconnect: A replacement for ``Node.disconnect``.
        list_nodes: A replacement for ``Node.nodes``. It returns the names of the connected nodes.
    Raises:
        ConfigError: An option is unknown or invalid.
    """

    any_port = False  # whether a node without a port in its name may use any free one, because others find out which
    expects_peers = True  # whether a node that never finds one says so in its log and metrics
    interval_s = 5.0
    _may_miss_nodes = True  # whether a partition can hide nodes from ``find``
    _given: object  # the arguments of its constructor, by which a Bus compares its topologies with those of a node

    def __new__(cls, *arguments: object, **options: object) -> Self:
        topology = super().__new__(cls)
        object.__setattr__(topology, "_given", ConstructorArguments([arguments, options]))  # a subclass may be frozen
        return topology

    def __init__(self, **options: Unpack[DiscoveryOptions]) -> None:
        self._check(options)
        self._label = options.get("label", type(self).__name__)
        self.interval_s = options.get("interval_s", self.interval_s)
        self._prune_after = options.get("prune_after")
        self._connect = options.get("connect")
        self._disconnect = options.get("disconnect")
        self._list_nodes = options.get("list_nodes")
        self._known: dict[str, Address] = {}
        self._absences: dict[str, int] = {}  # by node: how many answers in a row lack it
        self._find_problem: str | None = NO_ANSWER  # None: the last ``find`` has answered
        self._warnings = RateLimit()
        self._connecting: dict[str, asyncio.Task[None]] = {}
        self._untried: set[str] = set()  # the nodes of the first answer, until an attempt to connect has ended
        self._poller: asyncio.Task[None] | None = None
        self._unwatch: Callable[[], None] | None = None

    def _check(self, options: DiscoveryOptions) -> None:
        kind = type(self).__name__
        if unknown := sorted(options.keys() - DiscoveryOptions.__annotations__.keys()):
            own = [name for name in signature(type(self)).parameters if name != "options"]
            similar = get_close_matches(unknown[0], [*own, *DiscoveryOptions.__annotations__], 1)
            advice = f": did you mean {similar[0]}?" if similar else ""
            raise ConfigError(f"{kind} has no option {unknown[0]!r}{advice}")
        interval_s, prune_after = options.get("interval_s", self.interval_s), options.get("prune_after")
        if not isinstance(interval_s, int | float) or not interval_s > 0:
            raise ConfigError(f"interval_s of {kind} must be a number of seconds above 0, not {interval_s!r}")
        if prune_after is not None and (not isinstance(prune_after, int) or prune_after < 1):
            raise ConfigError(f"prune_after of {kind} must be None or an integer from 1, not {prune_after!r}")

    @property
    def label(self) -> str:
        """The name of the topology in logs and telemetry."""
        return self._label

    @property
    def has_searched(self) -> bool:
        """Whether the first ``find`` has ended."""
        return self._find_problem != NO_ANSWER

    @property
    def is_joining(self) -> bool:
        """Whether the first attempt to connect to a node of the first answer has yet to end."""
        return not self._untried.isdisjoint(self._connecting)

    # --- to be written by subclasses

    @abstractmethod
    async def find(self) -> Collection[Address | str]:
        """Override this method to return all nodes of the cluster, as names or with their addresses. The result may
        include this node.

        The method may be slow, raise an exception, or miss nodes. None of that closes a connection.
        """

    async def announce(self, host: Host) -> None:  # noqa: B027  most topologies announce nothing
        """Override this method to make this node discoverable. It is called once, before the first ``find``.

        Args:
            host: This node, with its ``name``, ``incarnation`` and ``endpoints``.
        Raises:
            NameInUse: Another node has this name. The node then fails to start.
        """

    async def withdraw(self) -> None:  # noqa: B027
        """Override this method to undo ``announce``. It must be safe to call repeatedly, and without an earlier
        ``announce``.
        """

    async def wait(self) -> None:
        """Wait until the next call of ``find`` is due. By default this sleeps for ``interval_s``."""
        await asyncio.sleep(self.interval_s)

    async def wait_for(self, news: asyncio.Event) -> None:
        """Wait until an event is set, or for about ``interval_s``. A topology that learns of changes can call this from
        its ``wait``.

        Args:
            news: The ``asyncio.Event`` that the topology sets after a change.
        """
        try:
            async with asyncio.timeout(self.interval_s * (0.8 + 0.4 * self._random.random())):
                await news.wait()
        except TimeoutError:
            return
        await asyncio.sleep(PAUSE_S * self._random.random())

    def nobody(self) -> str:
        """Return a message that says why no other node was found; empty if there is nothing to report."""
        if self._find_problem is not None:
            return f"{self.label} failed to discover nodes: {self._find_problem}"
        is_alone = self.expects_peers and all(self._node.name in self._spellings(each) for each in self._known.values())
        return f"{self.label} finds no other node" if is_alone else ""

    # --- called by the node

    async def start(self, node: ConnectingNode) -> None:
        """Announce this node, and start looking for other nodes. The node calls this method, which returns before any
        node is found.

        Args:
            node: This node.
        Raises:
            NameInUse: Another node has this name.
        """
        await self.announce(node)
        self._node = node
        self._random = Random(node.random.getrandbits(64))
        self._unwatch = getattr(node, "watch_sessions", node.watch)(self._on_event)
        self._poller = self._start_task(self._poll())

    async def stop(self) -> None:
        """Stop looking for nodes, and call ``withdraw``. Existing connections remain. Calling this method again has no
        effect.
        """
        if self._unwatch:
            self._unwatch()
        tasks = [*self._connecting.values(), *([self._poller] if self._poller else [])]
        self._unwatch = self._poller = None
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.withdraw()

    def knows(self, node: str) -> bool:
        """Return whether the last result of ``find`` included a node.

        Args:
            node: The name of the node.
        """
        return self._known_address(node) is not None

    def unreached(self, connected: Set[str]) -> set[str]:
        """Return the names of the other nodes in the last result of ``find`` that are not connected.

        During a network partition a topology may find no node at all. The result is then the topology's label, which
        stands for the nodes that it cannot name.

        Args:
            connected: The names of the connected nodes.
        """
        if not connected and self._may_miss_nodes and self.nobody():
            return {self.label}
        reached = {*connected, self._node.name}
        return {node for node, address in self._known.items() if reached.isdisjoint(self._spellings(address))}

    def _spellings(self, address: Address) -> tuple[str, ...]:
        """Return the names that the node at ``address`` may have."""
        other = None if address.endpoints else other_spelling(address.node)
        return (address.node,) if other is None or other in self._known else (address.node, other)

    def _known_address(self, node: str) -> Address | None:
        address = self._known.get(node) or self._known.get(other_spelling(node) or node)
        return address if address and node in self._spellings(address) else None

    def _start_task(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """The end of ``asyncio.run`` closes a Bus, whose last messages may still need discovery.

        Any other node may never be stopped, so ``asyncio.run`` must be able to cancel its tasks.
        """
        task = asyncio.get_running_loop().create_task(coroutine)
        if getattr(self._node, "is_of_bus", False):
            outlast_end_of_loop(task)
        return task

    # --- finding

    async def _poll(self) -> None:
        await self._find()
        self._untried = set(self._known)
        if self._find_problem is None and (nobody := self.nobody()):
            log.info("%s: %s", self._node.name, nobody)
        while True:
            connected = {*self._connected()}
            for address in self._known.values():
                if address.node not in connected:
                    self._connect_if_missing(address)
            await self.wait()
            await self._find()

    async def _find(self) -> None:
        try:
            found = [_address(each) for each in await self.find()]
        except Exception as error:
            self._find_problem = str(error) or type(error).__name__
            if self._warnings.allows(str(error), int(asyncio.get_running_loop().time() * 1000)):
                log.warning("%s: %s failed to discover nodes: %s", self._node.name, self.label, error)
            telemetry.emit("zmqcluster.discovery.failed", node=self._node.name, topology=self.label, error=error)
            return
        before, self._find_problem = self._known, None
        self._known = {address.node: address for address in sorted(found, key=lambda address: address.node)}
        if self._prune_after is not None and self._known.keys() - {self._node.name}:
            self._prune(before, self._prune_after)

    def _prune(self, before: dict[str, Address], prune_after: int) -> None:
        """Count the answers that lack a node which was found, and disconnect it when they are enough."""
        for node in {*before, *self._absences} - self._known.keys():
            self._absences[node] = self._absences.get(node, 0) + 1
        for node in self._absences.keys() & self._known.keys():
            del self._absences[node]
        for node in [node for node, count in self._absences.items() if count >= prune_after]:
            del self._absences[node]
            searches = [self, *(each for each in self._node.topologies if isinstance(each, Discovery))]
            for name in (node, other_spelling(node)):
                if name and name in self._connected() and not any(each.knows(name) for each in searches):
                    log.info("%s disconnects %s, which %s no longer finds", self._node.name, name, self.label)
                    (self._disconnect or self._node.disconnect)(name)

    # --- connecting

    def _on_event(self, event: NodeUp | NodeDown) -> None:
        address = self._known_address(event.node)
        if address and isinstance(event, NodeDown) and event.reason != nodedown_reasons.DISCONNECT:
            self._connect_if_missing(address, pause_s=self._random.random() * self._node.timing.retry_ms / 1000)

    def _connected(self) -> Collection[str]:
        return list(self._list_nodes()) if self._list_nodes else self._connected_nodes()

    def _connected_nodes(self) -> list[str]:
        """The ``nodes`` of a Bus's node include programs that it has yet to dial."""
        names: list[str] = getattr(self._node, "connected_nodes", self._node.nodes)()
        return names

    def _is_missing(self, address: Address) -> bool:
        is_reached = not {self._node.name, *self._connected()}.isdisjoint(self._spellings(address))
        return not is_reached and self._node.is_wanted(address.node, address.incarnation)

    def _connect_if_missing(self, address: Address, pause_s: float = 0.0) -> None:
        if address.node in self._connecting or not self._is_missing(address):
            return
        task = self._connecting[address.node] = self._start_task(self._connect_until_up(address.node, pause_s))
        task.add_done_callback(lambda _: self._connecting.pop(address.node, None))

    async def _connect_until_up(self, node: str, pause_s: float) -> None:
        """Try to connect to ``node`` until it is connected, or no longer wanted."""
        await asyncio.sleep(pause_s)
        loop, timing = asyncio.get_running_loop(), self._node.timing
        began_s, wait_s = loop.time(), timing.retry_ms / 1000
        while (address := self._known.get(node)) and self._is_missing(address):
            is_connected = await self._try_connect(address)
            self._untried.discard(node)
            if is_connected:
                fields = {"node": self._node.name, "peer": node, "topology": self.label}
                telemetry.emit("zmqcluster.discovery.connected", **fields, duration_s=loop.time() - began_s)
                return
            await asyncio.sleep(wait_s * (0.5 + self._random.random()))
            wait_s = min(wait_s * 2, timing.retry_ms_max / 1000)

    async def _try_connect(self, address: Address) -> bool:
        error: object = None
        try:
            is_connected = await self._dial(address.node, address.endpoints)
            if not is_connected and is_spelled_otherwise(address.node, self._node.last_problem(address.node) or ""):
                is_connected = await self._dial(self._spellings(address)[-1], address.endpoints)
        except Exception as raised:
            is_connected, error = False, raised
        if not is_connected:
            error = error or self._node.last_problem(address.node) or "unreachable"
            fields = {"node": self._node.name, "peer": address.node, "topology": self.label}
            telemetry.emit("zmqcluster.discovery.failed", **fields, error=error)
        return is_connected

    async def _dial(self, node: str, endpoints: tuple[str, ...]) -> bool:
        if self._connect:
            return await self._connect(node)
        return await self._node.connect(node, endpoints=endpoints)


def _address(found: Address | str) -> Address:
    return found if isinstance(found, Address) else Address(NodeName.parse(found))
