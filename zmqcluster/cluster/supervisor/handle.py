"""Distributed supervisor, whose children each run once in the cluster: ``ClusterSupervisor``.

    workers = ClusterSupervisor("finance.workers")       # in the children of a supervisor on each node, and as a handle
    worker = await workers.ensure("DON-7", DonationWorker, "DON-7", name=names.via("DON-7"))
    zakat = await worker.process(1000)

``ensure`` starts the child on the node that the distribution chooses for its id, or finds the running one. When that
node is lost, another node restarts the child within milliseconds of the nodedown. Until then a call to its name fails
with NoProcessError, ServerExited or NoConnectionError; a later call succeeds. A durable server restores its state; any
other loads it in ``init``. During a partition both sides run the child (split brain), unless the distribution is
``UniformQuorum``. When the partition heals, one of the two processes is stopped.

A child that exits is restarted on its node according to its ``restart``. After more than ``max_restarts`` within
``max_seconds`` it has failed: it stays in the list of children, and the other children are not affected.
"""

from __future__ import annotations  # some annotations name types that only a stub has

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, TypedDict, Unpack, cast, overload

from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import SUPERVISORS, replica_name
from zmqcluster.cluster.supervisor.make_spec import checked_id, make_spec
from zmqcluster.cluster.supervisor.protocol.caller_requests import HOPS_MAX
from zmqcluster.cluster.supervisor.protocol.child_record import WAITING, ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.child_requests import ChildFound, Ensure
from zmqcluster.cluster.supervisor.protocol.host_selection import HostProfile
from zmqcluster.cluster.supervisor.protocol.placement import Placement, Uniform
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildNotFound,
    ChildTerminated,
    FirstStartFailed,
    Redirect,
    RestartLimitReached,
    RetryLater,
)
from zmqcluster.cluster.supervisor.server import (
    MAX_CHILDREN,
    PREFIX,
    HostOptions,
    MailboxBarrier,
    SupervisorServer,
    Terminate,
    wait_until_joined,
)
from zmqcluster.core import call, current_scheduler, message, work_at
from zmqcluster.errors import (
    CallTimeout,
    ConfigError,
    MaxChildren,
    NoConnectionError,
    NoMember,
    NoProcessError,
    NoQuorum,
    RestartsExceeded,
    ServerExited,
    StartFailed,
)
from zmqcluster.exits import NameConflict
from zmqcluster.ids import Pid, Via
from zmqcluster.network.protocol.restart_policy import IGNORED
from zmqcluster.otp.backoff import Backoff, check_backoff
from zmqcluster.otp.child_spec import ChildSpec, Restart
from zmqcluster.runtime.current_node import connect
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.runtime.fairness import let_others_run, wait_until
from zmqcluster.runtime.process import is_alive, monitor, receive, spawn

if TYPE_CHECKING:
    from zmqcluster.otp.server.start_types import Init  # pyright: ignore[reportMissingModuleSource]


FinalReply = ChildFound | RestartLimitReached | FirstStartFailed | ChildTerminated | ChildNotFound

REPLICA_LOST = (NoProcessError, ServerExited, NoConnectionError)

NAME_S_MAX = 1.0  # how long ``ensure`` waits until this node knows the name of the child
NAME_FETCH_S = 0.01  # gossip is usually faster; after this time the name is fetched over the connection
NAME_PAUSE_S, NAME_PAUSE_GROWTH = 0.001, 1.5  # between two lookups; the wait overshoots by half at most
HOSTS_TRIED_MAX = 3  # nodes on which ``ensure`` starts a child before its caller gets the first error
CONFLICTS_MAX = 3  # attempts after a name conflict, while the holder's node gives no clear answer
CALLS_MAX = 100  # concurrent calls of ``start_many``
RETRY_S = 0.02  # delay before a retry, while a child is moving between nodes


@message(tag="children.state")
class ChildState(NamedTuple):
    """Describes a child of a ``ClusterSupervisor`` according to this node's replica, as returned by
    ``which_children(details=True)``.

    Attributes:
        id: The id of the child.
        node: The node on which the child runs, or ran last.
        state: The child's state, such as ``"running"`` or ``"failed"``.
        pid: The child's process, or None while it is not running.
        why: The last exit reason, if the child has failed or waits for a node that can start it. Otherwise empty.
    """

    id: str
    node: str
    state: str
    pid: Pid | None
    why: str


