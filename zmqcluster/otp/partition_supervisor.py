"""PartitionSupervisor: starts N processes of one child specification, and routes each key to one of them.

    workers = PartitionSupervisor("workers", (DynamicSupervisor,), partitions=8)     # a child, and a handle
    worker = DynamicSupervisor.at(workers.via("DON-7"))                             # the same process for the same key

    key ── int: key mod N, else: stable hash mod N ──> partition ──> its current process

Use it for a process that is a bottleneck, if its work can be divided by a key. Source: Elixir PartitionSupervisor.
"""

import os
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

from zmqcluster.core import Stop, call, current_scheduler, hash64
from zmqcluster.errors import AlreadyRegistered, ConfigError, Refusal, UsageError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import encode_key
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.child_spec import Child, ChildSpec, child_spec
from zmqcluster.otp.server.start import start_server
from zmqcluster.otp.supervision.child_table import ChildInfo, Strategy
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.support.node_local import ScopedKeys

ROUTES: ScopedKeys[PartitionRoutes] = ScopedKeys("otp.partitions:")

WithArguments = Callable[[tuple[Any, ...], int], tuple[Any, ...]]


@dataclass(frozen=True, slots=True)
class PartitionSettings:
    """The arguments of ``PartitionSupervisor``, checked."""

    name: str
    spec: ChildSpec
    partitions: int
    with_arguments: WithArguments | None
    strategy: Strategy
    max_restarts: int
    max_seconds: float
    backoff: Backoff | None

    def children(self) -> list[ChildSpec]:
        return [
            replace(
                self.spec, id=str(position), args=self._arguments(position), name=PartitionName(self.name, position)
            )
            for position in range(self.partitions)
        ]

    def _arguments(self, position: int) -> tuple[Any, ...]:
        return self.spec.args if self.with_arguments is None else tuple(self.with_arguments(self.spec.args, position))


@dataclass(slots=True)
class PartitionRoutes:
    """The process of each partition, in the node_local of the node. Keys are routed to the first ``active``."""

    active: int
    pids: dict[int, Pid] = field(default_factory=dict)

    def whereis(self, position: int) -> Pid | None:
        pid = self.pids.get(position)
        return pid if pid is not None and current_scheduler().is_alive(pid) else None


@dataclass(frozen=True, slots=True)
class PartitionName:
    """The name of the process in one partition; see ``Via``."""

    supervisor: str
    position: int

    def whereis(self) -> Pid | None:
        return _routes(self.supervisor).whereis(self.position)

    def register(self, pid: Pid) -> None:
        routes = _routes(self.supervisor)
        present = routes.whereis(self.position)
        if present is not None:
            raise AlreadyRegistered(self, present)
        routes.pids[self.position] = pid

    def unregister(self, pid: Pid) -> None:
        _routes(self.supervisor).pids.pop(self.position, None)


@dataclass(frozen=True, slots=True)
class PartitionVia:
    """The process in the partition of ``key``, as a destination; see ``Via``."""

    supervisor: str
    key: Any

    def whereis(self) -> Pid | None:
        routes = _routes(self.supervisor)
        number = self.key if type(self.key) is int else hash64(encode_key(self.key))
        return routes.whereis(number % routes.active)

    def register(self, pid: Pid) -> None:
        raise UsageError(f"{self!r} belongs to the partition supervisor's children: nobody else registers there")

    unregister = register


class PartitionTree(Supervisor):
    """The process behind a PartitionSupervisor."""

    async def init(self, settings: PartitionSettings) -> Stop | None:  # type: ignore[override]
        self._settings = settings
        current_scheduler().node_local[ROUTES[settings.name]] = PartitionRoutes(settings.partitions)
        return await super().init(
            settings.children(),
            strategy=settings.strategy,
            max_restarts=settings.max_restarts,
            max_seconds=settings.max_seconds,
            backoff=settings.backoff,
        )

    @call
    async def resize(self, partitions: int) -> int:
        """Run only the first ``partitions``, and route keys only to them; return the previous number."""
        if type(partitions) is not int or not 1 <= partitions <= self._settings.partitions:
            raise Refusal(
                ConfigError(
                    f"partitions is an int from 1 to {self._settings.partitions}, as started, not {partitions!r}"
                )
            )
        routes = _routes(self._settings.name)
        before = routes.active
        routes.active = min(before, partitions)
        for position in range(partitions, before):
            await Supervisor.terminate_child.function(self, str(position))
        for position in range(before, partitions):
            await Supervisor.restart_child.function(self, str(position))
        routes.active = partitions
        return before

    async def terminate(self, reason: Any) -> None:
        await super().terminate(reason)
        current_scheduler().node_local.pop(ROUTES[self._settings.name], None)


