# cython: language_level=3, annotation_typing=False
"""One ``bus.request``. The caller encodes, waits and decodes in its own thread, and the node's loop makes the call.

    outbox ──> a call to the only member ──────────────────────────────┬──> the caller wakes
                  └── none, several, or it fails ──> Services.request ─┘

A task on that loop skips an empty outbox, and awaits the call itself.

Compiled: with this and service_queue.py as plain Python, a request within a node takes 20 % more CPU time.
"""

from __future__ import annotations

from asyncio import Task, get_running_loop
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from zmqcluster.bus.checks import checked_name, checked_service_name, checked_timeout
from zmqcluster.bus.lifetime import Lifetime
from zmqcluster.bus.session import Session
from zmqcluster.bus.values import decoder_for, encode_value
from zmqcluster.core import Call, TaskWaiter, ThreadWaiter
from zmqcluster.errors import CallTimeout, ClusterError

__all__ = ["REQUEST_TIMEOUT_S", "PendingRequest"]

REQUEST_TIMEOUT_S = 5.0
GRACE_S = 0.25  # the node's own timeout should come first, because its error says more

decode_result = decoder_for()


class PendingRequest:
    """The caller keeps the time too, because the request may wait behind messages, or for a blocked loop."""

    def __init__(self, name: str, arguments: tuple[object, ...], timeout_s: float | None) -> None:
        if type(name) is not str:
            name = checked_name(name, "the name of a service")
        self._name = checked_service_name(name)
        self._limit_s = REQUEST_TIMEOUT_S + GRACE_S
        if timeout_s is not REQUEST_TIMEOUT_S:
            self._limit_s = checked_timeout(timeout_s) + GRACE_S
        self._timeout_s = timeout_s
        self._arguments = tuple([encode_value(argument) for argument in arguments])
        self._work: Call | Task[bytes] | None = None
        self._outcome: bytes | BaseException | None = None
        self._is_over = False
        self._wake: Callable[[], None] | None = None
        self._queued: Future[None] | None = None

    # --- in the caller's thread

    def result(self, session: Session) -> Any:
        waiter = ThreadWaiter()
        self._wake = waiter.wake
        self._session = session
        try:
            session.portal.requests[self] = None
            self._queued = session.portal.outbox.put(self._start)
            waiter.wait(self._limit_s, session.portal.periodic_check())
        finally:
            self._withdraw()
        return self._decoded()

    async def outcome(self, lifetime: Lifetime) -> Any:
        session = lifetime.current
        call = None
        if session is not None and session.is_open and session.portal.outbox.may_be_skipped():
            self._session = session
            call = session.portal.context.copy().run(self._call)
        else:
            session = await lifetime.async_session()
            self._session = session
        try:
            session.portal.requests[self] = None
            if call is None:
                self._queued = session.portal.outbox.put(self._start)
            else:
                try:
                    reply = await call
                except ClusterError:  # Services.request looks at it
                    reply = None
                self._on_reply(call, reply)
            if not self._is_over:
                await self._wait()
        finally:
            self._withdraw()
        return self._decoded()

    async def _wait(self) -> None:
        waiter = TaskWaiter()
        self._wake = waiter.wake
        if not self._is_over:  # another thread may have settled it just now
            await waiter.wait(self._limit_s, self._session.portal.periodic_check())

    def _withdraw(self) -> None:
        self._is_over = True
        self._session.portal.requests.pop(self, None)
        if self._outcome is None:
            if self._queued is not None:
                self._queued.cancel()
            self._session.portal.call_soon(self._cancel)

    def _decoded(self) -> Any:
        outcome = self._outcome
        self._outcome = None  # the traceback of an error refers to this object
        if outcome is None:
            raise CallTimeout(self._name, self._timeout_s)
        if isinstance(outcome, bytes):
            return decode_result(outcome)
        raise outcome

    # --- in any thread

    def _settle(self, outcome: bytes | BaseException) -> None:
        """Give the caller its encoded result or its error, unless it has one or has given up."""
        if not self._is_over:
            self._outcome = outcome
            self._is_over = True
            if self._wake is not None:
                self._wake()

    def abandon(self, error: Exception) -> None:
        """The session has ended."""
        self._settle(error)
        self._session.portal.call_soon(self._cancel)

    # --- on the node's loop

    def _start(self) -> None:
        if self._is_over:
            return
        call = self._call()
        if call is None:
            self._start_task(None)
        else:
            call.add_done_callback(self._on_call_done)

    def _call(self) -> Call | None:
        self._began_s = get_running_loop().time()
        services = self._session.endpoint.services
        self._work = services.call_only_member(self._name, self._arguments, self._timeout_s)
        return self._work

    def _on_call_done(self, call: Call) -> None:
        if call.exception() is None:
            self._on_reply(call, call.result())
        else:
            self._on_reply(call, None)

    def _on_reply(self, call: Call, reply: object) -> None:
        self._work = None
        if type(reply) is bytes:
            self._settle(reply)
        elif not self._is_over:
            self._start_task(call)

    def _start_task(self, failed: Call | None) -> None:
        services = self._session.endpoint.services
        requesting = services.request(self._name, self._arguments, self._timeout_s, self._began_s, failed)
        self._work = self._session.portal.create_task(requesting, self._on_task_done)

    def _on_task_done(self, reply: bytes, error: BaseException | None) -> None:
        self._work = None
        if error is None:
            self._settle(reply)
        else:
            self._settle(error)

    def _cancel(self) -> None:
        if self._work is None or self._work.done():
            return
        if isinstance(self._work, Call):  # ``cancel`` would cancel the task that awaits it
            self._work.fail(CallTimeout(self._name, self._timeout_s))
        else:
            self._work.cancel()
