"""``Workers``: durable servers that start on demand (virtual actors).

    donors = zc.Workers(Donor)                 # a durable class; in the children of a supervisor on each node
    await donors["aisha"].give(10)             # starts the worker on its node, unless it is running
    donors["aisha"].give.on_commit(10)         # in a handler of a worker: exactly once

A worker stops after it has been idle for ``sleep_after_s`` of its class, and the next message starts it again from its
committed state. Calls and casts that did not reach it are sent again, in their order.
Source: the virtual actors of Orleans.
"""

from collections.abc import AsyncIterator, Iterable
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Any, NoReturn, Unpack

from zmqcluster.cluster.supervisor.handle import ClusterSupervisor, ManyOptions
from zmqcluster.cluster.supervisor.make_spec import ChildSettings, checked_id
from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX, Affinity, OnLabels
from zmqcluster.core import HandleSource
from zmqcluster.durable.indexes.job_search import JobFilter, find_jobs
from zmqcluster.durable.jobs.attempt import JobFunction
from zmqcluster.durable.workers.call import handle_template
from zmqcluster.durable.workers.due_scan import WakerServer
from zmqcluster.durable.workers.follow.publisher import PUBLISHER, LogPublisher, names_of_logs
from zmqcluster.durable.workers.starter import WorkerNames, WorkerStarter
from zmqcluster.durable.workers.supervisor import WorkersSupervisor
from zmqcluster.durable.workers.switch import LayoutServer
from zmqcluster.durable.workers.waker import PREFIX
from zmqcluster.errors import ConfigError
from zmqcluster.native.annotations import signature
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.job_info import JobInfo

SHARDS_MAX = 65_536  # every node has a record and a name of each shard
WOKEN_MAX = 1_000  # workers that the waker starts at the same time
START_KEYS_MAX = 1_000  # each scan looks them all up
CLASS_SETTINGS = (
    *("sleep_after_s", "forget_after_s", "once_window_s", "keep_failed_jobs_s", "version"),
    *("mailbox_bound", "mailbox_policy", "hibernate_after_s", "roll_back_refusals"),
)


