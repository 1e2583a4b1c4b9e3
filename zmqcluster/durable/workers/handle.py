"""Client handle to one worker: what ``workers[key]`` returns."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from zmqcluster.core import CallMethod, CastMethod, SlotTemplate, WorkerMethod, new_pair
from zmqcluster.durable.jobs.api import JobMethod
from zmqcluster.durable.jobs.handles import BoundJob
from zmqcluster.durable.workers.call import WorkerCall
from zmqcluster.durable.workers.enqueue import Enqueue
from zmqcluster.durable.workers.follow.reader import log_properties
from zmqcluster.durable.workers.on_commit import OnCommit
from zmqcluster.durable.workers.send_queue import current_send_queue
from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.durable.workers.via import WorkerVia
from zmqcluster.otp.streams.method import BoundStream, StreamMethod
from zmqcluster.stores.store import Key

__all__ = ["handle_template"]

TYPED_METHODS = (CallMethod, CastMethod, StreamMethod, JobMethod)
TypedMethod: TypeAlias = "CallMethod[..., Any] | CastMethod[...] | StreamMethod[..., Any] | JobMethod[..., Any]"


class WorkerHandle:
    """A client handle to one worker, with the typed methods of the server class."""

    __slots__ = ("_key", "_starter")

    def __init__(self, starter: WorkerStarter, key: str) -> None:
        self._starter = starter
        self._key = key

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._starter.server, name, None)
        if not isinstance(method, TYPED_METHODS):
            raise AttributeError(f"{self._starter.server.__name__} has no call or cast {name!r}")
        return _binder(method)(self)

    def __repr__(self) -> str:
        return f"Workers({self._starter.server.__name__})[{self._key!r}]"


class WorkerCast(partial[None]):
    """A cast method of one worker. It is a ``partial``, which is faster to make and to call than an object of ours."""

    __slots__ = ()

    @property
    def on_commit(self) -> OnCommit:
        """The same message, sent exactly once if the running handler's change is committed."""
        method, handle = self.args
        return OnCommit(new_pair(Key, handle._starter.kind, handle._key), method)

    @property
    def enqueue(self) -> Enqueue:
        """The same message, committed to the worker's inbox from outside a durable server."""
        method, handle = self.args
        return Enqueue(new_pair(Key, handle._starter.kind, handle._key), method)


def _cast(method: CastMethod[...], handle: WorkerHandle, /, *arguments: Any, **keywords: Any) -> None:
    starter = handle._starter
    via = WorkerVia(starter.kind, handle._key)
    current_send_queue().cast(via, starter, method.name, arguments, keywords)


def handle_template(starter: WorkerStarter) -> SlotTemplate:
    """Return what makes the handle for a key. Its class has each typed method, because ``__getattr__`` is slow."""
    server = starter.server
    cls = type(WorkerHandle.__name__, (WorkerHandle,), {"__slots__": (), **log_properties(server)})
    handles = SlotTemplate(cls(starter, ""), "_key")
    for name in dir(server):
        if not hasattr(WorkerHandle, name) and isinstance(method := getattr(server, name, None), TYPED_METHODS):
            setattr(cls, name, _descriptor(starter, handles, method))
    return handles


def _descriptor(starter: WorkerStarter, handles: SlotTemplate, method: TypedMethod) -> object:
    if not isinstance(method, CallMethod):
        return property(_binder(method))
    via = WorkerVia(starter.kind, "")
    calls = SlotTemplate(WorkerCall(starter, method.bind(via)), "_method")
    return WorkerMethod(method, handles, SlotTemplate(via, "key"), calls)


def _binder(method: TypedMethod) -> Callable[[WorkerHandle], Any]:
    """Return a function that binds ``method`` to the worker of a handle."""
    if isinstance(method, CastMethod):
        return partial(WorkerCast, _cast, method)
    if isinstance(method, StreamMethod):
        return lambda handle: BoundStream(method.name, _binder(method.opening)(handle))
    if isinstance(method, JobMethod):
        return lambda handle: BoundJob(method, None, partial(getattr, handle))

    def bind(handle: WorkerHandle) -> WorkerCall:
        starter = handle._starter
        return WorkerCall(starter, method.bind(WorkerVia(starter.kind, handle._key)))

    return bind