class EnsureOptions(TypedDict, total=False):
    """The options of ``ensure``, for type checkers; they are described there."""

    name: Via | str | None
    restart: Restart
    shutdown_s: float
    max_restarts: int
    max_seconds: float
    timeout_s: float


class ManyOptions(TypedDict, total=False):
    """The options of ``start_many``, for type checkers; they are described at ``ensure``."""

    restart: Restart
    shutdown_s: float
    max_restarts: int
    max_seconds: float
    timeout_s: float


class ClusterSupervisor:
    """A distributed supervisor, which runs each of its children on one node of the cluster. If a node is lost, its
    children fail over to the other nodes.

    List the object among the children of a supervisor to start this node's replica.

    Example::

        supervisor = zc.ClusterSupervisor("counters")
        await zc.Supervisor.start_link([supervisor])
        counter = await supervisor.ensure("visits", Counter, 0)

    Args:
        scope: The supervisor's name, which must be the same on all nodes that share its children.
        distribution: The placement strategy, which chooses the node of each child. It must be the same on all nodes.
            Defaults to ``Uniform()``.
        hosts: If False, this node runs no children and only calls them, as a web server does. Defaults to True.
        labels: This node's labels, such as ``["gpu", "eu"]``, for ``OnLabels`` and custom strategies. Defaults to none.
        weight: This node's share of the children, for ``LeastLoaded`` and ``UniformRandom``. A node with weight 2 gets
            twice as many children as a node with the default weight, 1.
        max_children: Maximum number of children on this node. Other nodes get the rest. By default there is no limit.
        redistribute: If True, running children move from this node to a node that joins, if the strategy chooses that
            node for them. Each child stops here and starts there, ten at a time. Defaults to False.
        backoff: A ``Backoff`` that delays the restarts of a child that crashes on this node. By default children
            restart immediately.
    Raises:
        ConfigError: An argument is invalid.
    """

    __slots__ = ("_host", "_key", "_name", "distribution", "scope")

    def __init__(
        self,
        scope: str,
        *,
        distribution: Placement | None = None,
        hosts: bool = True,
        labels: Iterable[str] = (),
        weight: int = 1,
        max_children: int | None = None,
        redistribute: bool = False,
        backoff: Backoff | None = None,
    ) -> None:
        self._name = replica_name(PREFIX, scope, "a cluster supervisor")
        self._key = SUPERVISORS[scope]
        self.scope = scope
        self.distribution = Uniform() if distribution is None else distribution
        if not callable(getattr(self.distribution, "choose", None)):
            raise ConfigError(f"{self!r}: distribution is an object with choose(child, members), not {distribution!r}")
        names = () if isinstance(labels, str) else tuple(labels)
        if isinstance(labels, str) or not all(isinstance(each, str) and each for each in names):
            raise ConfigError(f"{self!r}: labels is a list of non-empty strings, not {labels!r}")
        if type(weight) is not int or weight < 1:
            raise ConfigError(f"{self!r}: weight is an int of at least 1, not {weight!r}")
        if max_children is not None and (type(max_children) is not int or max_children < 0):
            raise ConfigError(f"{self!r}: max_children is None or an int of at least 0, not {max_children!r}")
        check_backoff(backoff)
        texts = {str.__str__(each) for each in names}  # another node may lack the member of a StrEnum
        profile = HostProfile(tuple(sorted(texts)), weight)
        self._host = HostOptions(hosts, profile, redistribute, max_children, backoff)

    @property
    def backoff(self) -> Backoff | None:
        """The delays between the restarts of a child that crashes on this node."""
        return self._host.backoff

    def child_spec(self, *, revives: bool = False) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.

        Args:
            revives: If True, ``ensure`` starts a child again after it has exceeded its restart limit, as ``Workers``
                does. Defaults to False.
        """
        host = replace(self._host, revives=revives)
        return ChildSpec(
            self._name, SupervisorServer, (self.scope, self.distribution, host), name=self._name, shutdown_s=None
        )

    @overload
    async def ensure[*Ts, S](
        self, child_id: str, server: type[Init[Callable[[*Ts], Any], S]], *args: *Ts, **options: Unpack[EnsureOptions]
    ) -> S: ...
    @overload
    async def ensure[S](
        self,
        child_id: str,
        server: type[Init[Callable[..., Any], S]],
        *args: Any,
        kwargs: Mapping[str, Any] | None,
        **options: Unpack[EnsureOptions],
    ) -> S: ...
    async def ensure(  # type: ignore[misc]  # mypy compares ``*args: Any`` with a TypeVarTuple
        self,
        child_id: str,
        server: type[Any],
        *args: Any,
        kwargs: Mapping[str, Any] | None = None,
        name: Via | str | None = None,
        restart: str = "permanent",
        shutdown_s: float = 5.0,
        max_restarts: int = 3,
        max_seconds: float = 5.0,
        timeout_s: float = 5.0,
    ) -> Any:
        """Start a child somewhere in the cluster, unless it is already running.

        A running child is left unchanged, whatever its arguments were. When the call returns, the child survives the
        loss of any one node, and its name resolves on this node, unless the child has been lost or terminated
        meanwhile.

        If this node's replica has just started, the call first waits until the replica has heard from the nodes that
        discovery lists, because one of them may run the child. ``timeout_s`` begins after that wait.

        Args:
            child_id: Identifies the child within this supervisor.
            server: The ``GenServer`` class. Every node that may run the child must have imported it.
            *args: The positional arguments for the server's ``init``, at every start and on every node.
            kwargs: The keyword arguments for the server's ``init``.
            name: A name in a registry, such as ``registry.via(key)``, or a local name. By default the child has none.
            restart: ``"permanent"``, the default, ``"transient"`` or ``"temporary"``, as for ``ChildSpec``. A temporary
                child does not fail over when its node is lost.
            shutdown_s: How long the child may take to stop before it is killed, in seconds. Defaults to 5.
            max_restarts: The number of restarts of this child allowed within ``max_seconds``. Defaults to 3.
            max_seconds: The period in which restarts are counted, in seconds. Defaults to 5.
            timeout_s: Maximum time to wait, in seconds. Defaults to 5.
        Returns:
            A handle to the server. If ``name`` is a name in a registry, the handle uses that name, and so survives
            restarts. Otherwise it uses the current pid.
        Raises:
            StartFailed: The child's first ``init`` failed, on three nodes if there are that many, or its name is taken,
                which takes one to three seconds to confirm. The child does not exist. The reason is that of the first
                node.
            RestartsExceeded: The child has exceeded its restart limit. Call ``terminate`` before you start it again.
            CallTimeout: No node answered in time, but the child may still start. This happens if the event loop is
                blocked on the node that must start the child, or on all the other nodes, one of which must store the
                child's record.
            ConfigError: An argument is invalid, or the class cannot be started on another node.
            EncodeError: The arguments cannot be encoded.
            MaxChildren: Every node already runs its ``max_children``.
            NoMember: No node that can run the child was found in time.
            NoQuorum: The strategy is ``UniformQuorum``, and this node is cut off from the majority.
            UsageError: The supervisor is not running on this node.
        """
        await let_others_run(current_scheduler())
        child_id, supervisor = checked_id(child_id), self._with_quorum()
        pid: Any = supervisor.requests.ensured_pid(child_id)
        if pid is not None and _has_unread_messages(supervisor):
            # One of them may say that the child's node is leaving, and the caller may already have seen the child exit.
            with suppress(CallTimeout, *REPLICA_LOST):  # a running child is still the best answer
                await call(self._name, MailboxBarrier(), timeout_s=timeout_s)
            pid = supervisor.requests.ensured_pid(child_id)
        if pid is None or _alive(pid) is None:
            spec = make_spec(child_id, server, args, kwargs, name, restart, shutdown_s, max_restarts, max_seconds)
            if supervisor.members.is_joining:
                await wait_until_joined(self.scope)
                supervisor = self._with_quorum()
            pid = await self._start(supervisor, child_id, spec, server.__name__, timeout_s)
        if name is None or isinstance(name, str):
            return server.at(pid)
        found = name.whereis()
        if found != pid and _is_behind(found, child_id, pid, supervisor):
            await _wait_for_name(name, child_id, pid, supervisor)
        return server.at(name)

    async def start_many[S](
        self,
        server: type[S],
        children: Mapping[str, tuple[Any, ...]],
        *,
        name: Callable[[str], Via] | None = None,
        **options: Unpack[ManyOptions],
    ) -> dict[str, S]:
        """Start many children of one class concurrently, except those that are already running.

        Args:
            server: The ``GenServer`` class.
            children: Maps each child's id to the arguments for its ``init``, as in ``{"DON-7": ("DON-7",)}``.
            name: A function that returns the name for a child's id, such as ``registry.via``. By default the children
                have no names.
            **options: ``restart``, ``shutdown_s``, ``max_restarts``, ``max_seconds`` and ``timeout_s``, as for
                ``ensure``.
        Returns:
            A dict that maps each id to a handle.
        Raises:
            ExceptionGroup: Some children did not start. The group has the error of ``ensure`` for each, with the
                child's id in a note. The other children are running.
        """
        await let_others_run(current_scheduler())  # there may be no children to wait for
        found: dict[str, S] = {}

        async def ensure(child_id: str, via: Via | None) -> None:
            found[child_id] = await self.ensure(child_id, cast(Any, server), *children[child_id], name=via, **options)

        await start_each(lambda child_id: ensure(child_id, None if name is None else name(child_id)), children)
        return {child_id: found[child_id] for child_id in children}

    async def terminate(self, child_id: str, *, timeout_s: float = 5.0) -> bool:
        """Stop a child permanently, wait until its process has exited, and return whether the child existed.

        Args:
            child_id: The id of the child.
            timeout_s: Maximum time to wait, in seconds. Defaults to 5.
        Raises:
            CallTimeout: No node answered in time. The child may still stop.
            NoQuorum: The strategy is ``UniformQuorum``, and this node is cut off from the majority, which may be
                running the child.
        """
        child_id = checked_id(child_id)
        await wait_until_joined(self.scope)
        self._with_quorum()
        _, answer = await self._request(lambda hops: Terminate(child_id), timeout_s)
        if self._supervisor().requests.ensured_pid(child_id) is not None:
            # Otherwise the next ``ensure`` would return the terminated process.
            await call(self._name, MailboxBarrier(), timeout_s=timeout_s)
        return isinstance(answer, ChildTerminated)

    @overload
    def which_children(self) -> list[tuple[str, str, str]]: ...
    @overload
    def which_children(self, *, details: Literal[True]) -> list[ChildState]: ...
    def which_children(self, *, details: bool = False) -> list[tuple[str, str, str]] | list[ChildState]:
        """Return a sorted list of all children in the cluster, according to this node's replica.

        The call blocks the event loop for a time that grows with the number of children. ``count`` is cheaper.

        Args:
            details: If True, each item is a ``ChildState``. By default it is a tuple ``(id, node, state)``.
        """
        return self._supervisor().requests.which_children(ChildState if details else None)

    def count(self) -> int:
        """Return the number of children in the cluster, according to this node's replica."""
        return self._supervisor().requests.count()

    def where(self, child_id: str) -> Pid | None:
        """Return the pid of a child according to this node's replica, or None while the child is not running.

        Args:
            child_id: The id of the child.
        """
        return _alive(self._supervisor().requests.whereis(child_id))

    def members(self) -> list[str]:
        """Return the connected nodes that run this supervisor, including this one, sorted."""
        return list(self._supervisor().members.nodes)

    def __repr__(self) -> str:
        return f"ClusterSupervisor({self.scope!r})"

    def _supervisor(self) -> ReplicatedSupervisor:
        return replica_core(self._key)

    def _with_quorum(self) -> ReplicatedSupervisor:
        """Return the core of this node. Raises NoQuorum if it may not change anything."""
        supervisor: ReplicatedSupervisor = current_scheduler().node_local.get(self._key) or self._supervisor()
        if supervisor.quorum is not None and not supervisor.has_quorum:
            count, size = len(supervisor.members.reached()), supervisor.quorum.size_now
            raise NoQuorum(supervisor.me.node, self.scope, count, size)
        return supervisor

    async def _start(
        self, supervisor: ReplicatedSupervisor, child_id: str, spec: ReplicatedChildSpec, server: str, timeout_s: float
    ) -> Pid:
        """Return the pid of the child, which starts unless it runs. Raises as ``ensure``."""
        scheduler = current_scheduler()
        deadline_s = scheduler.loop.time() + timeout_s
        node = supervisor.requests.node_to_ask(child_id)
        hops = int(node != scheduler.node)
        if hops and ((connection := scheduler.connection_to(node)) is None or connection.state != "up"):
            node, hops = scheduler.node, 0
        answer: Any
        try:
            try:
                answer = await call((self._name, node), Ensure(child_id, spec, hops), timeout_s=timeout_s)
            except REPLICA_LOST:
                answer = RetryLater()
            if type(answer) is ChildFound:  # nearly always
                return answer.pid
            answer = await self._final_answer(child_id, spec, deadline_s, node, hops, answer)
        except CallTimeout:
            if self._supervisor().requests.next_host(child_id, spec, []) is None:
                problem = f"no member can run the child {child_id!r} of {self.scope!r}: {self.distribution!r}"
                raise NoMember(f"{problem} chooses none, or all have hosts=False") from None
            raise
        match answer:
            case RestartLimitReached():
                error = RestartsExceeded(child_id, answer.max_restarts, answer.max_restarts_ms / 1000)
                raise await _with_reason(error, supervisor)
            case FirstStartFailed() if (limit := _limit_of(answer.reason)) is not None:
                raise MaxChildren(limit)
            case FirstStartFailed():
                raise StartFailed(server, answer.reason)
        return cast(ChildFound, answer).pid

    async def _final_answer(
        self, child_id: str, spec: ReplicatedChildSpec, deadline_s: float, node: str, hops: int, answer: Any
    ) -> FinalReply:
        """Continue after the first ``answer``. If the start fails on the chosen node, try the next: it may differ."""
        time = current_scheduler().loop.time
        node, answer = await self._request_start(child_id, spec, deadline_s, node, hops, answer)
        first, tried = answer, [node]
        while isinstance(answer, FirstStartFailed) and _may_start_elsewhere(answer.reason):
            has_next = len(tried) < HOSTS_TRIED_MAX or _limit_of(answer.reason) is not None
            next_host = self._supervisor().requests.next_host(child_id, spec, tried) if has_next else None
            if next_host is None or deadline_s <= time():
                return cast(FinalReply, first)
            node, answer = await self._request_start(child_id, spec, deadline_s, next_host, HOPS_MAX)
            tried.append(next_host)
        return cast(FinalReply, answer)

    async def _request_start(
        self, child_id: str, spec: ReplicatedChildSpec, deadline_s: float, node: str, hops: int, answer: Any = None
    ) -> tuple[str, FinalReply]:
        """As ``_request``. If a process on another node has the name, ask there before giving up.

        That process may be this child, which has no record until its init has returned.
        """
        request = partial(Ensure, child_id, spec)
        time, tries_left = current_scheduler().loop.time, CONFLICTS_MAX
        while True:
            node, final = await self._request(request, deadline_s - time(), node, hops, answer)
            holder, tries_left = _node_with_name(final, spec), tries_left - 1
            if holder is None or holder == node:
                return node, final
            reply = await self._ask_once(holder, request(0), max(deadline_s - time(), 0.0))
            if isinstance(reply, ChildFound):
                return holder, reply
            is_foreign = isinstance(reply, Redirect | ChildNotFound) and spec.name.whereis() is not None
            if is_foreign or not tries_left:
                return node, final
            hops, answer = HOPS_MAX, None  # the name may be free by now

    async def _ask_once(self, node: str, request: Ensure, timeout_s: float) -> Any:
        """Return the answer of the replica on ``node``; ChildNotFound: it has none; RetryLater: it is not reached."""
        members = self._supervisor().members
        if node != members.me.node and node not in members.sessions:
            return RetryLater()
        try:
            return await call((self._name, node), request, timeout_s=timeout_s)
        except NoProcessError:
            return ChildNotFound()
        except REPLICA_LOST:
            return RetryLater()

    async def _request(
        self,
        request: Callable[[int], Any],
        timeout_s: float,
        node: str | None = None,
        hops: int = 0,
        answer: Any = None,
    ) -> tuple[str, FinalReply]:
        """Call the replica of ``node``, by default this one, then those it refers to, until one gives a final answer.

        Return the answering node and its answer. ``answer`` is the reply of ``node``, if it was already called.
        """
        scheduler = current_scheduler()
        deadline_s = scheduler.loop.time() + timeout_s
        node, is_known, left_s = node or scheduler.node, False, timeout_s
        while answer is not None or left_s > 0:
            try:
                answer = answer or await call((self._name, node), request(hops), timeout_s=left_s)
            except REPLICA_LOST:
                self._supervisor()  # raises UsageError if no replica runs on this node any more
                answer = RetryLater()  # that node is going down; the local replica will soon detect it
            if isinstance(answer, Redirect):
                node, hops, is_known = answer.node, hops + 1, True
                connect_s = min(current_node().timing.round_trip_ms / 1000, left_s)  # usually enough to connect
                if not await connect(node, timeout_s=connect_s):
                    await asyncio.sleep(RETRY_S)
                    node = scheduler.node  # the referring node sees other members; ``hops`` ends the loop
            elif isinstance(answer, RetryLater) or (isinstance(answer, ChildNotFound) and node != scheduler.node):
                await asyncio.sleep(RETRY_S)  # our replica knew the child; that one has ended it, or has just started
                node, hops = scheduler.node, 0
            elif isinstance(answer, ChildNotFound) and is_known:
                return node, ChildTerminated()  # an earlier request ended the child, and its answer was lost
            else:
                return node, answer
            self._with_quorum()
            answer, left_s = None, deadline_s - scheduler.loop.time()
        raise CallTimeout(self, timeout_s)


