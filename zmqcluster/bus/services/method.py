"""``ServiceMethod``: a service whose handler is a server's ``@call`` method. See bus/handlers/server_method.py.

A request whose method did not start fails with NoProcessError, so its caller tries another server of the service.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from zmqcluster.bus.handlers.server_errors import HandlerNotStarted, RequestExpired, ServerFailure
from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.bus.services.function import Failure, ServiceFunction
from zmqcluster.core import QueuedRequest
from zmqcluster.errors import (
    CallTimeout,
    NoProcessError,
    Overloaded,
    Refusal,
    RemoteError,
    ServerExited,
    StartFailed,
    UsageError,
)
from zmqcluster.network.protocol.restart_policy import is_crash_by_message
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.bus")

HANDED_BACK = "the service %r hands its requests back to their callers, which retry until their timeouts. %s"


class ServiceMethod(ServiceFunction):
    """A ServiceTask makes most of its calls in a chain: see native/bus/call_chain.pxi.

    Attributes:
        chained: The arguments of that chain, or None if every request needs its task.
        reply_of: Awaits the call that has ended a chain.
    """

    passes_request = True

    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        concurrency: int,
        loop: asyncio.AbstractEventLoop | None,
        is_cancellable: bool,
        method: ServerMethod,
    ) -> None:
        super().__init__(name, function, concurrency, loop, is_cancellable)
        self._method = method
        self._warnings = RateLimit()
        self.reply_of = method.reply_of
        if not method.is_worker:  # all instances that serve the handle of a worker share that worker
            self.own_server = method
        self._may_chain = self.runner.is_on_node_loop and not is_cancellable

    @property
    def chained(self) -> tuple[object, bool] | None:  # type: ignore[override]
        return self._method.chained() if self._may_chain else None

    def failure(self, error: BaseException, request: QueuedRequest | None = None) -> Failure:
        if isinstance(error, RequestExpired):
            return CallTimeout(self.name, 0.0)
        if not isinstance(error, HandlerNotStarted | ServerFailure):
            is_of_server = isinstance(error, Refusal) and isinstance(error.error, TypeError)
            misfit = is_of_server and request is not None and self._binding_error(request)
            return super().failure(misfit) if misfit else super().failure(error, request)
        cause = error.__cause__ or error
        if isinstance(error, ServerFailure) or isinstance(cause, StartFailed | Overloaded):
            failure = super().failure(cause)
            has_crashed = isinstance(cause, ServerExited) and is_crash_by_message(cause.reason)
            if has_crashed and self._method.owner is not None and isinstance(failure, RemoteError):
                self.declared_failures.add(failure)  # the crash has a bounded log, which outlasts this instance
            return failure
        if self._method.has_wrong_node or (isinstance(cause, UsageError) and not is_stopping()):
            return super().failure(UsageError(str(error)))
        is_expected = self._method.owner is not None or is_stopping()
        if not is_expected and self._warnings.allows(HANDED_BACK, int(self.runner.clock() * 1000)):
            log.warning(HANDED_BACK, self.name, error)
        return NoProcessError(self.name)
