"""Call to a worker. The core makes its first try if nothing is in the way; call_retries.py has all else."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.workers.call_retries import CallRetries
from zmqcluster.cluster.workers.mail.on_commit import OnCommit
from zmqcluster.cluster.workers.mail.sends import Enqueue
from zmqcluster.cluster.workers.starter import WorkerStarter
from zmqcluster.cluster.workers.via import WorkerVia
from zmqcluster.core import BoundCall, WorkerRequest, new_pair, request_of, speed_up_calls
from zmqcluster.errors import ClusterError, DecodeError, NoSuchMethod, Overloaded
from zmqcluster.native.error_copies import RefusedCopy
from zmqcluster.otp.durable.agenda import is_misfit_error, misfit
from zmqcluster.otp.durable.jobs.steps import STEPS
from zmqcluster.otp.durable.jobs.tries import STEP
from zmqcluster.stores.store import Key

__all__ = ["WorkerCall"]

OTHER_RELEASE = (
    "The arguments fit the method of this program, but the worker runs on {}, whose program is another release. "
    "The method has not run: deploy a new parameter on all nodes before the code that passes it."
)


class WorkerCall:
    """A call method of one worker. ``method`` is bound to its name."""

    __slots__ = ("_lookup_key", "_method", "_starter")

    def __init__(self, starter: WorkerStarter, method: BoundCall[..., Any]) -> None:
        self._starter = starter
        self._method = method
        self._lookup_key = starter.directory_key

    def within(self, timeout_s: float | None) -> WorkerCall:
        """Return the same method with another timeout in seconds."""
        return WorkerCall(self._starter, self._method.within(timeout_s))

    def once(self, key: str) -> WorkerCall:
        """Return the same method with an idempotency key: see ``BoundCall.once``."""
        return WorkerCall(self._starter, self._method.once(key))

    @property
    def on_commit(self) -> OnCommit:
        """The same message without a reply, sent exactly once if the running handler's change is committed."""
        method = self._method
        to = new_pair(Key, method.dest.scope, method.dest.key)
        return OnCommit(to, getattr(self._starter.server, method.name), once_key=method.once_key)

    @property
    def enqueue(self) -> Enqueue:
        """The same message without a reply, committed to the worker's inbox from outside a durable server."""
        method = self._method
        to = Key(method.dest.scope, method.dest.key)
        return Enqueue(to, getattr(self._starter.server, method.name), 0.0, method.once_key, method.timeout_s)

    async def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        """Call the method. If the worker has stopped, start it and retry, unless the call could then run twice."""
        return await call_worker(request_of(self, arguments, keywords))


async def call_worker(request: WorkerRequest) -> Any:
    """What a call returns. It is a real coroutine, so that tasks, warnings and debuggers treat it as any other."""
    retries = None if request.find_worker() else CallRetries(request)
    while True:
        try:
            return await (request if retries is None else await retries.send())
        except (ClusterError, TypeError) as error:
            if retries is None and type(error) is Overloaded:  # in a flood, as little as possible is done for it
                raise
            if (steps := STEPS.get()) is not None and not steps.attempt.is_over and _is_other_release(request, error):
                await steps.hold(f"it calls {request.starter.kind} {request.method.dest.key!r}: {str(error)!r:.300}")
            retries = retries or CallRetries(request)
            if isinstance(error, RefusedCopy) and isinstance(error, TypeError) and _is_other_release(request, error):
                error.explain(OTHER_RELEASE.format(retries.node or "another node"))
            if not isinstance(error, ClusterError) or not await retries.may_retry(error):
                raise


def _is_other_release(request: WorkerRequest, error: Exception) -> bool:
    """Whether the worker's node lacks the method, a parameter or a class that this node has."""
    name = request.method.name
    if isinstance(error, NoSuchMethod):
        return error.method == name
    if isinstance(error, DecodeError):
        return error.problem.startswith("unknown tag")
    function = getattr(request.starter.server, name).function
    count = len(request.arguments) - name.startswith("@stream ")  # its first argument is the reader
    return is_misfit_error(error, function) and not misfit(function, count, *request.keywords or ())


call_worker.__qualname__ = "WorkerCall.__call__"  # in warnings, and see jobs/tries.py
speed_up_calls(WorkerCall, call_worker, WorkerVia, STEP)
