"""The step that the running task belongs to, and the idempotency keys of the calls that it makes."""

from __future__ import annotations

from contextvars import ContextVar
from hashlib import blake2b
from typing import Any

from zmqcluster.core import DEFAULT_TIMEOUT_S, BoundCall
from zmqcluster.stores.store import Key

__all__ = ["STEP", "RunningStep"]

STEP: ContextVar[RunningStep | None] = ContextVar("zmqcluster.step", default=None)


class RunningStep:
    """One try of a step. A task that it has started may outlive it, and then ``is_running`` is false."""

    __slots__ = ("_counts", "_job_id", "_server", "is_running", "name", "retry")

    def __init__(self, server: Key, job_id: str, name: str, retry: int) -> None:
        self._server = server
        self._job_id = job_id
        self._counts: dict[object, int] = {}
        self.name = name
        self.retry = retry
        self.is_running = True

    @property
    def key(self) -> str:
        """32 hexadecimal digits, the same in each try and attempt. Stored replies depend on how they are computed."""
        origin = "\0".join((*self._server, self._job_id, self.name))
        return blake2b(origin.encode(errors="surrogatepass"), digest_size=16).hexdigest()

    def next_key(self, to: object, method: str) -> str | None:
        """Return the idempotency key of this try's next message of a method to a worker."""
        return f"{self.key}/{self.count(to, method)}" if self.is_running else None

    def count(self, to: object, method: str) -> int:
        """Count a message; return how many this try has sent with it."""
        count = self._counts[to, method] = self._counts.get((to, method), 0) + 1
        return count

    def counted(self, call: BoundCall[..., Any]) -> BoundCall[..., Any]:
        """Return a call to a worker with an idempotency key, and without the default timeout; or ``call`` itself.

        A step that timed out during a failover would be saved as failed, although its call may have run.
        """
        if self.is_running and call.timeout_s is DEFAULT_TIMEOUT_S:
            call = call.within(None)
        if call.once_key is None and not call.read_only:
            key = self.next_key(Key(call.dest.scope, call.dest.key), call.name)
            return call if key is None else call.once(key)
        return call