async def _with_reason(error: RestartsExceeded, supervisor: ReplicatedSupervisor) -> RestartsExceeded:
    """Add why the child is down. Its node reports that to all members just after its reply to the caller."""
    requests, child_id = supervisor.requests, error.child
    limit_s = current_node().timing.round_trip_ms / 1000
    await wait_until(lambda: bool(requests.problem_of(child_id)) or requests.has_ended(child_id), limit_s)
    if reason := requests.problem_of(child_id):
        error.with_details(reason=reason, cannot_start=supervisor.table.children[child_id].state == WAITING)
    return error


def _limit_of(reason: Any) -> int | None:
    """Return the ``max_children`` of a node that did not start a child because of it."""
    match reason:
        case (str(what), int(limit)) if what == MAX_CHILDREN:
            return limit
    return None


def _node_with_name(answer: FinalReply, spec: ReplicatedChildSpec) -> str | None:
    """Return the node of the process that has the name of ``spec`` in a registry, if that made the first start fail."""
    match answer:
        case FirstStartFailed(NameConflict(winner=Pid(node=node))) if not isinstance(spec.name, str | None):
            return node
    return None


def _may_start_elsewhere(reason: Any) -> bool:
    """Whether the first start failed for a reason that may be specific to the node."""
    return reason != IGNORED and not isinstance(reason, NameConflict)


