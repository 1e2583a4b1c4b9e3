"""A node: the processes of one event loop, and their connections to other nodes.

    Node ──owns──> Scheduler    processes, links, monitors
          ├─────> Network      transport, sessions, gossip, failure detection; only with a name
          └─────> topologies   find other nodes and connect to them

No state is global, so several nodes can run in one OS process or in a simulator. Time comes from the event loop, and
randomness from one seeded ``Random``. A node without a name opens no socket. The options are listed in node_options.py.
"""

# pyright: reportTypedDictNotRequiredAccess=false
# (``checked_options`` returns every option)

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable
from functools import partial
from math import inf
from pathlib import Path
from random import Random, SystemRandom
from typing import Any, ClassVar, Literal, Unpack, get_args

from zmqcluster.core import THREAD_POOL, BusyPoll, Scheduler
from zmqcluster.errors import AlreadyRunning, ConfigError, UsageError
from zmqcluster.ids import NodeName, Pid
from zmqcluster.integrations.django.detection import imported_django
from zmqcluster.network.discovery.meetings import MEETINGS, need_everybody
from zmqcluster.network.node_identity import NO_NAME, capabilities_of, new_incarnation, of_client
from zmqcluster.network.protocol.failure_detector.detector_events import NodeState
from zmqcluster.network.protocol.session import nodedown_reasons
from zmqcluster.network.protocol.session.handshake import (
    CLIENT,
    COPIES,
    DIALS,
    MEMORY,
    QUIET,
    TEXTS,
    VERSION_MAX,
    VERSION_MIN,
    NodeDescription,
    Terms,
    terms,
)
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.network.transport.interface import Endpoints, Transport
from zmqcluster.network.transport.name_lock import NameHolder
from zmqcluster.network.transport.run_directory import RunDirectories, is_of_this_host
from zmqcluster.network.transport.security.auth_mechanisms import Encryption
from zmqcluster.network.transport.security.cookie import find_keyring
from zmqcluster.network.transport.shared_memory import segments
from zmqcluster.runtime.barrier import catch_up
from zmqcluster.runtime.connections.gossip_channel import GossipChannel
from zmqcluster.runtime.connections.node_monitors import NodeEvent, NodeMonitors, NodeSelection, NodeSubscriptions
from zmqcluster.runtime.connections.peer_connections import PeerConnections
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.lifecycle.phase import shutdown_plan
from zmqcluster.runtime.log_escaping import escape_logs
from zmqcluster.runtime.metrics import LoopLag
from zmqcluster.runtime.node_loop import check_main_guard, claim_thread, keep_node, release_node
from zmqcluster.runtime.node_options import KeywordOptions, NodeOptions, checked_options, init_signature
from zmqcluster.runtime.remote.callers import Callers
from zmqcluster.runtime.remote.service import RemoteService
from zmqcluster.runtime.scheduler_hooks import SchedulerHooks
from zmqcluster.runtime.thread_pool import make_default, pool_for_node
from zmqcluster.runtime.topologies import Isolation, StartedTopologies, Topology
from zmqcluster.stores.open_store import COPIES as COPIES_STORE
from zmqcluster.stores.open_store import open_store
from zmqcluster.stores.store import Store
from zmqcluster.support.constants import BUSY_POLL_NS
from zmqcluster.support.pytest_run import cluster_in_run
lazy from zmqcluster.network.transport.zeromq.transport import ZmqTransport
lazy from zmqcluster.runtime.connections.network import Network
lazy from zmqcluster.runtime.connections.revocation import watch_for_removals
lazy from zmqcluster.stores.copies.store import CopiesStore

PROBLEMS_MAX = 3  # connection problems that one message lists

NodeKind = Literal["visible", "hidden", "connected", "known", "this"]


