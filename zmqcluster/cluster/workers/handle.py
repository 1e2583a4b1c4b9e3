"""Client handle to one worker: what ``workers[key]`` returns."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from zmqcluster.cluster.workers.call import WorkerCall
from zmqcluster.cluster.workers.follow.reader import log_properties
from zmqcluster.cluster.workers.mail.sends import Enqueue, OnCommit
from zmqcluster.cluster.workers.outbox import current_outbox
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import WorkerVia
from zmqcluster.core import CallMethod, CastMethod, new_pair
from zmqcluster.errors import ConfigError
from zmqcluster.otp.durable.jobs.bound_job import BoundJob
from zmqcluster.otp.durable.jobs.method import JobMethod
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.streams.method import BoundStream, StreamMethod
from zmqcluster.stores.store import Key

__all__ = ["handle_class"]

TYPED_METHODS = (CallMethod, CastMethod, StreamMethod, JobMethod)


class WorkerHandle:
    """A client handle to one worker, with the typed methods of the server class."""

    __slots__ = ("_key", "_starter")

    def __init__(self, starter: WorkerStarter, key: str) -> None:
        if not isinstance(key, str) or not key:
            advice = "" if key is None or key == "" else ": write workers[str(key)]"
            raise ConfigError(f"a worker is named by a non-empty string, not {key!r}{advice}")
        self._starter = starter
        self._key = key

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._starter.server, name, None)
        if not isinstance(method, TYPED_METHODS):
            raise AttributeError(f"{self._starter.server.__name__} has no call or cast {name!r}")
        return _binder(method)(self)

    def _cast(self, method: CastMethod[...], /, *arguments: Any, **keywords: Any) -> None:
        starter = self._starter
        via = WorkerVia(starter.kind, self._key)
        current_outbox().cast(via, starter.start, method.name, arguments, keywords)

    def __repr__(self) -> str:
        return f"Workers({self._starter.server.__name__})[{self._key!r}]"


class WorkerCast(partial[None]):
    """A cast method of one worker. It is a ``partial``, which is faster to make and to call than an object of ours."""

    __slots__ = ()

    @property
    def on_commit(self) -> OnCommit:
        """The same message, sent exactly once if the running handler's change is committed."""
        return OnCommit(*self._address())

    @property
    def enqueue(self) -> Enqueue:
        """The same message, committed to the worker's inbox from outside a durable server."""
        return Enqueue(*self._address())

    def _address(self) -> tuple[Key, CastMethod[...]]:
        handle, method = self.args
        return new_pair(Key, handle._starter.server._durable.kind, handle._key), method


def handle_class(server: type[GenServer]) -> type[WorkerHandle]:
    """Return a class with a property for each typed method: ``__getattr__`` costs an AttributeError for each call."""
    members = {name: getattr(server, name, None) for name in dir(server) if not hasattr(WorkerHandle, name)}
    methods = {name: property(_binder(each)) for name, each in members.items() if isinstance(each, TYPED_METHODS)}
    methods |= log_properties(server)
    return type(WorkerHandle.__name__, (WorkerHandle,), {"__slots__": (), **methods})


def _binder(
    method: CallMethod[..., Any] | CastMethod[...] | StreamMethod[..., Any] | JobMethod[..., Any],
) -> Callable[[WorkerHandle], Any]:
    """Return a function that binds ``method`` to the worker of a handle."""
    if isinstance(method, CastMethod):
        return lambda handle: WorkerCast(WorkerHandle._cast, handle, method)
    if isinstance(method, StreamMethod):
        return lambda handle: BoundStream(method.name, _binder(method.opening)(handle))
    if isinstance(method, JobMethod):
        return lambda handle: BoundJob(method, None, partial(getattr, handle))

    def bind(handle: WorkerHandle) -> WorkerCall:
        starter = handle._starter
        return WorkerCall(starter, method.bind(WorkerVia(starter.kind, handle._key)))

    return bind
