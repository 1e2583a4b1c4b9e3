"""Strongly consistent process registry: ``StrongRegistry``.

    leaders = StrongRegistry("leaders", voters=["app@app-0.app", "app@app-1.app", "app@app-2.app"])     # on each node
    token = await leaders.register("scheduler", wait=True)       # returns when this process holds the name
    await db.execute("... WHERE fence <= $1", token)             # the resource refuses an older holder

At most one live process of the cluster holds a name, also during a partition: a majority of the voters decides. A node
that loses the majority stops the holders of its names before others can acquire them. It refuses requests where
``ClusterRegistry`` stays available; docs/servers/cluster-registry.md says when to use which.
"""

from asyncio import CancelledError
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any, cast

from zmqcluster.cluster.map_replica import stale_names
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import STRONG_REGISTRIES, replica_name
from zmqcluster.cluster.shared_keys import check_shared_key
from zmqcluster.cluster.strong_registry.protocol.held_names import HeldNames
from zmqcluster.cluster.strong_registry.protocol.lease_messages import lock_name
from zmqcluster.cluster.strong_registry.server import PREFIX, ClaimWithdrawn, StrongRegistryServer, Ticket
from zmqcluster.core import current_scheduler, encode, message
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Destination, NodeName, Pid
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.protocol.replication.entries import PID, VALUE
from zmqcluster.network.protocol.replication.keys import Key, decode_key, encode_key
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.server.callbacks import maybe_await
from zmqcluster.otp.server.start import start_server
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.process import is_duration, send

TIMEOUT_S_MAX = 1e9  # 30 years; a longer or infinite timeout is clamped to this

_tickets = count(1)


@message(tag="strong.via")
@dataclass(frozen=True, slots=True)
class StrongVia:
    """Destination: the process that holds ``key`` in ``scope``, resolved at each use; see ``Via``."""

    scope: str
    key: Any
    wait: bool = False
    is_cluster_wide = True  # it means the same process on every node

    def whereis(self) -> Pid | None:
        return StrongRegistry(self.scope).whereis(self.key)

    def check_registrable(self) -> None:
        check_shared_key(self.key)

    async def register(self, pid: Pid) -> None:
        await StrongRegistry(self.scope)._claim("register", encode_key(self.key), _holder(pid), None, None, self.wait)

    async def unregister(self, pid: Pid) -> None:
        await StrongRegistry(self.scope).unregister(self.key, pid)


@dataclass(frozen=True, slots=True)
class StrongRegistryState:
    """What a node knows of a strong registry, for readiness probes.

    Attributes:
        voters: the nodes that vote.
        heard: the voters that have answered recently; registering a name needs a majority.
        silent_s: how much longer this node's voter stays silent, because it has just started.
        names: the names that processes of this node hold, with their fencing tokens.
    """

    voters: tuple[str, ...]
    heard: tuple[str, ...]
    silent_s: float
    names: dict[Any, int]

    @property
    def has_majority(self) -> bool:
        """Whether this node can register names."""
        return len(self.heard) > len(self.voters) // 2