class Node:
    """A member of a cluster: an event loop with its processes, and connections to other nodes. ``run`` starts one.

    Args:
        name: such as ``orders@10.0.0.7:7101``; the port defaults to 7100. With None the node opens no socket, and is
            ``nonode@nohost``.
        cookie: the secret of the cluster: a string, a keyring of several, or the path of a file, which is created if it
            is missing. The default is the variable ZMQCLUSTER_COOKIE, or else the cookie file if there is one. Without
            a cookie the node uses no TCP, and meets only the programs of this user on this host.
        cluster: the name of the cluster. Nodes of another cluster are refused.
        listen: the ``host:port`` to listen on, if it differs from the address in the name.
        encryption: "curve" encrypts connections; "none" only authenticates them. "listen_none" and "listen_curve" are
            the steps between the two: see docs/operation/security.md.
        allow: the networks whose machines may connect, such as ``["10.0.0.0/8"]``; by default all.
        spawn_allow: modules whose public functions other nodes may run here, besides those decorated with ``remote``.
        store: for durable servers and stored queues: the path of a SQLite file, ``postgresql://...``, ``"copies"``
            for the memory of the nodes themselves, or a store object. Use the same on all nodes: see
            docs/reference/custom-stores.md.
        inspect_values: crash reports show the values of states and messages, and the dashboard may show the values of
            workers and the texts of their errors. Recognized secrets are masked.
        hidden: the node can connect and call, but other nodes do not list it and get no NodeUp. Meant for tools.
        connect_all: also connect to the peers of each peer, so that the nodes form a full mesh, as Erlang's option of
            this name does. Both ends must enable it; hidden nodes never do.
        direct_ipc: the event loop reads and writes the sockets to nodes on this host itself, without libzmq and its
            thread, which makes calls between them faster. The other node need not enable it.
        shared_memory: on Linux, large messages between nodes of this host pass through shared memory, unless
            one of the two disables it.
        busy_poll: during a burst of calls between nodes, the event loop polls for up to a millisecond for the next
            reply or batch of calls before it sleeps. So does a thread that makes one ``bus.request`` after another.
            This lowers latency and costs CPU time.
        mailbox_bytes_max: the memory budget of all mailboxes: 112 MiB by default, and at least 1 MiB. A mailbox that
            holds a quarter of it pauses its senders; at four fifths, a send to it raises ``MailboxOverloaded``.
        threads_max: the number of threads for ``asyncio.to_thread`` and for steps that are plain functions. By default
            four more than the cores, and at most 32. If it is given, the node replaces the default executor of an event
            loop that the program has made.
        timing: heartbeat intervals and timeouts; by default ``Timing.lan()``. Use the same on all nodes.
        topologies: find other nodes and keep this node connected to them: see docs/operation/nodes.md#discovery.
        services: async functions that run as processes from the start of a node with a name, to answer other nodes.
            Unless it is given, ``zc.run`` starts the inspector; ``()`` turns that off.
        transport: replaces the sockets, for example in a simulation.
        incarnation: identifies this start of the node, and must be greater than those of all earlier starts. The
            default comes from the clock.
        seed: seeds the node's random numbers; by default it is random.
        copy_messages: also encode and decode local messages. This reveals messages that cannot be sent to another node,
            and code that relies on shared objects. It is slow, and the default in the test kit.
    Raises:
        ConfigError: an argument is malformed or has the wrong type, or the node needs a name for it.
        CookieFileError: the cookie file cannot be used, for example because other users may read it.
    """

    # Replaces ZmqTransport for nodes with a name, unless ``transport`` is given.
    transport_type: ClassVar[type[ZmqTransport] | None] = None

    def __init__(self, name: str | None = None, **given: Unpack[KeywordOptions]) -> None:
        escape_logs()
        self._options = options = checked_options(name, given)
        self.name = NO_NAME if name is None else NodeName.parse(name)
        self.incarnation = new_incarnation() if options["incarnation"] is None else options["incarnation"]
        self.inspect_values = options["inspect_values"]
        self.timing = options["timing"] or Timing.lan()
        seed = SystemRandom().getrandbits(128) if options["seed"] is None else options["seed"]
        self.random = Random(f"{name} {self.incarnation} {seed}")  # nodes with one seed must draw different epochs
        self.topologies = tuple(options["topologies"])
        self.remote = RemoteService(options["spawn_allow"])
        self.callers = Callers()
        self.is_of_bus = False  # a Bus has started it: code without a context prefers any other node of the loop
        self._is_listening_client = False
        self.endpoints: tuple[str, ...] = ()  # where other nodes dial this one; known after the start
        # Refused and dropped input: auth_failed refused control_malformed offer_surplus gossip_malformed gossip_foreign
        # datagram_malformed
        self.counters: Counter[str] = Counter()
        # These two are sent in the handshake. Change them only before ``start``.
        self.versions = (VERSION_MIN, VERSION_MAX)
        self.capabilities = capabilities_of(hidden=options["hidden"], connect_all=options["connect_all"])
        self._copies: CopiesStore | None = None  # the one store that runs on the node itself
        if options["store"] == COPIES_STORE:
            self._copies = CopiesStore(self.name, is_hidden=options["hidden"])
            self.capabilities += (COPIES,)
        self.store: Store | None = self._copies or open_store(options["store"])
        self.encryption: Encryption = options["encryption"]
        on_sockets = name is not None and options["transport"] is None
        if on_sockets and options["shared_memory"] and segments.IS_SUPPORTED:
            self.capabilities += (MEMORY,)
        self._run_dirs = RunDirectories() if on_sockets else None
        if self._run_dirs:
            self._run_dirs.open()  # reports a mistake in the settings now, not at the start
        # The cookies, or None.
        self.keyring = find_keyring(options["cookie"]) if on_sockets else None
        self.cluster = options["cluster"] if self.keyring is None else cluster_in_run(options["cluster"])
        self._transport = self._sockets(options) if on_sockets else options["transport"]
        self._scheduler: Scheduler | None = None
        self._subscriptions = NodeSubscriptions()
        self._isolation = Isolation(self.name, self.reasons_to_be_alone, self._has_company)
        self._subscriptions.watch(self._isolation.on_peer)
        self._started = StartedTopologies(self._isolation)
        self._monitors = NodeMonitors()
        self._network: Network | None = None
        self._until_loop_ends: AsyncGenerator[None] | None = None

    vars(__init__)["__signature__"] = init_signature()

    # The package gives its own nodes these roles, before ``start``. They are no options, because no user chooses them.

    def _become_client(self, *, listens: bool = False) -> None:
        self._is_listening_client = listens
        self.capabilities = of_client(self.capabilities)

    def _become_dialling_only(self) -> None:
        self.capabilities += (DIALS,)

    def _become_base64_sender(self) -> None:
        self.capabilities = tuple(each for each in self.capabilities if each != TEXTS)

    def _become_node_of_bus(self) -> None:
        self.capabilities += (QUIET,)
        self.is_of_bus = True

    @classmethod
    def _replace_transport_type(cls, transport_type: type[ZmqTransport]) -> None:
        """Give this subclass of ZmqTransport to all nodes that the program makes from now on, as ``chaos`` does."""
        cls.transport_type = transport_type

    def _sockets(self, options: NodeOptions) -> Transport:
        transport_type = self.transport_type or ZmqTransport
        return transport_type(
            self.name,
            cookie=self.keyring,
            encryption=self.encryption,
            allow=options["allow"],
            incarnation=self.incarnation,
            listen=options["listen"],
            run_dirs=self._run_dirs,
            any_port=any(topology.any_port for topology in self.topologies),
            unacked_ms_max=self.timing.unacked_ms,
            dial_ms_max=self.timing.dial_ms,
            direct_ipc=options["direct_ipc"],
        )

    @property
    def scheduler(self) -> Scheduler:
        """The scheduler of the node's processes. Raises UsageError before ``start``."""
        if self._scheduler is None:
            raise UsageError("the node is not started")
        return self._scheduler

    @property
    def transport(self) -> Transport | None:
        """The transport of the node; None without a name."""
        return self._transport

    @property
    def links(self) -> PeerConnections | None:
        """The connections to other nodes; None without a name, and before ``start``."""
        return self._network.connections if self._network else None

    @property
    def gossip(self) -> GossipChannel | None:
        """The gossip channel; None without a name, and before ``start``."""
        return self._network.gossip if self._network else None

    @property
    def loop_lag(self) -> LoopLag | None:
        """The measured lag of the event loop; None without a name, and before ``start``."""
        return self._network.loop_lag if self._network else None

    @property
    def alone_s(self) -> float:
        """How long the node has been looking for its first peer, in seconds. 0 if it has no topologies, or has already
        had a peer.
        """
        duration_s = self._isolation.duration_s
        return 0.0 if duration_s and self._has_company() else duration_s

    def _expect_no_peer(self) -> None:
        self._isolation.expect_no_peer()

    # --- start and stop

    async def start(self) -> None:
        """Start accepting connections and discovering other nodes. The call returns before any node is found.
        ``zc.run`` calls this method for you.

        Raises:
            NameInUse: Another node has this name or port. Nothing was started, and a retry may succeed.
            ConfigError: The address cannot be used.
            AlreadyRunning: This node is already running.
            UsageError: This node has been stopped, or a node is running in another thread of this program.
        """
        if self._scheduler is not None:
            if self._scheduler.has_left:
                raise UsageError(
                    f"the node {self.name} was stopped, and starts only once: make a new one with Node(...)"
                )
            raise AlreadyRunning(f"the node {self.name}")
        loop = asyncio.get_running_loop()
        claim_thread(loop)
        is_virtual = getattr(loop, "is_virtual", False)
        self._scheduler = Scheduler(
            loop,
            str(self.name),
            self.incarnation,
            SchedulerHooks(lambda: self.links, self.remote.on_call, self.callers.id_of_call),
            virtual=is_virtual,
            owner=self,
            busy_poll=BusyPoll(loop, BUSY_POLL_NS) if self._options["busy_poll"] and not is_virtual else None,
            mailbox_bytes_max=self._options["mailbox_bytes_max"],
            copy_messages=self._options["copy_messages"],
        )
        self._scheduler.hooks.overload.open(self._scheduler)
        if (threads := pool_for_node(loop, self._options["threads_max"])) is not None:
            self._scheduler.node_local[THREAD_POOL] = threads
        if (django := imported_django()) is not None:
            django.manage_connections(threads, self._scheduler.context)
            if threads is not None and CLIENT not in self.capabilities and django.uses_database_server():
                make_default(loop, threads)  # or a handler's ``to_thread`` would keep a broken connection
        if self._copies:
            self.monitor_sessions(self._copies.start(self._scheduler, self, self._may_find_nodes), "all")
        if self._transport:
            try:
                await self._open(self._transport)
            except BaseException as error:
                await self.stop()
                self._scheduler.close()
                if self._network is None:  # no other node knows of it, so it may be started again
                    self._scheduler = None
                check_main_guard(error)
                raise
        keep_node(loop, self)
        if self._run_dirs:
            self._until_loop_ends = self._stop_with_loop()
            await anext(self._until_loop_ends)

    async def _stop_with_loop(self) -> AsyncGenerator[None]:
        """``asyncio.run`` closes the async generators of its loop. This one then stops a node that still runs."""
        try:
            yield
        finally:
            self._until_loop_ends = None
            if not self.scheduler.has_left:
                await self.stop()

    async def _open(self, transport: Transport) -> None:
        if self._is_listening_client and isinstance(transport, ZmqTransport):
            transport.listen_at_free_ports()
        elif DIALS in self.capabilities and isinstance(transport, ZmqTransport):
            transport.listen_without_ports(raises_fd_limit=CLIENT not in self.capabilities)
        network = Network(
            self.scheduler,
            transport,
            timing=self.timing,
            random=self.random,
            run_dirs=self._run_dirs,
            counters=self.counters,
            subscriptions=self._subscriptions,
            monitors=self._monitors,
            is_searching=self._has_untried_nodes,
        )
        try:
            await network.open(self.name, self._describe)
        except BaseException:
            await network.close()
            raise
        self._network = network
        if self.keyring is not None:
            watch_for_removals(self.keyring, self.scheduler, network.connections)
        for service in self._options["services"]:
            self.scheduler.spawn(service())
        await self._started.start_all(self.topologies, self)

    def _describe(self, endpoints: Endpoints) -> NodeDescription:
        self.endpoints = endpoints.frames
        return NodeDescription(
            self.name,
            self.incarnation,
            self.cluster,
            versions=self.versions,
            capabilities=self.capabilities,
            endpoints=endpoints.frames,
            gossip=endpoints.gossip,
        )

    async def stop(self) -> None:
        """Leave the cluster, so that other nodes get a ``NodeDown`` with the reason ``"left"``. Stop the node's
        processes first. Calling this method again has no effect.
        """
        self._check_thread("Node.stop()")
        await self._started.stop_all()
        if self._network:
            await self._network.close()
        if self._scheduler:
            self._scheduler.on_left_cluster()
            self._scheduler.hooks.overload.flush()
            release_node(self._scheduler.loop, self)
            threads = self._scheduler.node_local.get(THREAD_POOL)
            if threads is not None and not threads.is_default:
                self._scheduler.node_local.pop(THREAD_POOL)
                threads.shutdown(wait=False)
            callbacks = shutdown_plan(self._scheduler).after_leaving
            while callbacks:
                callbacks.pop(0)()
        if self._until_loop_ends:
            await self._until_loop_ends.aclose()

    def _check_thread(self, what: str) -> None:
        if self._scheduler is not None:
            self._scheduler.check_thread(what)

    # --- topologies

    async def add_topology(self, topology: Topology) -> None:
        """Start a further way of discovering nodes on this running node.

        Args:
            topology: The topology, such as ``zc.Static([...])``.
        Raises:
            UsageError: The node has no name, or has not been started.
            ConfigError: The topology cannot be used. The node continues without it.
            NameInUse: The topology knows another node with this name. The node continues without the topology.
        """
        if not self.is_alive:
            raise UsageError("a topology is added to a running node with a name; give others to Node(topologies=[...])")
        self._check_thread("Node.add_topology()")
        await self._started.start(topology, self)
        self.topologies = (*self.topologies, topology)

    async def remove_topology(self, topology: Topology) -> None:
        """Stop one of this node's topologies. The nodes that it has found stay connected.

        Args:
            topology: One of the objects in the node's ``topologies`` attribute.
        Raises:
            UsageError: The node does not have this topology.
        """
        if topology not in self._started:
            raise UsageError(f"the node {self.name} has no such topology: {topology!r}")
        self._check_thread("Node.remove_topology()")
        self.topologies = tuple(each for each in self.topologies if each is not topology)
        await self._started.stop(topology)

    # --- other nodes

    @property
    def is_alive(self) -> bool:
        """Whether other nodes can reach this one: it has a name, is started, and is not leaving. Source: is_alive/0."""
        return self.links is not None and not self.links.is_leaving

    def nodes(self, *kinds: NodeKind) -> list[str]:
        """Return a sorted list of node names. By default it lists the connected nodes, without this node and without
        hidden nodes. On the node of a Bus, the other programs of its host count as connected, although they connect on
        need.

        Args:
            *kinds: The kinds of nodes to list. ``"visible"``, the default, and ``"hidden"`` nodes are connected, and
                ``"connected"`` means both. ``"this"`` is this node. ``"known"`` is this node, the connected nodes,
                those that were connected earlier, and those that are being connected. A client or a command is
                forgotten a minute after it has ended.
        Raises:
            ConfigError: There is no such kind.

        Source: nodes/0,1.
        """
        connected = self.connected_nodes(*kinds)
        if kinds and {"visible", "connected", "known"}.isdisjoint(kinds):
            return connected
        return sorted({*connected, *self._strangers()})

    def _strangers(self) -> list[str]:
        """Return the programs of this host that would be connected if this node needed them."""
        meetings = None if self._scheduler is None else self._scheduler.node_local.get(MEETINGS)
        if meetings is None or self.links is None:
            return []
        return [each for each in meetings.strangers() if each not in self.links.up]

    def _is_stranger(self, node: str) -> bool:
        if self.links is None or node in self.links.up or node == self.name:
            return False
        meetings = self.scheduler.node_local.get(MEETINGS)
        return meetings is not None and meetings.is_stranger(node)

    def connected_nodes(self, *kinds: NodeKind) -> list[str]:
        """``nodes`` without the programs of this host to which a Bus has had no need to connect."""
        if wrong := [kind for kind in kinds if kind not in get_args(NodeKind)]:
            raise ConfigError(f"nodes are of kind {', '.join(get_args(NodeKind))}, not {wrong[0]!r}")
        return sorted(set().union(*(self._of_kind(kind) for kind in kinds or ("visible",))))

    def _of_kind(self, kind: NodeKind) -> set[str]:
        up, hidden = (set(self._network.connections.up), self._network.hidden) if self._network else (set(), set())
        this = {str(self.name)}
        match kind:
            case "visible":
                return up - hidden
            case "hidden":
                return up & hidden
            case "connected":
                return up
            case "this":
                return this
            case "known":
                return up | this | ({peer.name for peer in self.links.peers.all()} if self.links else set())

    def state(self, node: str) -> NodeState:
        """Return the state of a node, according to this node's failure detector.

        Args:
            node: The name of the other node.
        Returns:
            ``"up"``, ``"stalled"`` if its event loop is blocked, ``"suspect"`` if it has been silent, or ``"down"``. A
            stalled or suspect node is still connected, and messages to it are queued or in transit. This node itself is
            always up.
        """
        if node == self.name or self._is_stranger(node):
            return "up"
        return self._network.detector.state(node) if self._network else "down"

    def has_suspects(self) -> bool:
        """Return whether the state of any visible peer is ``suspect``."""
        network = self._network
        return network is not None and any(peer not in network.hidden for peer in network.detector.core.suspicions)

    def terms(self, node: str) -> Terms | None:
        """Return the protocol version and the capabilities that this node has agreed on with another node, or None if
        that node is not connected.

        Args:
            node: The name of the other node.
        """
        their = self._description_of(node)
        return terms(self.links.own, their) if self.links and their else None

    def _description_of(self, node: str) -> NodeDescription | None:
        """A stranger is the client of a Bus, like this node."""
        if self.links is None:
            return None
        return self.links.up.get(node) or (self.links.own if self._is_stranger(node) else None)

    def is_client(self, node: str | None = None) -> bool:
        """Return whether a node belongs to a ``zc.client``.

        Args:
            node: The name of a connected node. Defaults to this node.
        """
        described = self if node is None else self._description_of(node)
        return described is not None and CLIENT in described.capabilities

    def nodes_without_clients(self) -> list[str]:
        """Return a sorted list of the connected, visible nodes that do not belong to a ``zc.client``."""
        return [node for node in self.connected_nodes() if not self.is_client(node)]

    def process_of(self, node: str) -> NameHolder | None:
        """Return the OS process that runs ``node``, for the caller to close; None: it is not known on this host."""
        if self._run_dirs is None or self.name is None or not is_of_this_host(NodeName.parse(node), self.name.host):
            return None
        return NameHolder.find(self._run_dirs.open(), node)

    def run_directories(self) -> tuple[Path, ...]:
        """Return the directories of this host in which the node has its files; none in a simulation."""
        return () if self._run_dirs is None else self._run_dirs.open()

    def last_problem(self, node: str) -> str | None:
        """Return a text that says why the last attempt to connect to a node failed, or None if no failure is known.

        Args:
            node: The name of the other node.
        """
        return self.links.problems.get(node) if self.links else None

    async def connect(self, node: str, *, timeout_s: float | None = None, endpoints: tuple[str, ...] = ()) -> bool:
        """Connect to another node, and return whether that succeeded. A node is always connected to itself.

        Args:
            node: The name of the other node.
            timeout_s: Maximum time to wait, in seconds. Defaults to ``Timing.setup_ms``, which is 7 seconds except with
                ``Timing.wan()``.
            endpoints: The ZeroMQ addresses at which to dial the node, with the preferred one first. By default they are
                derived from its name.
        Raises:
            ConfigError: The name is malformed.
            UsageError: This node has no name, or has not been started.

        Source: net_kernel:connect_node/1.
        """
        connections = self._checked_connections(node)
        await let_others_run(self.scheduler)
        if node == self.name:
            return True
        try:
            async with asyncio.timeout(self.timing.setup_ms / 1000 if timeout_s is None else timeout_s):
                return await connections.connect(node, endpoints)
        except TimeoutError:
            return False

    def disconnect(self, node: str) -> bool:
        """Close the connection to another node, and return whether there was one. The next message to that node
        connects again.

        Args:
            node: The name of the other node.
        """
        self._check_thread("Node.disconnect()")
        return self.links is not None and self.links.disconnect(node, nodedown_reasons.DISCONNECT)

    def set_cookie(self, node: str, cookie: str | bytes) -> None:
        """Use a different cookie for future connections to one node. This lets nodes of two clusters connect, provided
        that each has the other's cookie.

        Args:
            node: The name of the other node.
            cookie: The cookie of the other node.
        Raises:
            UsageError: This node has no cookie of its own.
            ConfigError: The name is malformed, or the cookie is empty.

        Source: erlang:set_cookie/2, where it is enough that one of the two nodes knows the other's cookie.
        """
        if self.keyring is None:
            raise UsageError("a node without a cookie of its own cannot use another's")
        self._check_thread("Node.set_cookie()")
        self.keyring.set_cookie(NodeName.parse(node), cookie)

    def is_wanted(self, node: str, incarnation: int | None = None) -> bool:
        """Return whether a topology should connect to ``node``; False for an incarnation that has just left."""
        return self.links is not None and self.links.is_wanted(node, incarnation)

    async def joined(self, min_nodes: int, timeout_s: float) -> None:
        """Wait until enough other nodes are connected. Clients do not count.

        The groups, presences and registries of this node then know the entries of those nodes, unless one of them is
        blocked.

        Args:
            min_nodes: The number of other nodes to wait for.
            timeout_s: Maximum time to wait, in seconds.
        Raises:
            TimeoutError: Too few nodes are connected after ``timeout_s``. A node without a name raises this
                immediately, because no other node can join it.
            ConfigError: An argument is not a number.
        """
        if not isinstance(min_nodes, int | float) or not isinstance(timeout_s, int | float | None):
            given = f"{min_nodes!r} and {timeout_s!r}"
            raise ConfigError(f"joined takes a number of nodes and of seconds, as in joined(2, 30), not {given}")
        await let_others_run(self.scheduler)
        if min_nodes > 0 and self.links is None:
            raise TimeoutError("no other node can join one without a name: zc.run(main, name='shop@127.0.0.1', ...)")
        enough = asyncio.Event()

        def count_nodes(_: object = None) -> None:
            if len(self.nodes_without_clients()) >= min_nodes:
                enough.set()

        unwatch = self.watch_sessions(count_nodes)
        count_nodes()
        try:
            async with asyncio.timeout(timeout_s) as timeout:
                await enough.wait()
        except TimeoutError:
            reasons = "".join(f"; {reason}" for reason in self.reasons_to_be_alone())
            text = f"{len(self.nodes_without_clients())} of {min_nodes} nodes joined within {timeout_s} s{reasons}"
            raise TimeoutError(text) from None
        finally:
            unwatch()
        deadline_s = timeout.when()
        left_s = inf if deadline_s is None else deadline_s - self.scheduler.loop.time()
        await catch_up(self.scheduler, self.nodes_without_clients(), min(left_s, self.timing.catch_up_ms / 1000))

    def reasons_to_be_alone(self) -> list[str]:
        """Return a list of texts that explain why nodes are missing: which nodes were unreachable, and which topologies
        found no node.
        """
        problems = list(self.links.problems.items())[:PROBLEMS_MAX] if self.links else []
        asked = [getattr(topology, "nobody", None) for topology in self.topologies]
        nobody = [ask() for ask in asked if ask is not None]
        return [*(f"{peer}: {problem}" for peer, problem in problems), *filter(None, nobody)]

    def unreached_nodes(self) -> set[str]:
        """Return the names of the nodes that a topology has discovered, but that are not connected."""
        up = self.links.up if self.links else {}
        asked = [getattr(topology, "unreached", None) for topology in self.topologies]
        return {name for ask in asked if ask is not None for name in ask(up.keys())}

    def _may_find_nodes(self) -> bool:
        """Whether a topology has not answered yet, or expects a node that is not connected."""
        return self._is_searching() or bool(self.unreached_nodes())

    def _has_company(self) -> bool:
        return any(getattr(each, "_has_company", bool)() for each in self.topologies)

    def _has_untried_nodes(self) -> bool:
        return any(getattr(each, "is_joining", False) for each in self.topologies) or self._is_searching()

    def _is_searching(self) -> bool:
        return not all(getattr(each, "has_searched", True) for each in self.topologies)

    def watch(self, callback: Callable[[NodeEvent], None]) -> Callable[[], None]:
        """Call a function whenever a visible node connects or disconnects. Use it in code that is not a process, and so
        has no mailbox.

        Args:
            callback: A plain function that gets a ``NodeUp`` or a ``NodeDown``.
        Returns:
            A function without arguments that cancels the subscription.
        """
        unwatch = self.watch_sessions(callback)
        self._follow_strangers(callback)
        return unwatch

    def watch_sessions(self, callback: Callable[[NodeEvent], None]) -> Callable[[], None]:
        """``watch`` for the ``connected_nodes``."""
        return self._subscriptions.watch(callback)

    def _follow_strangers(self, subscriber: Pid | Callable[[NodeEvent], None]) -> None:
        if self._scheduler is not None:
            self._subscriptions.presume_up(subscriber, self._strangers())
            need_everybody(self._scheduler)

    def monitor_nodes(self, pid: Pid, flag: bool = True, *, node_type: NodeSelection = "visible") -> None:
        """Subscribe a process to ``NodeUp`` and ``NodeDown`` messages. Each call adds a subscription, so two calls
        deliver every message twice.

        Args:
            pid: A process of this node.
            flag: True, the default, subscribes. False ends all of the process's subscriptions with the same
                ``node_type``.
            node_type: Which nodes to report: ``"visible"``, the default, ``"hidden"`` or ``"all"``.
        Raises:
            ConfigError: There is no such node type, or the process belongs to another node.

        Source: net_kernel:monitor_nodes/2.
        """
        if not flag:
            self._subscriptions.unsubscribe(pid, node_type)
            return
        self.monitor_sessions(pid, node_type)
        if node_type != "hidden":
            self._follow_strangers(pid)

    def monitor_sessions(self, pid: Pid, node_type: NodeSelection = "visible") -> None:
        """``monitor_nodes`` for the ``connected_nodes``."""
        self._subscriptions.subscribe(self.scheduler, pid, node_type)

    def monitor_node(self, node: str, pid: Pid, flag: bool = True) -> None:
        """Send a process one ``NodeDown`` when a node goes down, or immediately if that node is unreachable. A monitor
        of this node itself never fires.

        Args:
            node: The name of the other node.
            pid: A process of this node.
            flag: True, the default, adds a monitor, and False removes one. Each monitor sends one message.
        Raises:
            ConfigError: The name is malformed, or the process belongs to another node.
            UsageError: This node has no name, or has not been started.

        Source: erlang:monitor_node/2.
        """
        connections = self._checked_connections(node)
        if not flag:
            self._monitors.remove(node, pid)
            return
        self._monitors.add(self.scheduler, node, pid)
        if node != self.name and node not in connections.up:
            connections.connect(node).add_done_callback(partial(self._on_monitored_dialled, node))

    def _on_monitored_dialled(self, node: str, is_up: asyncio.Future[bool]) -> None:
        if self.links and node not in self.links.up and not is_up.cancelled():
            self._monitors.fire(self.scheduler, node, nodedown_reasons.UNREACHABLE)

    def _checked_connections(self, node: str) -> PeerConnections:
        """Return the connections of this node, after a check that ``node`` is a node name."""
        NodeName.parse(node)
        self._check_thread("connecting to a node")
        if not self.links:
            raise UsageError("a node connects to others when it has a name and is started")
        return self.links

    def publish(self, topic: str, message: Any) -> None:
        """Send a best-effort gossip message to the subscribers on all other connected nodes. The message may be lost.
        For application messages, use ``PubSub`` or a ``Bus``.

        Args:
            topic: The topic that receivers have passed to ``Node.subscribe``.
            message: A small value that can be encoded.
        Raises:
            EncodeError: The message cannot be encoded.
            FrameTooLarge: The message is too large for gossip.
        """
        self._check_thread("Node.publish()")
        if self.gossip:
            self.gossip.publish(topic, message)

    def subscribe(self, topic: str, pid: Pid) -> None:
        """Subscribe a process to the gossip that other nodes send with ``Node.publish``. Each message arrives as
        ``Gossip(node, topic, message)``.

        Args:
            topic: The topic.
            pid: A process of this node.
        """
        self._check_thread("Node.subscribe()")
        if self.gossip:
            self.gossip.subscribe(topic, pid)
            need_everybody(self.scheduler)
