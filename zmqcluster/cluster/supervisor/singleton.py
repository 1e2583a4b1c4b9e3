"""Singleton: a server that runs once in the cluster, listed in the supervisor of every node.

    children = [names, workers, zc.Singleton(workers, "scheduler", Scheduler, name=names.via("scheduler"))]

When a node has heard from its peers (see server.py), it ensures the child, and retries until that succeeds. From then
on the cluster supervisor keeps it running on some node, with the class and arguments that this node lists: see
singleton_listings.py.
Source: the ``highlander`` library for Elixir.

No caller would start a singleton again after it has exceeded its restart limit, so it is retried with a backoff. The
nodes that list it do that, and not its owner, which may be lost: a child's record does not say that it is a singleton.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Any, Unpack

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor, EnsureOptions
from zmqcluster.cluster.supervisor.make_spec import checked_id, make_spec
from zmqcluster.cluster.supervisor.protocol.child_record import FAILED, ReplicatedChildSpec
from zmqcluster.cluster.supervisor.server import RetryFailed
from zmqcluster.cluster.supervisor.singleton_listings import ListingChanged, OwnListing, own_listings
from zmqcluster.core import Continue, LocalMessage, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ClusterError, ConfigError, EncodeError, RestartsExceeded
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.restart_policy import PAUSE_MS_MAX
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.process import send_after

RETRY_S = 1.0
CHECK_S = 1.0
BACKOFF = Backoff(first_s=RETRY_S, max_s=PAUSE_MS_MAX / 1000)

log = logging.getLogger("zmqcluster.cluster")


class CheckSingleton(LocalMessage):
    """Time to look whether the child has failed."""


class SingletonStarter(GenServer):
    """Ensures the child, and then retries it whenever it has failed."""

    def init(self, singleton: Singleton, scope: str) -> Continue:
        self._child_id = checked_id(singleton.id)
        self._scope = scope
        self._pause_s: float | None = None
        self._healthy_s = 0.0  # since the last failure
        with suppress(ConfigError, EncodeError):  # ``ensure`` reports these
            self._list(singleton._spec())
        return Continue(singleton)

    def _list(self, spec: ReplicatedChildSpec) -> None:
        """List the singleton on this node for as long as this process lives."""
        scheduler = current_scheduler()
        listings = own_listings(self._scope)

        def tell_replica() -> None:
            if (supervisor := scheduler.node_local.get(SUPERVISORS[self._scope])) is not None:
                scheduler.deliver(supervisor.me, ListingChanged(self._child_id))

        def unlist(_: Pid) -> None:
            listings.pop(self._child_id, None)
            tell_replica()

        listings[self._child_id] = OwnListing(spec)
        at_end(current_pid(), "singleton", unlist)
        tell_replica()

    async def handle_continue(self, value: Any) -> None:
        await _ensure_until_it_exists(value)
        self._check()

    def handle_info(self, message: Any) -> None:
        if isinstance(message, CheckSingleton):
            self._check()

    def _check(self) -> None:
        supervisor = current_scheduler().node_local.get(SUPERVISORS[self._scope])
        record = None if supervisor is None else supervisor.table.children.get(self._child_id)
        if supervisor is None or record is None or record.state != FAILED:
            self._healthy_s += CHECK_S
            send_after(CHECK_S, current_pid(), CheckSingleton())
            return
        self._pause_s = BACKOFF.after_s(None if BACKOFF.is_over(self._healthy_s) else self._pause_s)
        self._healthy_s = 0.0
        log.warning("the singleton %r of %r has failed; retrying in %g s", record.id, self._scope, self._pause_s)
        send_after(self._pause_s, supervisor.me, RetryFailed(record))
        send_after(self._pause_s + CHECK_S, current_pid(), CheckSingleton())


async def _ensure_until_it_exists(singleton: Singleton) -> None:
    has_warned = False
    while True:
        try:
            await singleton.ensure()
        except ConfigError:
            raise
        except RestartsExceeded:
            return
        except ClusterError as problem:
            if not has_warned:
                log.warning("%r has not started; retrying: %s", singleton, problem)
            has_warned = True
            await asyncio.sleep(RETRY_S)
        else:
            return


class Singleton:
    """Runs one instance of a server in the cluster. List it among the children of a supervisor on every node.

    Each node starts the server unless it is already running, and retries with a backoff if the server has failed.

    Example::

        supervisor = zc.ClusterSupervisor("singletons")
        await zc.Supervisor.start_link([supervisor, zc.Singleton(supervisor, "visits", Counter, 0)])

    Args:
        workers: The ``ClusterSupervisor`` that runs the server. List it before the singleton.
        child_id: The server's id in that supervisor.
        server: The ``GenServer`` class.
        *args: The arguments for the server's ``init``.
        **options: Keyword arguments for ``ClusterSupervisor.ensure``, such as ``name``.
    """

    __slots__ = ("_arguments", "_options", "_workers", "id")

    def __init__(
        self, workers: ClusterSupervisor, child_id: str, server: type[Any], *args: Any, **options: Unpack[EnsureOptions]
    ) -> None:
        self.id = child_id
        self._workers = workers
        self._arguments = (server, *args)
        self._options = options

    async def ensure(self) -> Any:
        """Start the server unless it is already running, and return a handle to it. Raises the same errors as
        ``ClusterSupervisor.ensure``.
        """
        return await self._workers.ensure(self.id, *self._arguments, **self._options)

    def _spec(self) -> ReplicatedChildSpec:
        server, *args = self._arguments
        options: dict[str, Any] = {name: value for name, value in self._options.items() if name != "timeout_s"}
        return make_spec(self.id, server, tuple(args), **options)

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        scope = self._workers.scope
        return ChildSpec(f"{scope}:{self.id}", SingletonStarter, (self, scope), restart="transient")

    def __repr__(self) -> str:
        return f"Singleton({self._workers!r}, {self.id!r})"