def _alive(pid: Pid | None) -> Pid | None:
    """Return the pid, unless it is a local process that has exited: the replica learns that only in its next turn."""
    scheduler = current_scheduler()
    return None if pid is None or (pid.node == scheduler.node and not scheduler.is_alive(pid)) else pid


def _has_unread_messages(supervisor: ReplicatedSupervisor) -> bool:
    """Whether messages wait in the mailbox of this node's replica."""
    _, _, messages_count = work_at(supervisor.me)
    return messages_count > 0


def _is_behind(found: object, child_id: str, pid: Pid, supervisor: ReplicatedSupervisor) -> bool:
    """Whether the lookup ``found`` is stale: the name has no holder, or one on a node that the child has left."""
    if isinstance(found, Pid) and found != pid:
        return found.node not in supervisor.members.accepting or supervisor.requests.may_move_from(found.node, child_id)
    return found is None


async def start_each(start: Callable[[str], Awaitable[object]], ids: Collection[str]) -> None:
    """Await ``start`` for each id, many at a time. Raises as ``ClusterSupervisor.start_many``."""
    problems: list[Exception] = []
    waiting = iter(ids)

    async def start_next() -> None:
        for child_id in waiting:
            starting = start(child_id)  # an error here is the caller's, not the child's
            try:
                await starting
            except Exception as problem:
                problem.add_note(f"child {child_id!r}")
                problems.append(problem)

    await asyncio.gather(*(start_next() for _ in range(min(CALLS_MAX, len(ids)))))
    if problems:
        raise ExceptionGroup(f"{len(problems)} of {len(ids)} children did not start", problems)


