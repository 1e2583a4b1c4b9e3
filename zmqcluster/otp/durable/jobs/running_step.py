"""The step that the running task belongs to, and the idempotency keys of the calls that it makes."""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from hashlib import blake2b
from typing import Any

from zmqcluster.core import DEFAULT_TIMEOUT_S, BoundCall
from zmqcluster.errors import UsageError
from zmqcluster.otp.durable.agenda import spread_backoff_ms
from zmqcluster.otp.durable.jobs.fingerprint import full_fingerprint
from zmqcluster.otp.durable.kept_replies import STEP_KEY
from zmqcluster.stores.store import Key

__all__ = ["STEP", "RunningStep"]

STEP: ContextVar[RunningStep | None] = ContextVar("zmqcluster.step", default=None)
# A task that is only a message, as in ``gather(worker.add(1), worker.add(2))``, sends it in the order of its creation.
MESSAGES = ("WorkerCall.__call__", "Enqueue.__call__", "JobCall.__call__", "JobCast.enqueue")
OVERLOAD_DOUBLINGS_MAX = 6  # from 1/16 s to 4 s
UNORDERED = (
    "several tasks of the step {0!r} call {1}() of the worker {2!r}. If the step ran again in another order, one call "
    "would be lost and another doubled, so this one was not sent. Make each task a step of its own, or name each call: "
    '.once(f"{{zc.step_key()}} {{item_id}}")'
)


class RunningStep:
    """One try of a step. A task that it has started may outlive it, and then ``is_running`` is false."""

    def __init__(self, server: Key, job_id: str, name: str, retry: int, repeat: int = 0) -> None:
        self._repeat = repeat  # how often ``retry(from_step=...)`` has run it again after its success
        self._server = server
        self._job_id = job_id
        self._counts: dict[object, int] = {}
        self._senders: dict[object, tuple[set[object], set[int]]] = {}  # the tasks, and what they have sent
        self.name = name
        self.retry = retry
        self.is_running = True

    @property
    def key(self) -> str:
        """32 hexadecimal digits, the same in each try and attempt. Stored replies depend on how they are computed."""
        origin = "\0".join((*self._server, self._job_id, self.name))
        salt = self._repeat.to_bytes(8)  # zeros are the default
        return blake2b(origin.encode(errors="surrogatepass"), digest_size=16, salt=salt).hexdigest()

    def key_by_order(self, to: Key, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> str | None:
        """Return a key that has only the number of the message. Raises UsageError if that depends on a race."""
        if not self.is_running:
            return None
        task = asyncio.current_task()
        tasks, sent = self._senders.setdefault((to, method), (set(), set()))
        if task is not None and getattr(task.get_coro(), "__qualname__", "") not in MESSAGES:
            tasks.add(task)
        sent.add(full_fingerprint((arguments, keywords)))
        if len(tasks) > 1 and len(sent) > 1:
            raise UsageError(UNORDERED.format(self.name, method, to.name))
        return f"{STEP_KEY}{self.key}/{self.count(to, method)}"

    def count(self, to: object, method: str) -> int:
        """Count a message; return how many this try has sent with it."""
        count = self._counts[to, method] = self._counts.get((to, method), 0) + 1
        return count

    async def waits_out_overload(self, timeout_s: float | None, refusals_count: int, message: object) -> bool:
        """Pause after Overloaded, and return whether to send the message again. One with a timeout is not."""
        if self.is_running and timeout_s is None:
            count = 1 + min(refusals_count, OVERLOAD_DOUBLINGS_MAX + 1)
            await asyncio.sleep(spread_backoff_ms(count, (self.key, message, refusals_count)) / 32_000)
        return self.is_running and timeout_s is None

    def counted(
        self, call: BoundCall[..., Any], arguments: tuple[Any, ...], keywords: dict[str, Any]
    ) -> BoundCall[..., Any]:
        """Return a call to a worker with an idempotency key, and without the default timeout; or ``call`` itself.

        A step that timed out during a failover would be saved as failed, although its call may have run.
        """
        if self.is_running and call.timeout_s is DEFAULT_TIMEOUT_S:
            call = call.within(None)
        if call.once_key is None and not call.read_only:
            key = self.key_by_order(Key(call.dest.scope, call.dest.key), call.name, arguments, keywords)
            return call if key is None else call.once(key)
        return call