class PartitionSupervisor:
    """Runs several instances of one server and routes by key, so that callers with different keys do not wait for each
    other.

    List the object among the children of a supervisor to start the servers. Use ``via(key)`` to address one of them.

    Example::

        counters = zc.PartitionSupervisor("counters", (Counter, 0), partitions=4)
        await zc.Supervisor.start_link([counters])
        await Counter.at(counters.via("ada")).add(1)

    Args:
        name: The supervisor's local name.
        child: The child that runs in each partition. It must not have a name. Omit it if this object only addresses
            partitions that are already running.
        partitions: The number of partitions. Defaults to the number of cores.
        with_arguments: A function ``with_arguments(args, position)`` that returns the arguments for the child of one
            partition. By default all partitions get the same arguments.
        strategy: Which children are restarted when one exits: only that child (``"one_for_one"``, the default), all
            children (``"one_for_all"``), or that child and those after it (``"rest_for_one"``).
        max_restarts: The number of restarts allowed within ``max_seconds``. One more stops the supervisor and all its
            children. Defaults to 3.
        max_seconds: The period in which restarts are counted, in seconds. Defaults to 5.
        backoff: A ``Backoff`` that delays restarts. By default partitions restart immediately.
    Raises:
        ConfigError: An argument is invalid.
    """

    __slots__ = ("_settings", "name")

    def __init__(
        self,
        name: str,
        child: Child | None = None,
        *,
        partitions: int | None = None,
        with_arguments: WithArguments | None = None,
        strategy: Strategy = "one_for_one",
        max_restarts: int = 3,
        max_seconds: float = 5.0,
        backoff: Backoff | None = None,
    ) -> None:
        if not isinstance(name, str) or not name:
            raise ConfigError(f"a partition supervisor is named by a non-empty string, not {name!r}")
        count = (os.cpu_count() or 1) if partitions is None else partitions
        if type(count) is not int or count < 1:
            raise ConfigError(f"{name}: partitions is an int of at least 1, not {partitions!r}")
        if with_arguments is not None and not callable(with_arguments):
            raise ConfigError(f"{name}: with_arguments is a function of (args, position), not {with_arguments!r}")
        spec = None if child is None else child_spec(child)
        if spec is not None and spec.name is not None:
            raise ConfigError(f"{name}: its children cannot all be named {spec.name!r}")
        self.name = name
        self._settings: PartitionSettings | None = None
        if spec is not None:
            self._settings = PartitionSettings(
                name, spec, count, with_arguments, strategy, max_restarts, max_seconds, backoff
            )

    def child_spec(self) -> ChildSpec:
        """Return the ``ChildSpec`` with which a supervisor starts this object. Supervisors call this method themselves.
        """
        return ChildSpec(self.name, PartitionTree, (self._checked_settings(),), name=self.name)

    async def start_link(self) -> PartitionSupervisor:
        """Start the partitions without a supervisor, linked to the current process.

        Returns:
            This object.
        Raises:
            AlreadyStarted: It is already running on this node.
            StartFailed: A partition failed to start.
        """
        await start_server(PartitionTree, (self._checked_settings(),), {}, name=self.name, link=True)
        return self

    def _checked_settings(self) -> PartitionSettings:
        if self._settings is None:
            raise ConfigError(f"partition supervisor {self.name!r}: say which child it starts")
        return self._settings

    def via(self, key: Any) -> PartitionVia:
        """Return a destination that addresses the server in the partition of a key.

        Args:
            key: An int, which is taken modulo the number of partitions, or any other key, which is hashed.
        """
        return PartitionVia(self.name, key)

    def partitions(self) -> int:
        """Return the number of partitions to which keys are routed.

        Raises:
            UsageError: The supervisor is not running on this node.
        """
        return _routes(self.name).active

    async def resize(self, partitions: int) -> int:
        """Change the number of partitions in use. Partitions beyond that number are stopped, and stopped partitions
        below it are started again.

        Args:
            partitions: The new number, from 1 to the number with which the supervisor was started.
        Returns:
            The previous number.
        Raises:
            ConfigError: The number is out of that range.
        """
        return await PartitionTree.at(self.name).resize.within(None)(partitions)

    async def which_children(self) -> list[ChildInfo]:
        """Return the id, pid, state and kind of each partition's server. The ids are the partitions' numbers as
        strings, starting at ``"0"``.
        """
        return await PartitionTree.at(self.name).which_children()

    async def count_children(self) -> dict[str, int]:
        """Return a dict that counts the supervisor's children: all of them (``specs``), those that are alive
        (``active``), ``supervisors`` and ``workers``.
        """
        return await PartitionTree.at(self.name).count_children()

    def __repr__(self) -> str:
        return f"PartitionSupervisor({self.name!r})"


def _routes(name: str) -> PartitionRoutes:
    scheduler = current_scheduler()
    try:
        return scheduler.node_local[ROUTES[name]]
    except KeyError:
        raise UsageError(f"no partition supervisor {name!r} runs on {scheduler.node}") from None
