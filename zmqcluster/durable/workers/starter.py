"""Finds and starts the workers of one class, on a host or for a client.

A *layout* is the way in which workers are placed: each by itself (``NamedLayout``), or in groups that are called
*shards*. A node's *directory* holds the layout that is in force there. ``WorkerVia`` is a worker as the destination of
a message, and asks that layout. ``WorkerStarter`` starts a worker by it, and retries if it changes meanwhile.

A *client* is a node that runs no workers, and is no member of their cluster supervisor. It asks a peer that is one:

    client ──> a peer with these ``Workers`` ──> ``ensure``, on any node ──> the pid ──> the client's registry has it

The members therefore never count a client: not for placement, a quorum, or their shares of alarms and mail.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Any, Protocol

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import REGISTRIES
from zmqcluster.cluster.supervisor.handle import (
    NAME_FETCH_S,
    NAME_PAUSE_GROWTH,
    NAME_PAUSE_S,
    NAME_S_MAX,
    ClusterSupervisor,
    ManyOptions,
    start_each,
)
from zmqcluster.cluster.supervisor.protocol.placement import count_of
from zmqcluster.core import SLOW_STARTS_CAUSE, current_scheduler, hash64
from zmqcluster.durable.state.peer_requests import ask_any
from zmqcluster.errors import (
    CallTimeout,
    NoMember,
    NotExported,
    NotSaved,
    Overloaded,
    RemoteBusy,
    RemoteError,
    RemoteExit,
    RestartsExceeded,
    StartFailed,
)
from zmqcluster.exits import Crashed, Superseded
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_stand_in
from zmqcluster.network.protocol.replication.entries import PID
from zmqcluster.network.protocol.replication.keys import encode_key
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import ScopedKeys

Place = Pid | tuple[str, str]  # an instance; or the worker's address and the node of its shard, which starts it

START_S_MAX = 5.0  # timeout of one try to start a worker, unless ``timeout_s`` is an option
SHUTDOWN_S, MAX_RESTARTS, MAX_SECONDS = 5.0, 3, 5.0  # the defaults of ``ClusterSupervisor.ensure``
RETRY_PAUSE_S = 0.005  # before a start is retried, in another layout or with a newer state


class Layout(Protocol):
    """How one node finds and starts the workers of one kind.

    Attributes:
        shards: their number; 0 if each worker is placed by itself. The core then finds it in the registry.
    """

    shards: int

    @property
    def tables(self) -> list[dict[str, Pid] | None] | None:
        """The workers of this node by shard, in which the core looks first; always the same list. None: no shards."""

    def whereis(self, key: str) -> Place | None:
        """Return where to send a message; None: call ``start`` first. It may start a worker of this node."""

    def find(self, key: str) -> Pid | None:
        """Return the instance of a worker, as far as this node knows. It starts nothing."""

    def node_of(self, key: str) -> str | None:
        """Return the node of the worker or of its shard; None if neither runs."""

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        """Start the worker unless it runs, and wait for its ``init``. Raises as ``ClusterSupervisor.ensure``.

        With ``lazily`` it may return None as soon as ``whereis`` has a place at which a message starts the worker.
        """


class HasLayout(Protocol):
    """The part of a node's directory that senders need."""

    layout: Layout

    def follow(self, in_use: tuple[int, tuple[int, ...]], key: str) -> int: ...

    def refuses(self, key: str, timeout_s: float | None) -> int: ...


class LayoutChanged(NoMember):
    """Nothing was started, because these workers have another number of shards now. ``Workers`` retry."""


DIRECTORIES: ScopedKeys[HasLayout] = ScopedKeys("workers.directory:")  # by kind


def node_at(place: Place) -> str:
    return place[1] if isinstance(place, tuple) else place.node


class WorkerVia(RegistryVia):
    """The destination of a worker: ``scope`` is its kind. It equals the name that the worker has without shards."""

    __slots__ = ()

    def whereis(self) -> Place | None:  # type: ignore[override]
        directory = current_scheduler().node_local.get(DIRECTORIES[self.scope])
        return super().whereis() if directory is None else directory.layout.whereis(self.key)


register_stand_in(WorkerVia, RegistryVia)