async def _wait_for_name(name: Via, child_id: str, pid: Pid, supervisor: ReplicatedSupervisor) -> None:
    """Wait until this node knows that the child ``pid`` has ``name``, or that it was terminated."""
    scheduler = current_scheduler()  # if the node has crashed, there is no current one in ``finally``
    loop = scheduler.loop
    began_s, pause_s = loop.time(), NAME_PAUSE_S
    watcher: Pid | None = None
    try:
        while _is_behind(name.whereis(), child_id, pid, supervisor):
            waited_s = loop.time() - began_s
            if waited_s >= NAME_S_MAX:
                return
            if waited_s >= NAME_FETCH_S:
                if supervisor.requests.has_ended(child_id):  # maybe in the life before, so the process is asked too
                    watcher = watcher or spawn(_watch, pid)
                    if not is_alive(watcher):
                        return
                if isinstance(name, RegistryVia):
                    name.catch_up(pid.node)
            await asyncio.sleep(pause_s)
            pause_s *= NAME_PAUSE_GROWTH
    finally:
        if watcher is not None:
            scheduler.deliver(watcher, None)


async def _watch(pid: Pid) -> None:
    """Exit with ``pid``, or at any message. A separate process, because the caller of ``ensure`` may be a task."""
    monitor(pid)
    await receive()
