"""Virtual workers: each is there when it is called. ``Workers``.

    donors = zc.Workers(Donor)                 # a durable class; in the children of a supervisor on each node
    await donors["aisha"].give(10)             # starts the worker where the cluster puts it, unless it runs

    call ──> its name is known: call it ──> it has ended, or lost its state to another copy: nothing was done ──┐
         └─> it is not: ensure it ──────^<─────────────────────────── start it again, after a pause ────────────┘

A call that counts once, ``donors["aisha"].give.once(key)(10)``, is also repeated where it may have been handled.
A worker ends when nobody has called it for ``sleep_after_s`` of its class, and the next call starts it. Its saved state
makes that invisible. Source: the virtual actors of Orleans.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from inspect import signature
from typing import Any, Generic, TypeVar, Unpack, cast

from zmqcluster import _core
from zmqcluster._core import BoundCall, CallMethod, CastMethod
from zmqcluster.cluster.alarm_clock import AlarmClock
from zmqcluster.cluster.registry import ClusterRegistry, RegistryVia
from zmqcluster.cluster.supervisor import ClusterSupervisor, ManyOptions
from zmqcluster.errors import (
    CallTimeout,
    ClusterError,
    ConfigError,
    NoConnectionError,
    NoMember,
    NoProcessError,
    NotRegistered,
    NotSaved,
    ServerExited,
)
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.durable.keeper import ASLEEP, current_keeper
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import let_others_run

__all__ = ["Workers"]

S = TypeVar("S", bound=GenServer)

log = logging.getLogger("zmqcluster.cluster")

START_S_MAX = 5.0  # of one try to start a worker, unless ``timeout_s`` is an option
CASTS = "workers.casts"  # key in ``node_local``: the casts that wait until their worker has started, by its name
TYPED_METHODS = (CallMethod, CastMethod)
NOT_DONE = (NoProcessError, NotRegistered, NotSaved, NoMember)  # errors of a call that had no effect
MAYBE_DONE = (NoConnectionError, CallTimeout)
PAUSES_S = (0.0, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.4, 0.8)  # between two tries of a call


class Workers(Generic[S]):
    """The workers of a durable server class, by key.

    Args:
        server: is started without arguments, because a worker may start at any time, on any node.
        supervisor: that of the workers, if it needs options: ``ClusterSupervisor("donors", redistribute=True)``.
        options: of ``ClusterSupervisor.ensure``, such as ``shutdown_s``. ``sleep_after_s`` stands in the class.
    """

    def __init__(
        self, server: type[S], *, supervisor: ClusterSupervisor | None = None, **options: Unpack[ManyOptions]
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
        if unknown := options.keys() - ManyOptions.__annotations__.keys():
            raise ConfigError(
                f"Workers has no option {min(unknown)}, but {', '.join(ManyOptions.__annotations__)}. What belongs to "
                f"the worker itself is an attribute of its class: class {server.__name__}: {min(unknown)} = ..."
            )
        self.server = server
        self.names = ClusterRegistry(server._durable.kind)
        self.supervisor = supervisor or ClusterSupervisor(server._durable.kind)
        self._options: ManyOptions = {"restart": "transient", **options}
        self._handle_class = _handle_class(server)

    def child_spec(self) -> ChildSpec:
        children = [self.names, self.supervisor.child_spec(revives=True), (AlarmClock, self)]
        return ChildSpec(f"workers:{self.names.scope}", Supervisor, (children,))

    def __getitem__(self, key: str) -> S:
        """Return a handle to the worker ``key``. Its calls start the worker if they have to."""
        return self._handle_class(self, key)  # type: ignore[return-value]

    async def start(self, key: str) -> None:
        """Start the worker, unless it runs. Raises as ``ClusterSupervisor.ensure``."""
        await self._start_within(key, START_S_MAX)

    async def _start_within(self, key: str, timeout_s: float) -> None:
        options: Any = {"timeout_s": timeout_s, **self._options, "name": self.names.via(key)}
        await self.supervisor.ensure(key, cast(Any, self.server), **options)

    async def start_many(self, keys: Iterable[str]) -> None:
        """Start all these workers, unless they run. Raises as ``ClusterSupervisor.start_many``."""
        await self.supervisor.start_many(self.server, dict.fromkeys(keys, ()), name=self.names.via, **self._options)

    def __repr__(self) -> str:
        return f"Workers({self.server.__name__})"


def _starts_without_arguments(server: type[GenServer]) -> bool:
    try:
        signature(server.init).bind(server)
    except TypeError:
        return False
    return True


class WorkerHandle:
    """Has the typed methods of the server class."""

    __slots__ = ("_key", "_workers")

    def __init__(self, workers: Workers[Any], key: str) -> None:
        if not isinstance(key, str) or not key:
            raise ConfigError(f"a worker is named by a non-empty string, not {key!r}")
        self._workers = workers
        self._key = key

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._workers.server, name, None)
        if not isinstance(method, TYPED_METHODS):
            raise AttributeError(f"{self._workers.server.__name__} has no call or cast {name!r}")
        return _binder(method)(self)

    def _cast(self, method: CastMethod[...], /, *arguments: Any, **keywords: Any) -> None:
        """Cast at once if the worker is known to run, else when it has started. They keep their order."""
        via, waiting = RegistryVia(self._workers.names.scope, self._key), _waiting_casts()
        if not (waiting and via in waiting):
            if (pid := via.whereis()) is not None:
                method.bind(pid)(*arguments, **keywords)
                return
            waiting[via] = WaitingCasts()
            _core.current_scheduler().spawn(self._cast_when_started(via))
        waiting[via].casts.append(_core.with_this_sender(partial(method.bind(via), *arguments, **keywords)))

    async def _cast_when_started(self, via: RegistryVia) -> None:
        try:
            while not await self._has_started():
                await asyncio.sleep(PAUSES_S[-1])
        finally:
            waiting = _waiting_casts().pop(via)
            waiting.have_left.set()  # whoever waits for it runs after this turn
        for cast_now in waiting.casts:
            try:
                cast_now()
            except Exception:  # such as a value that cannot be sent; the others are in order
                log.exception("%r: a cast has failed", self)

    async def _has_started(self) -> bool:
        """Start the worker. False: it may still start, for example when its store is back."""
        try:
            await self._workers.start(self._key)
        except MAYBE_DONE:
            return False
        return True

    def __repr__(self) -> str:
        return f"{self._workers!r}[{self._key!r}]"


def _handle_class(server: type[GenServer]) -> type[WorkerHandle]:
    """Return a class with a property for each typed method: before ``__getattr__`` Python would make an exception."""
    members = {name: getattr(server, name, None) for name in dir(server) if not hasattr(WorkerHandle, name)}
    methods = {name: property(_binder(each)) for name, each in members.items() if isinstance(each, TYPED_METHODS)}
    return type(WorkerHandle.__name__, (WorkerHandle,), {"__slots__": (), **methods})


def _binder(method: CallMethod[..., Any] | CastMethod[...]) -> Callable[[WorkerHandle], object]:
    """Return the function that makes ``method`` one of a worker."""
    if isinstance(method, CastMethod):
        return lambda handle: partial(WorkerHandle._cast, handle, method)

    def bind(handle: WorkerHandle) -> WorkerCall:
        workers = handle._workers
        return WorkerCall(workers, method.bind(RegistryVia(workers.names.scope, handle._key)))

    return bind


@dataclass(slots=True)
class WaitingCasts:
    """Casts that wait until their worker has started, the first one first. If it cannot start they are dropped."""

    casts: list[Callable[[], None]] = field(default_factory=list)
    have_left: asyncio.Event = field(default_factory=asyncio.Event)

    async def wait(self, via: RegistryVia, timeout_s: float | None) -> None:
        """Return when they have left. Raises CallTimeout, for the call that waits behind them."""
        try:
            await asyncio.wait_for(self.have_left.wait(), timeout_s)
        except TimeoutError:
            error = CallTimeout(via, timeout_s)
            error.store_problem = "" if node().store is None else current_keeper().problem()
            raise error from None


def _waiting_casts() -> dict[RegistryVia, WaitingCasts]:
    waiting: dict[RegistryVia, WaitingCasts] = _core.current_scheduler().node_local.setdefault(CASTS, {})
    return waiting


class WorkerCall:
    """A call method of one worker. ``method`` is bound to its name."""

    __slots__ = ("_method", "_workers")

    def __init__(self, workers: Workers[Any], method: BoundCall[..., Any]) -> None:
        self._workers = workers
        self._method = method

    def within(self, timeout_s: float | None) -> WorkerCall:
        """Return the same method with another time-out in seconds."""
        return WorkerCall(self._workers, self._method.within(timeout_s))

    def once(self, key: str) -> WorkerCall:
        """Return the same method for a call that counts once, see ``BoundCall.once``."""
        return WorkerCall(self._workers, self._method.once(key))

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Call the method. If the worker has ended, start it and call again, unless that may count twice.

        No new try begins when the time-out of the call is over.
        """
        method, scheduler = self._method, _core.current_scheduler()
        via, began_s, tries_count = method.dest, scheduler.loop.time(), 0
        while True:
            is_called, pid = False, None
            try:
                if (waiting := scheduler.node_local.get(CASTS)) and via in waiting:
                    await waiting[via].wait(via, method.timeout_s)  # a call does not overtake casts
                if (pid := via.whereis()) is None:
                    timeout_s = START_S_MAX if method.timeout_s is None else min(method.timeout_s, START_S_MAX)
                    await self._workers._start_within(via.key, timeout_s)
                    pid = via.whereis()
                is_called = True
                return await method(*arguments, **keywords)
            except ClusterError as error:
                is_late = method.timeout_s is not None and scheduler.loop.time() >= began_s + method.timeout_s
                if is_late or not self._may_repeat(error, is_called) or (is_called and not _is_about(error, via, pid)):
                    await let_others_run(scheduler)
                    raise
            await asyncio.sleep(PAUSES_S[min(tries_count, len(PAUSES_S) - 1)])
            tries_count += 1

    def _may_repeat(self, error: ClusterError, is_called: bool) -> bool:
        """Whether another try may succeed, and does no harm: nothing was done, or it counts once."""
        is_once = self._method.once_key is not None
        if isinstance(error, ServerExited):
            return error.reason == ASLEEP or (is_once and not isinstance(error.reason, Crashed))
        return isinstance(error, NOT_DONE) or ((is_once or not is_called) and isinstance(error, MAYBE_DONE))


def _is_about(error: ClusterError, via: RegistryVia, pid: Pid | None) -> bool:
    """Whether ``error`` is about the worker that was called. If not, its method has run, and raised it as a Refusal."""
    match error:
        case NoProcessError(dest=server) | ServerExited(server=server) | CallTimeout(server=server):
            return server in (via, pid)
        case NoConnectionError():
            return pid is not None and error.node == pid.node
        case NotSaved():
            return (error.kind, error.name) == (via.scope, via.key)
    return False