class StrongRegistry:
    """Provides process names and locks that are never held twice, even during a network partition, because a majority
    of nodes decides.

    List the object among the children of a supervisor to start this node's replica.

    A key is a value that can be encoded, such as a string or a tuple, but no instance of your own class with several
    fields. Keys are compared exactly, so 1, 1.0 and True are three different keys.
    Methods raise ``UsageError`` on a node where the registry is not running. All arguments except ``scope`` are used
    only when the replica starts.

    Example::

        locks = zc.StrongRegistry("locks", voters=["a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"])
        await zc.Supervisor.start_link([locks])
        async with locks.lock("payroll") as token:
            await run_payroll(token)

    Args:
        scope: The name of the registry. A node may run several registries.
        voters: The full names of 3 or 5 nodes. The list must be the same on all nodes, and must come from your
            configuration, because a node cannot know which other nodes exist. By default this node votes alone, and
            refuses requests once it connects to another node.
        watchdog: If True, the default, exit the operating system process with status 75 when the node's lease expires
            while its event loop is blocked, because nothing else can then stop the holders. Heartbeats renew the lease
            for ``hung_ms`` of the node's ``Timing``.
        backend: An ``Etcd`` cluster that decides instead of voters. It must be the same on all nodes.
    Raises:
        ConfigError: An argument is invalid, or both ``voters`` and ``backend`` are given.
    """

    __slots__ = ("_key", "_name", "_options", "_voters", "scope")

    def __init__(
        self, scope: str, *, voters: Iterable[str] = (), watchdog: bool = True, backend: Etcd | None = None
    ) -> None:
        self._name = replica_name(PREFIX, scope, "a registry")
        self._key = STRONG_REGISTRIES[scope]
        self.scope = scope
        if isinstance(voters, str):
            raise ConfigError(f"{self!r}: voters is a list of node names, not {voters!r}")
        self._voters = tuple(str(NodeName.parse(voter)) for voter in voters)
        if len(set(self._voters)) != len(self._voters):
            raise ConfigError(f"{self!r}: a node has one vote, but voters lists one twice: {list(self._voters)}")
        if backend is not None and not isinstance(backend, Etcd):
            raise ConfigError(f"{self!r}: backend is an Etcd(endpoints), not {backend!r}")
        if backend is not None and self._voters:
            raise ConfigError(f"{self!r}: it takes voters or a backend, not both: etcd decides alone")
        self._options: dict[str, Any] = {"watchdog": bool(watchdog), "backend": backend}

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        return ChildSpec(self._name, StrongRegistryServer, (self.scope, self._voters), self._options, name=self._name)

    async def start_link(self) -> StrongRegistry:
        """Start this node's replica without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
        """
        await start_server(StrongRegistryServer, (self.scope, self._voters), self._options, name=self._name, link=True)
        return self

    # --- write: a majority decides

    def register(
        self, key: Any, pid: Pid | None = None, value: Any = None, *, wait: bool = False, timeout_s: float | None = None
    ) -> Coroutine[Any, Any, int]:
        """Register a process under a name that no other process in the cluster can hold at the same time.

        If the process's node loses the majority, the process gets the exit signal ``NameLost``, and is killed a moment
        later.

        Args:
            key: The name, such as a string or a tuple.
            pid: The process. Defaults to the current process.
            value: A value that ``lookup`` returns together with the pid. Defaults to None.
            wait: If True, wait until the name is free instead of raising ``AlreadyRegistered``. Defaults to False.
            timeout_s: Maximum time to wait, in seconds. The default is a few seconds longer than the time for which a
                voter stays silent after its start. With ``wait``, there is no limit by default.
        Returns:
            A fencing token, which is greater than the token of every earlier holder of the name.
        Raises:
            AlreadyRegistered: Another process holds the name.
            NoQuorum: No majority of the voters answered in time. The process does not hold the name.
            VotersDiffer: Another node has a different list of voters.
            ConfigError: The key contains an instance of your own class that has several fields.
            EncodeError: The key or the value cannot be encoded.
            NoProcessError: The process has exited.
            NoConnectionError: The process's node is unreachable.
        """
        check_shared_key(key)
        encode(value)
        return self._claim("register", encode_key(key), _holder(pid), timeout_s, value, wait)

    def unregister(self, key: Any, pid: Pid | None = None) -> Awaitable[None]:
        """Release a name, and wait until other processes can acquire it. The call must be awaited.

        Args:
            key: The name.
            pid: The process. Defaults to the current process.
        Raises:
            NotRegistered: The process does not hold the name.
            NoQuorum: The process no longer holds the name, but others can acquire it only a few seconds later.
        """
        holder = _holder(pid)
        return self._call("unregister", holder.node, (encode_key(key), holder))

    async def locate(self, key: Any, *, timeout_s: float | None = None) -> tuple[Pid, int] | None:
        """Ask a majority of the voters who holds a name. The lookup is linearizable: it sees every registration that
        returned before it began.

        Args:
            key: The name.
            timeout_s: Maximum time to wait, in seconds. The default is the same as for ``register``.
        Returns:
            The holder's pid and its fencing token, or None if no process holds the name.
        Raises:
            NoQuorum: No majority of the voters answered in time.
            VotersDiffer: Another node has a different list of voters, so a retry may not help.
        """
        found = await self._call("locate", current_scheduler().node, (encode_key(key), _ms(timeout_s)))
        return None if found is None else tuple(found)

    # --- locks: names in a separate namespace

    def lock(self, key: Any, *, wait: bool = True, timeout_s: float | None = None) -> AbstractAsyncContextManager[int]:
        """Hold a cluster-wide lock for the duration of an ``async with`` block.

        If this node loses the majority, the current process gets the exit signal ``NameLost``, and is killed a moment
        later.

        Args:
            key: The name of the lock.
            wait: If True, the default, wait until the lock is free.
            timeout_s: Maximum time to wait, in seconds. With ``wait``, there is no limit by default.
        Returns:
            An async context manager whose value is the lock's fencing token.
        Raises:
            AlreadyRegistered: Another process holds the lock, and ``wait`` is False or the timeout has expired.
            NoQuorum: No majority of the voters answered in time.
            VotersDiffer: Another node has a different list of voters, so a retry may not help.
        """
        check_shared_key(key)
        return self._hold_lock(lock_name(key), current_pid(), wait, timeout_s)

    @asynccontextmanager
    async def _hold_lock(self, name: Key, me: Pid, wait: bool, timeout_s: float | None) -> AsyncIterator[int]:
        ticket = _new_ticket()
        token = await self._claim("register", name, me, timeout_s, None, wait, ticket=ticket)
        try:
            yield token
        finally:
            send((self._name, me.node), ClaimWithdrawn(me, ticket))  # lost if the registry has ended, and the lock too

    async def trans[T](
        self, key: Any, function: Callable[[], Awaitable[T] | T], *, wait: bool = True, timeout_s: float | None = None
    ) -> T:
        """Call a function while the current process holds a cluster-wide lock, and return the function's result.

        Args:
            key: The name of the lock.
            function: A plain or async function without arguments.
            wait: If True, the default, wait until the lock is free.
            timeout_s: Maximum time to wait, in seconds. With ``wait``, there is no limit by default.
        Raises:
            AlreadyRegistered: Another process holds the lock, and ``wait`` is False or the timeout has expired.
            NoQuorum: No majority of the voters answered in time.
            VotersDiffer: Another node has a different list of voters, so a retry may not help.

        Source: global:trans.
        """
        async with self.lock(key, wait=wait, timeout_s=timeout_s):
            return cast(T, await maybe_await(function()))

    def set_lock(
        self, key: Any, requester: Any = None, *, wait: bool = True, timeout_s: float | None = None
    ) -> Coroutine[Any, Any, int]:
        """Acquire a cluster-wide lock for the current process, until it calls ``del_lock`` or exits.

        The lock is reentrant: a process must release it as many times as it has acquired it.

        Args:
            key: The name of the lock.
            requester: Processes of this node that pass the same value share the lock, which is free when all of them
                have released it or exited. By default the lock is not shared.
            wait: If True, the default, wait until the lock is free.
            timeout_s: Maximum time to wait, in seconds. With ``wait``, there is no limit by default.
        Returns:
            The lock's fencing token.
        Raises:
            AlreadyRegistered: Another process holds the lock, and ``wait`` is False or the timeout has expired.
            NoQuorum: No majority of the voters answered in time.
            VotersDiffer: Another node has a different list of voters, so a retry may not help.

        Source: global:set_lock, where processes of different nodes may share a lock too.
        """
        check_shared_key(key)
        asked_by = None if requester is None else encode_key(requester)
        return self._claim("set_lock", lock_name(key), current_pid(), timeout_s, asked_by, wait)

    def del_lock(self, key: Any, requester: Any = None) -> Awaitable[None]:
        """Undo one ``set_lock`` of the current process. The call must be awaited.

        Args:
            key: The name of the lock.
            requester: The ``requester`` that was passed to ``set_lock``. Defaults to None.
        Raises:
            NotRegistered: The current process does not hold the lock.
        """
        me = current_pid()
        asked_by = None if requester is None else encode_key(requester)
        return self._call("del_lock", me.node, (lock_name(key), me, asked_by))

    # --- read: this node's memory

    def lookup(self, key: Any) -> tuple[Pid, Any] | None:
        """Return the pid and the value that are registered under a name, or None. The answer comes from this node's
        replica, so it needs no network traffic, but may be slightly out of date. For a confirmed answer, use
        ``locate``.

        Args:
            key: The name.
        """
        entry = current_scheduler().live_entry(self._held().view, encode_key(key))
        return None if entry is None else (entry[PID], entry[VALUE])

    def whereis(self, key: Any) -> Pid | None:
        """Return the pid that is registered under a name according to this node's replica, or None.

        Args:
            key: The name.
        """
        found = self.lookup(key)
        return None if found is None else found[0]

    def via(self, key: Any, *, wait: bool = False) -> StrongVia:
        """Return a name in a form that is accepted as a destination, and as the ``name=`` of a server.

        Args:
            key: The name.
            wait: If True, a server that is started under this name waits until the name is free. Defaults to False.
        """
        return StrongVia(self.scope, key, wait)

    def keys(self, pid: Pid | None = None) -> list[Any]:
        """Return a list of the names that a process holds, according to this node's replica. The time grows with the
        number of names.

        Args:
            pid: The process. Defaults to the current process.
        """
        holder = current_pid() if pid is None else pid
        held = self._held()
        stale = stale_names(held, held.view)
        return [decode_key(name) for name, entry in held.view.items() if entry[PID] == holder and name not in stale]

    def count(self) -> int:
        """Return the number of registered names, according to this node's replica."""
        held = self._held()
        return len(held.view) - len(stale_names(held, held.view))

    def state(self) -> StrongRegistryState:
        """Return this node's view of the registry: the voters, which of them answer this node, and the names that this
        node holds.
        """
        held = self._held()
        strong, now_ms = held.strong, current_scheduler().lease_clock_ms()
        silent_ms = 0 if strong.voter is None else max(0, strong.voter.silent_until_ms - now_ms)
        names = {decode_key(name): claim.token for name, claim in strong.claims.held.items() if name in held.view}
        return StrongRegistryState(strong.leases.voters, tuple(strong.leases.heard(now_ms)), silent_ms / 1000, names)

    def __repr__(self) -> str:
        return f"StrongRegistry({self.scope!r})"

    # --- internal

    def _held(self) -> HeldNames:
        return replica_core(self._key)

    async def _claim(
        self, method: str, name: Key, holder: Pid, timeout_s: float | None, *rest: Any, ticket: Ticket | None = None
    ) -> int:
        """Claim ``name`` at the replica of the node of ``holder``. A caller that gives up withdraws the claim."""
        await let_others_run(current_scheduler())
        ticket = ticket or _new_ticket()
        try:
            token = await self._call(method, holder.node, (name, holder, *rest, _ms(timeout_s), ticket))
        except CancelledError:
            # Sent in the name of the caller, to follow its claim. A full connection must not keep the name taken.
            current_scheduler().deliver_internal(None, (self._name, holder.node), ClaimWithdrawn(holder, ticket))
            raise
        return cast(int, token)

    def _call(self, method: str, node: str, arguments: tuple[Any, ...]) -> Awaitable[Any]:
        """Call the replica on ``node``. It answers in time, so the call has no timeout of its own."""
        scheduler = current_scheduler()
        dest: Destination = (self._name, node)
        if node == scheduler.node:
            dest = self._name
            replica_core(self._key)
        return scheduler.call(dest, arguments, None, method)


def _holder(pid: Pid | None) -> Pid:
    """Return ``pid``, or the running process. Raises ConfigError if it is not a pid."""
    if pid is None:
        return current_pid()
    if not isinstance(pid, Pid):
        raise ConfigError(f"a name is held by a pid, not by {pid!r}")
    return pid


def _new_ticket() -> Ticket:
    return current_scheduler().node, next(_tickets)


def _ms(timeout_s: float | None) -> int | None:
    """Return a timeout in ms. Raises ConfigError if it is not a duration."""
    if timeout_s is None:
        return None
    if not is_duration(timeout_s):
        raise ConfigError(f"timeout_s is a number of seconds or None, not {timeout_s!r}")
    return int(min(timeout_s, TIMEOUT_S_MAX) * 1000)