class Workers[S: GenServer](HandleSource):
    """Provides one durable server, called a worker, for each key. Each worker runs on one node of the cluster.

    List this object among the children of a supervisor. ``workers[key]`` returns a handle to a worker, and a call or
    cast on that handle starts the worker if it is not running.

    On a handle, ``worker.method.once(key)(...)`` makes a call safe to retry, ``worker.method.enqueue(...)`` saves the
    message in the database for later delivery, and ``worker.method.on_commit(...)`` sends the message together with the
    commit of another worker.

    Example::

        class Account(zc.GenServer, durable="accounts"):
            balance: int = 0

            @zc.call
            def deposit(self, amount: int) -> int:
                self.balance += amount
                return self.balance

        accounts = zc.Workers(Account)
        await zc.Supervisor.start_link([accounts])
        assert await accounts["ada"].deposit(5) == 5

    Args:
        server: The durable ``GenServer`` class. Its ``init`` gets no arguments, because a worker may start at any time,
            on any node. To let idle workers sleep, set ``sleep_after_s`` on this class.
        start: Keys whose workers start without a call, such as ``["nightly"]`` for a schedule that ``init`` sets. These
            workers never sleep, and start again after they have stopped or were forgotten. Defaults to none.
        shards: For very many workers, the number of groups in which they are placed, such as 1024. A node then knows
            only its own workers, and the attributes ``names`` and ``supervisor`` list shards. By default each worker is
            placed separately.
        max_awake: Maximum number of workers that each node keeps in memory. Beyond that, the workers that have been
            idle longest go to sleep. By default there is no limit.
        supervisor: The supervisor of the workers, if it needs options, as in
            ``ClusterSupervisor("donors", redistribute=True)``. By default one is created.
        **options: ``restart``, ``shutdown_s``, ``max_restarts``, ``max_seconds`` and ``timeout_s``, as for
            ``ClusterSupervisor.ensure``. Without ``shutdown_s``, a node that shuts down gives running handlers and
            steps 80% of its own time limit.
    Raises:
        ConfigError: The class is not durable, its ``init`` requires arguments, or an option is invalid.
    """

    def __init__(
        self,
        server: type[S],
        *,
        start: Iterable[str] = (),
        shards: int | None = None,
        max_awake: int | None = None,
        supervisor: ClusterSupervisor | None = None,
        **options: Unpack[ManyOptions],
    ) -> None:
        if not (isinstance(server, type) and issubclass(server, GenServer)):
            raise ConfigError(f"Workers takes a durable GenServer class, not {server!r}")
        if server._durable is None:
            raise ConfigError(
                f"{server.__name__} would lose its state whenever it sleeps: "
                f'class {server.__name__}(zc.GenServer, durable="...")'
            )
        if not _starts_without_arguments(server):
            raise ConfigError(
                f"{server.__name__}.init takes arguments, and a worker is started without any, because that may happen "
                "at any time, on any node. Its key is zc.own_key()"
            )
        unknown = options.keys() - ManyOptions.__annotations__.keys()
        if unknown:
            raise ConfigError(_unknown_option(server, server._durable.kind, min(unknown)))
        if max_awake is not None and (type(max_awake) is not int or max_awake < 1):
            raise ConfigError(f"max_awake is None, or an int of at least 1, not {max_awake!r}")
        self.server = server
        self.names = WorkerNames(server._durable.kind)
        self.supervisor = supervisor or ClusterSupervisor(server._durable.kind)
        self.shards = shards
        self._starter = WorkerStarter(server, self.supervisor, options, max_awake, _checked_keys(start))
        if shards is not None:
            _check_shards(shards, self._starter)
        super().__init__(handle_template(self._starter))

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        waker = ChildSpec("WakerServer", WakerServer, (self._starter, WOKEN_MAX), name=PREFIX + self.names.scope)
        replica = self.supervisor.child_spec(revives=True)
        replica = replace(replica, server=LayoutServer, args=(*replica.args, self.names.scope))
        children = [self.names, replica, waker]
        if names_of_logs(self.server):
            children.append(
                ChildSpec("Publisher", LogPublisher, (self.names.scope,), name=PUBLISHER + self.names.scope)
            )
        return self._spec(children)

    def client_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` for the node of ``zc.client``, which calls workers but does not run any."""
        return self._spec([self.names])

    def _spec(self, children: list[Any]) -> ChildSpec:
        arguments = (children, self._starter, self.shards or 0)
        return ChildSpec(f"workers:{self.names.scope}", WorkersSupervisor, arguments)

    if TYPE_CHECKING:  # it is in the core

        def __getitem__(self, key: str, /) -> S:
            """Return a handle to the worker ``key``. Calls and casts start the worker if it is not running."""
            ...

    def __iter__(self) -> NoReturn:
        raise self._not_a_collection()

    def __contains__(self, key: object) -> NoReturn:
        raise self._not_a_collection()

    def _not_a_collection(self) -> TypeError:
        return TypeError(
            f"{self!r} supports neither iteration nor `in`, because every key names a worker. "
            f"To list the saved ones: async for key, state in zc.states({self.names.scope!r})"
        )

    async def start(self, key: str) -> None:
        """Start a worker unless it is already running. Raises the same errors as ``ClusterSupervisor.ensure``.

        Args:
            key: The key of the worker.
        """
        await self._starter.start(key)

    async def start_many(self, keys: Iterable[str]) -> None:
        """Start several workers unless they are already running. Raises the same errors as
        ``ClusterSupervisor.start_many``.

        Args:
            keys: The keys of the workers.
        """
        await self._starter.start_many(keys)

    def jobs(
        self, *, status: str | None = None, method: str | None = None, signal: str | None = None
    ) -> AsyncIterator[tuple[str, JobInfo]]:
        """Iterate over the unfinished and failed jobs of these workers in the whole cluster, without waking any worker.

        On a node with a store, the result includes jobs whose start is still a stored message. The iteration is not a
        snapshot: a job whose status changes meanwhile may be missed, or appear twice.

        Args:
            status: Only list jobs with this ``JobInfo.status``. ``"held"`` is another name for ``"waiting"``. By
                default jobs of any status are listed.
            method: Only list jobs of the method with this name. The class need not have that method any more.
            signal: Only list jobs that wait for the signal with this name.
        Returns:
            An async iterator of pairs: the key of a worker, and the ``JobInfo`` of one of its jobs.
        Raises:
            UsageError: There is no such status.
            OSError: The store is unreachable.
            IndexNotReady: This node has no store, and cannot reach a node that hosts the workers.
        """
        wanted = JobFilter.of(status, method, signal)
        job = None if method is None else getattr(self.server, method, None)
        if isinstance(job, JobFunction):
            aliases = [name for name in dir(self.server) if getattr(self.server, name, None) is job]
            wanted = wanted._replace(methods=tuple(aliases))
        return find_jobs(self.names.scope, wanted)

    def __repr__(self) -> str:
        return f"Workers({self.server.__name__})"


def _checked_keys(start: object) -> tuple[str, ...]:
    """Return the keys of ``start=``, sorted. No caller would see the error of a bad one later."""
    if isinstance(start, str | bytes) or not isinstance(start, Iterable):
        example = start if isinstance(start, str) else "nightly"
        raise ConfigError(f"start is a list of keys, such as start=[{example!r:.100}]; not {start!r:.100}")
    keys = list(islice(start, START_KEYS_MAX + 1))
    if len(keys) > START_KEYS_MAX:
        raise ConfigError(f"start has at most {START_KEYS_MAX} keys. Start more with `await workers.start_many(keys)`")
    for key in keys:
        if not isinstance(key, str) or not key:
            raise ConfigError(f"each key in start is a non-empty string, not {key!r:.100}")
        if key.startswith(SHARD_PREFIX):
            raise ConfigError(f"keys that begin with {SHARD_PREFIX!r} are reserved for shards: {key!r:.100}")
    return tuple(sorted(set(map(checked_id, keys))))


def _check_shards(shards: object, starter: WorkerStarter) -> None:
    """Raise ConfigError unless these workers can run in shards. ``ensure`` never sees their options."""
    if type(shards) is not int or not 1 <= shards <= SHARDS_MAX:
        raise ConfigError(f"shards is None, or an int from 1 to {SHARDS_MAX}, such as 1024; not {shards!r}")
    placement: object = starter.supervisor.distribution
    while placement is not None:
        if isinstance(placement, Affinity) or (isinstance(placement, OnLabels) and placement.depends_on_child):
            raise ConfigError(
                f"{placement!r} places each worker by its key, but with shards= a worker runs on the node of its "
                'shard. Remove shards=, or give all workers the same labels: OnLabels("gpu")'
            )
        placement = getattr(placement, "among", None)
    server = starter.server
    ChildSettings(server.__name__, server, starter.restart, starter.shutdown_s, *starter.restart_limit)


def _unknown_option(server: type[GenServer], kind: str, option: str) -> str:
    """Return the error for an option that ``Workers`` do not have, with the place where it belongs."""
    if option in CLASS_SETTINGS:
        advice = f"It is an attribute of the class: write class {server.__name__}: {option} = ..."
    elif option in signature(ClusterSupervisor).parameters:
        advice = f"Write Workers({server.__name__}, supervisor=zc.ClusterSupervisor({kind!r}, {option}=...))"
    else:
        advice = f"Its options are start, shards, max_awake, supervisor, {', '.join(ManyOptions.__annotations__)}"
    return f"Workers has no option {option}. {advice}"


def _starts_without_arguments(server: type[GenServer]) -> bool:
    try:
        signature(server.init).bind(server)
    except TypeError:
        return False
    return True
