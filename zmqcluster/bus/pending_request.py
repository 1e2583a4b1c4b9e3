"""The caller's side of ``bus.request``: it encodes, waits and decodes in its own thread."""

from __future__ import annotations

from concurrent.futures import Future
from functools import partial
from typing import Any

from zmqcluster.bus.checks import checked_name, checked_timeout
from zmqcluster.bus.session import Session
from zmqcluster.bus.values import decoder_for, encode_value
from zmqcluster.errors import CallTimeout

__all__ = ["REQUEST_TIMEOUT_S", "PendingRequest"]

REQUEST_TIMEOUT_S = 5.0
GRACE_S = 0.25  # the node's own timeout should come first, because its error says more


class PendingRequest:
    """The caller keeps the time too, because the request may wait behind messages, or for a blocked loop."""

    def __init__(self, name: str, arguments: tuple[object, ...], timeout_s: float | None) -> None:
        self._name = checked_name(name, "the name of a service")
        self._limit_s = checked_timeout(timeout_s) + GRACE_S
        self._timeout_s = timeout_s
        self._arguments = tuple(map(encode_value, arguments))

    def result(self, session: Session) -> Any:
        reply = self._send(session)
        try:
            session.wait_for(reply, self._limit_s)
        finally:
            reply.cancel()
        return self._decoded(reply)

    async def outcome(self, session: Session) -> Any:
        reply = self._send(session)
        try:
            await session.until_done(reply, self._limit_s)
        finally:
            reply.cancel()
        return self._decoded(reply)

    def _send(self, session: Session) -> Future[bytes]:
        return session.submit(partial(session.services.request, self._name, self._arguments, self._timeout_s))

    def _decoded(self, reply: Future[bytes]) -> Any:
        if reply.cancelled():
            raise CallTimeout(self._name, self._timeout_s)
        return decoder_for()(reply.result())
