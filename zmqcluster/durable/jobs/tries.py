"""One try of a step: the call of its function, and the idempotency keys of the messages that it sends.

A *step* of a job runs its function at least once. Each call of that function is a *try*. A step has further tries after
an error that is retried, and when its job resumes before the step was saved.

Rules:

- An ``async def`` runs in the task that awaits the step, and a plain ``def`` in a thread.
- A message to a worker gets a key from the step's name and its own number. It is the same in each try, so the message
  counts once.
- No try changes the language and the time zone that Django has active for its job. Django keeps them in context
  variables, and a resumed job, which skips its finished steps, would go on with other ones than before.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from functools import partial
from hashlib import blake2b
from types import FunctionType
from typing import Any, NamedTuple

from zmqcluster.core import DEFAULT_TIMEOUT_S, THREAD_POOL, BoundCall, current_scheduler
from zmqcluster.durable.jobs.attempt import PermitTerms
from zmqcluster.durable.jobs.fingerprints import full_fingerprint
from zmqcluster.durable.once.replies import STEP_KEY
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.agenda import spread_backoff_ms
from zmqcluster.errors import UsageError
from zmqcluster.integrations.django.detection import ready_django
from zmqcluster.runtime.backoff import Backoff, RetryOn, matches_retry_on
from zmqcluster.runtime.computing import NamedWork
from zmqcluster.stores.store import Key

STEP: ContextVar[RunningStep | None] = ContextVar("zmqcluster.step", default=None)  # the running task's try
# A task that is only a message, as in ``gather(worker.add(1), worker.add(2))``, sends it in the order of its creation.
MESSAGES = ("WorkerCall.__call__", "Enqueue.__call__", "JobCall.__call__", "JobCast.enqueue")
OVERLOAD_DOUBLINGS_MAX = 6  # from 1/16 s to 4 s
UNORDERED = (
    "several tasks of the step {0!r} call {1}() of the worker {2!r}. If the step ran again in another order, one call "
    "would be lost and another doubled, so this one was not sent. Make each task a step of its own, or name each call: "
    '.once(f"{{zc.step_key()}} {{item_id}}")'
)


class RunningStep(NamedWork):
    """One try of a step. A task that it has started may outlive it, and then ``is_running`` is false."""

    __slots__ = (
        "_counts", "_first_values", "_job_id", "_may_have_run", "_repeat", "_senders", "_server", "is_held",
        "is_running", "name", "retry",
    )

    def __init__(
        self, server: Key, job_id: str, name: str, retry: int, repeat: int = 0, may_have_run: bool = False
    ) -> None:
        self._may_have_run = may_have_run  # in an earlier attempt of its job
        self._repeat = repeat  # how often ``retry(from_step=...)`` has run it again after its success
        self._server = server
        self._job_id = job_id
        self._counts: dict[object, int] = {}
        self._first_values: dict[object, int] = {}
        self._senders: dict[object, tuple[set[object], set[int]]] = {}  # the tasks, and what they have sent
        self.name = name
        self.retry = retry  # how many tries have failed before this one
        self.is_running = True
        self.is_held = False  # one of its calls has reused a key, so its result and its error do not count

    def __str__(self) -> str:
        return f"the step {self.name!r} of the job {self._job_id} of {self._server.kind} {self._server.name!r}"

    def hold(self) -> None:
        self.is_held = True

    def end(self) -> None:
        self.is_running = False

    @property
    def runs_again(self) -> bool:
        return self.is_running and (self.retry > 0 or self._may_have_run)

    @property
    def first_values(self) -> dict[object, int]:
        return self._first_values

    @property
    def key(self) -> str:
        """32 hexadecimal digits, the same in each try and attempt. Stored replies depend on how they are computed."""
        origin = "\0".join((*self._server, self._job_id, self.name))
        salt = self._repeat.to_bytes(8)  # zeros are the default
        return blake2b(origin.encode(errors="surrogatepass"), digest_size=16, salt=salt).hexdigest()

    def key_by_order(self, to: Key, method: str, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> str | None:
        """Return the key of a message, from its number. Raises UsageError if that number depends on a race of tasks."""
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
        """Count a message; return how many this try has sent to that method, including this one."""
        count = self._counts.get((to, method), 0) + 1
        self._counts[to, method] = count
        return count

    async def waits_out_overload(self, timeout_s: float | None, refusals_count: int, message: object) -> bool:
        """Pause after Overloaded, and return whether to send the message again. A message with a timeout is not."""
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


class StepFunction(NamedTuple):
    """The arguments of ``zc.step``."""

    function: Any
    arguments: tuple[Any, ...]
    retries: int
    retry_on: RetryOn
    timeout_s: float | None
    terms: PermitTerms | None = None
    backoff: Backoff | None = None

    def may_change_locale(self) -> bool:
        return True

    def try_once(self, running: RunningStep, has_permit: bool) -> Awaitable[Any]:
        """Begin a try. ``has_permit`` says whether a limit bounds it, so that the pool of threads need not."""
        if tracing.tracer is None:
            result = self._begin(running.name, has_permit)
        else:
            begin = partial(self._begin, running.name, has_permit)
            result = tracing.tracer.step(running.name, running.retry + 1, begin)
        django = ready_django()
        if django is not None and self.may_change_locale():
            return django.keeping_locale(result)
        return result

    def _begin(self, name: str, has_permit: bool) -> Awaitable[Any]:
        function = self.function
        if self.timeout_s is not None:
            return self._call_within(name, has_permit)
        if type(function) is FunctionType and function.__code__.co_flags & inspect.CO_COROUTINE:  # as most are
            return function(*self.arguments)  # type: ignore[no-any-return]
        return self._call(has_permit)

    def is_retried(self, error: Exception, tries_count: int) -> bool:
        return tries_count <= self.retries and matches_retry_on(self.retry_on, error)

    async def _call_within(self, name: str, has_permit: bool) -> Any:
        timeout = asyncio.timeout(self.timeout_s)
        try:
            async with timeout:
                return await self._call(has_permit, timeout)
        except TimeoutError as error:
            if not timeout.expired():
                raise
            text = f"the step {name!r} has not ended within {self.timeout_s:g} s, and may have had its effect"
            raise TimeoutError(text) from error

    async def _call(self, has_permit: bool, timeout: asyncio.Timeout | None = None) -> Any:
        function = self.function
        if isinstance(function, partial) and hasattr(function, "enqueue"):
            # The function is the cast of a worker. A cast may be lost, so the step sends it as a saved message.
            function = getattr(function, "enqueue")  # noqa: B009
        if _is_async(function):
            return await function(*self.arguments)
        result = await run_in_thread(partial(function, *self.arguments), has_permit, timeout)
        return await result if inspect.isawaitable(result) else result


def _is_async(function: Any) -> bool:
    if inspect.iscoroutinefunction(function) or isinstance(function, BoundCall):
        return True
    return inspect.iscoroutinefunction(type(function).__call__)


# --- threads


class AnnouncedCall(partial[Any]):
    """A call that says when a thread begins it. It is a ``partial``, so that the pool finds the function's name."""

    began: Future[None]

    def __call__(self, /, *arguments: Any, **keywords: Any) -> Any:
        self.began.set_result(None)
        return super().__call__(*arguments, **keywords)


async def run_in_thread(function: Callable[[], Any], has_permit: bool, timeout: asyncio.Timeout | None) -> Any:
    """Return the result of a plain function. The time that it waits for a thread does not count for ``timeout``."""
    scheduler = current_scheduler()
    loop = scheduler.loop
    pool = scheduler.node_local.get(THREAD_POOL)
    executor = None if pool is None else pool.for_step(has_permit)
    when_s = None if timeout is None else timeout.when()
    if timeout is None or when_s is None:
        return await loop.run_in_executor(executor, partial(copy_context().run, function))
    left_s = when_s - loop.time()
    call = AnnouncedCall(copy_context().run, function)
    call.began = Future()
    timeout.reschedule(None)
    result = loop.run_in_executor(executor, call)
    try:
        if not call.began.done():
            await asyncio.wait([result, asyncio.wrap_future(call.began)], return_when=asyncio.FIRST_COMPLETED)
        timeout.reschedule(loop.time() + left_s)
        return await result
    finally:
        result.cancel()  # a function that has not begun never does
        del result  # the traceback of its exception refers to this frame