class WorkerNames(ClusterRegistry):
    """The registry of a kind. With shards it lists those, but ``via`` and ``whereis`` still take a worker's key."""

    __slots__ = ()

    def via(self, key: str) -> WorkerVia:
        return WorkerVia(self.scope, key)

    def whereis(self, key: str) -> Pid | None:
        directory = current_scheduler().node_local.get(DIRECTORIES[self.scope])
        return super().whereis(key) if directory is None else directory.layout.find(key)


class WorkerStarter:
    """The settings of one ``Workers``, and the start of its workers.

    ``options`` are those of ``ClusterSupervisor.ensure``. The nodes of a simulation share this object, so it keeps
    nothing of one node.
    """

    def __init__(
        self,
        server: type[Any],
        supervisor: ClusterSupervisor,
        options: ManyOptions,
        max_awake: int | None,
        start_keys: tuple[str, ...] = (),
    ) -> None:
        self.server = server
        self.kind: str = server._durable.kind
        self.supervisor = supervisor
        self.options = options.copy()
        self.restart = self.options.setdefault("restart", "transient")
        self.restart_limit = options.get("max_restarts", MAX_RESTARTS), options.get("max_seconds", MAX_SECONDS)
        self.shutdown_s = options.get("shutdown_s", SHUTDOWN_S)
        self.max_awake = max_awake
        self.start_keys = start_keys  # the waker keeps these running
        self.named = NamedLayout(self)
        self.directory_key = DIRECTORIES[self.kind]

    @property
    def layout(self) -> Layout:
        """The layout in force on the running node."""
        directory = current_scheduler().node_local.get(self.directory_key)
        return self.named if directory is None else directory.layout

    async def start(self, key: str, limit_s: float | None = None, *, lazily: bool = False) -> Pid | None:
        """Start the worker, unless it runs. ``limit_s`` is the timeout of the call that needs it."""
        time = current_scheduler().loop.time
        timeout_s = START_S_MAX if limit_s is None else min(limit_s, START_S_MAX)
        began_s = time()
        left_s = timeout_s
        while True:
            try:
                return await self.layout.start(key, left_s, lazily=lazily)
            except LayoutChanged:
                pass
            except StartFailed as error:
                if not _was_stale(error.reason):
                    raise
            await asyncio.sleep(RETRY_PAUSE_S)
            left_s = began_s + timeout_s - time()
            if left_s <= 0:
                raise CallTimeout(WorkerVia(self.kind, key), timeout_s)

    async def start_many(self, keys: Iterable[str]) -> None:
        children = dict.fromkeys(keys, ())
        if self.layout is self.named and not node().is_client():
            name = partial(RegistryVia, self.kind)
            try:
                await self.supervisor.start_many(self.server, children, name=name, **self.options)
                return
            except ExceptionGroup as group:
                if group.subgroup(LayoutChanged) is None:
                    raise
        await start_each(self.start, children)

    def limit_of_wait(self, timeout_s: float | None) -> float | None:
        """Return how long a call with this timeout may wait for its worker to start."""
        return None if timeout_s is None else max(timeout_s, self.options.get("timeout_s", 0.0))


def _was_stale(reason: object) -> bool:
    """Return whether a start has failed because the state was forgotten or changed meanwhile, so another may succeed.

    ``init`` notices that when it reads rows. If it changes the state, the store refuses the commit that ends the start.
    """
    return isinstance(reason, Superseded) or (isinstance(reason, Crashed) and reason.kind == NotSaved.__name__)


class NamedLayout:
    """The ``Layout`` without shards: each worker is a child of the cluster supervisor, with a name in the registry."""

    shards = 0
    tables = None  # see ShardedLayout

    def __init__(self, starter: WorkerStarter) -> None:
        self._starter = starter
        self._registry = REGISTRIES[starter.kind]

    def find(self, key: str) -> Pid | None:
        scheduler = current_scheduler()
        try:
            names = scheduler.node_local[self._registry]
        except KeyError:
            names = replica_core(self._registry)
        entry = scheduler.live_entry(names.view, key if type(key) is str else encode_key(key))
        return None if entry is None else entry[PID]

    whereis = find

    def node_of(self, key: str) -> str | None:
        pid = self.find(key)
        return None if pid is None else pid.node

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        starter = self._starter
        name = RegistryVia(starter.kind, key)
        try_s = starter.options.get("timeout_s", timeout_s)
        if node().is_client():
            await start_remotely(name, key, try_s)
        else:
            await check_reachable(starter.kind, key, timeout_s)
            options: Any = {**starter.options, "timeout_s": try_s, "name": name}
            try:
                await starter.supervisor.ensure(key, starter.server, **options)
            except RestartsExceeded as error:
                if error.cannot_start:  # as with shards. The details of an error would not reach a client
                    raise StartFailed(starter.server.__name__, error.reason) from None
                raise
        return self.find(key)


async def check_reachable(kind: str, key: str, timeout_s: float) -> None:
    """Raise StateUnreachable if the state is in the memory of nodes that cannot be reached."""
    check = getattr(node().store, "check_reachable", None)
    if check is not None:
        await check(Key(kind, key), timeout_s)


START_FOR_CLIENT = "zmqcluster.workers:start_for_client"  # see supervisor.py
START_FOR_CALL = "zmqcluster.workers:start_for_call"


async def start_remotely(name: RegistryVia, key: str, timeout_s: float, *, is_for_call: bool = False) -> None:
    """Have a peer start a worker, and wait for ``name``, which is that of the worker or of its shard.

    Raises as ``ClusterSupervisor.ensure``, and NoMember at once if no peer can. The client takes the layout of that
    peer, and raises LayoutChanged if ``name`` is of another. The start for a call may be refused with Overloaded.
    """
    here = node()
    before = name.whereis()
    peers = here.nodes_without_clients()
    busy: Overloaded | None = None

    async def ask(peer: str) -> tuple[Any, Pid | None] | None:
        nonlocal busy
        try:
            in_use, pid = await _ask(peer, RegistryVia(name.scope, key), timeout_s, is_for_call)
        except RemoteBusy as error:
            busy = Overloaded(name, timeout_s, error.limit, SLOW_STARTS_CAUSE)
            return None
        except RemoteError as error:
            raise error.error or error from None
        return None if in_use is None else (in_use, pid)

    in_order = sorted(peers, key=lambda peer: hash64(f"{peer} {name.key}".encode()))
    answer = await ask_any(in_order, ask, skip_on=(NotExported, RemoteExit))  # the peer has no workers, or stops
    if answer.value is not None:
        in_use, pid = answer.value
        directory = current_scheduler().node_local.get(DIRECTORIES[name.scope])
        shards = 0 if name.key == key else count_of(name.key)
        if directory is not None and directory.follow(in_use, key) != shards:
            raise LayoutChanged
        return await _wait_for_name(name, pid, before)
    if busy is not None and is_for_call:
        raise busy
    if peers:
        why = f"{', '.join(peers)}: connected, but without these Workers, or stopping"
    else:
        why = "; ".join(here.reasons_to_be_alone()) or "it is connected to no node that could"
    raise NoMember(
        f"no node that runs the workers {name.scope!r} is up, and the client {here.name} runs none ({why}). "
        "Start one with the same cookie and topology: python -m zmqcluster node NAME --local --app MODULE:SUPERVISOR"
        " (in a Django project: python manage.py runnode --app MODULE:CLIENT)"
    )


async def _ask(peer: str, worker: RegistryVia, timeout_s: float, is_for_call: bool) -> tuple[Any, Pid | None]:
    """Ask one peer for the start. Return the layouts that it uses, or None if it is no host, and the worker's pid."""
    if is_for_call:
        in_use, found = await erpc.call(peer, START_FOR_CALL, worker.scope, worker.key, timeout_s, timeout_s=timeout_s)
        if type(found) is tuple:
            raise Overloaded(worker, timeout_s, *found)
        return in_use, found
    in_use, found = await erpc.call(peer, START_FOR_CLIENT, worker.scope, worker.key, timeout_s=timeout_s)
    return in_use, found


async def _wait_for_name(name: RegistryVia, pid: Pid | None, before: Pid | None) -> None:
    """Wait until the registry of this node has the worker. If it has ended again, the caller retries."""
    here = node()
    time = current_scheduler().loop.time
    began_s = time()
    pause_s = NAME_PAUSE_S
    while pid is not None:
        found = name.whereis()
        is_outdated = found != pid and found in (None, before)
        waited_s = time() - began_s
        if not is_outdated or waited_s >= NAME_S_MAX:
            return
        if waited_s >= NAME_FETCH_S and (here.terms(pid.node) or await here.connect(pid.node, timeout_s=NAME_S_MAX)):
            name.catch_up(pid.node)
        await asyncio.sleep(pause_s)
        pause_s *= NAME_PAUSE_GROWTH
