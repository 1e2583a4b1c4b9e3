"""The public interface of jobs: the decorator ``@job``, and ``step``, ``sleep`` and ``wait`` for the code of a job.

A job is an async method of a durable server that runs beside the server's handlers. An attempt is one run of that
method, in a process of its own. A step is a part of it whose result is committed. After a loss or a long wait the next
attempt begins at the top again, and each step that has finished returns its saved result.

This module checks what a program passes, and adds the calls of a job to its class. runner.py runs the attempts.
"""

import inspect
import math
from collections.abc import Awaitable, Callable, Coroutine
from functools import cached_property, partial, wraps
from types import CoroutineType
from typing import Any, Concatenate, NamedTuple, NoReturn, Protocol, overload

from zmqcluster.core import CallMethod, new_tuple, running_state
from zmqcluster.durable.jobs import commands
from zmqcluster.durable.jobs.attempt import HasTerms, PermitTerms, terms_of
from zmqcluster.durable.jobs.cancellation import CUTOFFS
from zmqcluster.durable.jobs.commands import OWN_METHODS, REFUSED
from zmqcluster.durable.jobs.handles import BoundJob
from zmqcluster.durable.jobs.host import ServerJobs, named
from zmqcluster.durable.jobs.row_format import encode_bounded
from zmqcluster.durable.jobs.runner import JobRunner
from zmqcluster.durable.jobs.signals import checked_signal
from zmqcluster.durable.jobs.steps import STEPS, Steps
from zmqcluster.durable.jobs.tries import STEP, StepFunction
from zmqcluster.durable.mail.inbox import Inbox
from zmqcluster.durable.state.agenda import misfit
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.ids import Pid
from zmqcluster.native.annotations import signature
from zmqcluster.native.codec import decode_stored
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.backoff import Backoff, RetryOn, check_retry_on
from zmqcluster.runtime.process import is_duration

NOT_TAKEN = "no job {0} has taken the signal {1!r}: it has ended, or that wait has had its signal or its timeout"

JobLimit = HasTerms | PermitTerms | Callable[..., HasTerms | PermitTerms] | None


# --- the decorator


class JobDecorator(Protocol):
    def __call__[**P, R](
        self, function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /
    ) -> JobMethod[P, R]: ...


@overload
def job[**P, R](function: Callable[Concatenate[Any, P], Coroutine[Any, Any, R]], /) -> JobMethod[P, R]: ...
@overload
def job(*, limit: JobLimit = None) -> JobDecorator: ...
def job(function: Any = ..., /, *, limit: JobLimit = None) -> Any:
    """Decorate an async method of a durable class as a job: background work that resumes after a crash or a failover.

    A handler starts the job with ``self.method.start(...)``, and the server keeps handling messages while the job runs.
    The job's first argument is a handle to the server, not its state. After an interruption the job runs again from its
    beginning, and each ``step`` that has finished returns its saved result.

    Example::

        class Order(zc.GenServer, durable="orders"):
            @zc.call
            def place(self, amount: int) -> str:
                return self.fulfil.start(amount)

            @zc.job
            async def fulfil(order, amount: int) -> None:
                await zc.step("charge", charge_card, amount, retries=5)
                await zc.sleep("cooling off", 3600)

    Args:
        function: The async method. Omit it in order to pass options, as in ``@zc.job(limit=exports)``.
        limit: A ``Limit`` whose permit the whole job holds. For a group, a priority or a cost, pass a function of the
            job's arguments: ``limit=lambda tenant, *_: exports(group=tenant)``. By default there is no limit.
    """
    return partial(JobMethod, limit=limit) if function is ... else JobMethod(function, limit)


class JobMethod[**P, R](JobRunner):
    """The descriptor that ``@job`` creates; ``function`` is the decorated function."""

    def __init__(self, function: Callable[..., Any], limit: JobLimit = None) -> None:
        _check(function)
        is_function = callable(limit) and not isinstance(limit, HasTerms)
        if limit is None or is_function:
            self.limit = limit
        else:
            self.limit = terms_of(limit)
        self.function = function
        self.name = function.__name__
        self.names: list[str] = []  # more than one after ``former_name = job``

    def __set_name__(self, owner: type[Any], name: str) -> None:
        """Add the typed methods of jobs to the class. New jobs are saved under the first name that it still has."""
        self.names.append(name)
        self.name = next((each for each in self.names if getattr(owner, each, None) is self), name)
        for method in (*OWN_METHODS, *_calls_of(self, name)):
            setattr(owner, method.name, method)
        owner._has_jobs = True

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> JobMethod[P, R]: ...
    @overload
    def __get__(self, handle: object, owner: type[Any]) -> BoundJob[P, R]: ...
    def __get__(self, handle: Any, owner: type[Any]) -> Any:
        if handle is None:
            return self
        # ``self`` in a handler is tested first: it has no ``_dest``, and to look for an empty slot is slow.
        state = running_state()
        if state is not None and getattr(handle, "_saved", None) is state:
            return BoundJob(self, state)
        dest = getattr(handle, "_dest", None)
        if dest is None:  # the server itself, outside of its handlers
            return BoundJob(self, getattr(handle, "_saved", None))
        return BoundJob(self, None, partial(getattr, handle), is_restarted=not isinstance(dest, Pid))

    def __call__(self, *_: object, **__: object) -> NoReturn:
        raise UsageError(f"{self.function.__qualname__} is a job: a handler begins it with self.{self.name}.start(...)")

    def encode_arguments(self, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> bytes:
        """Return the arguments of a new job as they are saved. Raises UsageError if they do not fit; EncodeError."""
        problem = misfit(self.function, len(arguments), *keywords)
        if problem:
            raise UsageError(f"{self.function.__qualname__}: {problem}. No job was started")
        return encode_bounded("the arguments of the job {}", self.name, (arguments, keywords))

    @cached_property
    def _signature(self) -> inspect.Signature:
        return signature(self.function)

    @cached_property
    def _has_defaults(self) -> bool:
        return any(each.default is not each.empty for each in self._signature.parameters.values())

    def terms_for(self, encoded: bytes) -> PermitTerms:
        """Return what a job with these arguments asks of its limit. Raises ConfigError.

        A function in ``limit=`` gets all arguments that can be positional as such, with their defaults.
        """
        if isinstance(self.limit, PermitTerms):
            return self.limit
        decoded: Any = decode_stored(encoded)
        arguments, keywords = decoded[:2]
        if keywords or self._has_defaults:
            bound = self._signature.bind(None, *arguments, **keywords)
            bound.apply_defaults()
            arguments = bound.args[1:]
            keywords = bound.kwargs
        try:
            return terms_of(self.limit(*arguments, **keywords))
        except Exception as error:
            raise ConfigError(f"limit= of {self.function.__qualname__} fails for its arguments: {error!r}") from error


def _check(function: Any) -> None:
    """Raise ConfigError if this cannot be the function of a job."""
    if isinstance(function, HasTerms | PermitTerms):
        raise ConfigError("the limit of a job is a keyword: @zc.job(limit=...)")
    if isinstance(function, type) or not callable(function):
        raise ConfigError(f"@job decorates a method, not {function!r}")
    if not inspect.iscoroutinefunction(function):
        raise ConfigError(
            f"{function.__qualname__} cannot be a job, which is an `async def` that does not yield. Blocking code "
            "belongs in a step: await zc.step(name, function)"
        )
    name = function.__name__
    if name in vars(GenServer):
        raise ConfigError(f"{function.__qualname__} cannot be a job: every server has a {name!r} of its own")


def _calls_of(job: JobMethod[..., Any], name: str) -> list[CallMethod[..., Any]]:
    """Return the calls that a handle has as ``name.start`` and so on."""

    @wraps(job.function)  # for its signature, and so that the classes in its annotations are declared
    def start_call(server: Any, /, *arguments: Any, **keywords: Any) -> str:
        if CUTOFFS in server._saved.extra_fields:
            cancelled_id = commands.end_cancelled_start(server._saved, job.name)
            if cancelled_id is not None:
                return cancelled_id
        return str(server._saved.feature(ServerJobs).start(job, job.encode_arguments(arguments, keywords)))

    def signal_call(server: Any, name: str, value: Any = None, *, job_id: str | None = None) -> bool:
        is_taken = commands.signal(server._saved, job.name, name, value, job_id)
        inbox = server._saved.find(Inbox)
        if not is_taken and inbox is not None and inbox.running is not None:  # nobody reads the reply to a letter
            raise UsageError(NOT_TAKEN.format(job.name, name))
        return is_taken

    def cancel_call(server: Any, job_id: str | None = None) -> Any:
        return commands.cancel_for_caller(server, job.name, job_id)

    def accept_call(server: Any, job_id: str | None = None) -> bool:
        return commands.accept(server._saved, job.name, job_id)

    async def retry_call(server: Any, job_id: str, *, from_step: str | None = None, force: bool = False) -> bool:
        return await commands.retry(server._saved, job.name, job_id, from_step, force)

    async def discard_call(server: Any, job_id: str) -> bool:
        return await commands.discard(server._saved, job.name, job_id)

    calls: dict[str, Callable[..., Any]] = {
        "start": start_call,
        "signal": signal_call,
        "cancel": cancel_call,
        "accept": accept_call,
        "retry": retry_call,
        "discard": discard_call,
    }

    def check_start(*arguments: Any, **keywords: Any) -> None:
        job.encode_arguments(arguments, keywords)

    checks: dict[str, Callable[..., None]] = {"start": check_start, "signal": commands.check_signal}
    for command, call in calls.items():  # the sender of a letter runs these, because it gets no reply
        vars(call)["check_values"] = checks.get(command, commands.check_job_id)
    if isinstance(job.limit, PermitTerms):  # a function may have effects or need the node, so no sender calls it
        vars(start_call)["limit_name"] = job.limit.limit
    return [CallMethod(named(f"{name}.{command}", call), raises=REFUSED) for command, call in calls.items()]


# --- the functions for the code of a job. Each checks its arguments, and passes them to the Steps of the running job.


class CurrentJob(NamedTuple):
    """The running job. ``key`` is that of its worker.

    ``attempt`` begins at 1, and grows each time that the job resumes. ``retry`` is 0 in the first try of a step.
    """

    id: str
    key: str
    attempt: int
    retry: int


def current_steps(user: str = "this") -> Steps:
    """Return the steps of the running job. The UsageError outside of one names ``user``."""
    steps = STEPS.get()
    if steps is None:
        raise UsageError(f"{user} is for the code of a @zc.job method, and this code runs in no job")
    return steps


@overload
async def step[*Ts, R](
    name: str,
    function: Callable[[*Ts], Awaitable[R]],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    backoff: Backoff | None = None,
    timeout_s: float | None = None,
    limit: HasTerms | PermitTerms | None = None,
) -> R: ...
@overload
async def step[*Ts, R](
    name: str,
    function: Callable[[*Ts], R],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    backoff: Backoff | None = None,
    timeout_s: float | None = None,
    limit: HasTerms | PermitTerms | None = None,
) -> R: ...
async def step[*Ts](
    name: str,
    function: Callable[[*Ts], Any],
    /,
    *arguments: *Ts,
    retries: int = 0,
    retry_on: RetryOn = Exception,
    backoff: Backoff | None = None,
    timeout_s: float | None = None,
    limit: HasTerms | PermitTerms | None = None,
) -> Any:
    """Run a function as a step of the current job, at least once, and commit its result or its exception.

    When the job resumes, a finished step returns its saved result, or raises its saved exception, without running
    again. What the step has changed in a list, dict, set or dataclass among its arguments is restored in place. A call
    to a worker inside a step takes effect exactly once.

    Example::

        receipt = await zc.step("charge", charge_card, amount, retries=5, retry_on=ConnectionError)

    Args:
        name: The name under which the result is saved. It must be unique within the job.
        function: An async function, or a plain function, which runs in a thread.
        *arguments: The arguments for the function.
        retries: Number of attempts after the first. Defaults to 0. The first retry is immediate, and the next ones wait
            2 seconds, 4 seconds, and so on up to 5 minutes. If the exception carries a longer ``Retry-After``, the step
            waits that long, up to an hour.
        retry_on: Which exceptions are retried: a class, a tuple of classes, or a predicate that gets the exception.
            Defaults to ``Exception``.
        backoff: A function that gets the exception and the number of the failed attempt, starting at 1. It returns the
            seconds until the next attempt, or None for the default wait. If it fails, the failure is logged and the
            default applies.
        timeout_s: Time limit for each attempt, in seconds, after which the attempt fails with ``TimeoutError``. A
            thread cannot be interrupted, and keeps running. The default, None, means no limit.
        limit: A ``Limit``, or ``limit(group=..., priority=..., cost=...)``. Each attempt first waits for a permit. By
            default there is no limit.
    Returns:
        The result of the function.
    Raises:
        UsageError: The caller is not a job, or the job has already used this name.
        EncodeError: The function has run, but its result cannot be stored.
    """
    if isinstance(function, CoroutineType):
        function.close()
        raise UsageError(f"pass the function and its arguments, not its call: zc.step({name!r}, function, *arguments)")
    steps = STEPS.get() or current_steps("zc.step()")
    if not callable(function):
        raise UsageError(f"the step {name!r} needs a function, not {function!r:.80}: zc.step(name, function, ...)")
    if retries or type(retries) is not int or timeout_s is not None or backoff is not None:
        check_tries(retries, timeout_s, backoff)
    if retry_on is not Exception:
        check_retry_on(retry_on)
    terms = None if limit is None else terms_of(limit)
    call = new_tuple(StepFunction, function, arguments, retries, retry_on, timeout_s, terms, backoff)
    return await steps.run(name, call)


def check_tries(retries: int, timeout_s: float | None, backoff: Backoff | None) -> None:
    """Raise ConfigError if these options of a step are invalid."""
    if type(retries) is not int or retries < 0:
        raise ConfigError(f"retries= is an int of at least 0, not {retries!r}")
    if timeout_s is not None and not is_duration(timeout_s):
        raise ConfigError(f"timeout_s= is None or a number of seconds, not {timeout_s!r}")
    if backoff is not None and (not callable(backoff) or inspect.iscoroutinefunction(backoff)):
        raise ConfigError(f"backoff= is a plain def of the error and the number of the try, not {backoff!r:.80}")


async def sleep(name: str, delay_s: float | None = None, /) -> None:
    """Pause the current job durably: the delay counts from the first time that the job reached this call, across
    crashes.

    During a sleep of more than a minute the job leaves memory, so that its worker can sleep too. The job then resumes
    from its beginning, and skips its finished steps.

    Args:
        name: A name that is unique among the job's steps.
        delay_s: The duration, in seconds. It is required.
    Raises:
        UsageError: The caller is not a job, or is under ``asyncio.timeout`` or ``asyncio.wait_for``.
        ConfigError: ``delay_s`` is missing or invalid.
    """
    steps = current_steps("zc.sleep(), unlike asyncio.sleep(),")
    if delay_s is None or not _is_seconds(delay_s):
        raise ConfigError('a durable sleep takes a name and a number of seconds, as in zc.sleep("reminder", 3600)')
    await steps.sleep(name, delay_s)


async def wait(name: str, /, *, timeout_s: float | None = None) -> Any:
    """Pause the current job until it receives a signal, which is sent with ``worker.method.signal(name, value)``.

    A signal that has arrived before this call is not lost. During a wait of more than a minute the job leaves memory,
    and uses no resources. A job with many steps first stays in memory for a while after each signal.

    Args:
        name: The name of the signal.
        timeout_s: Maximum time to wait, in seconds, counted from the first time that the job reached this call. The
            default, None, means no limit.
    Returns:
        The value that was sent with the signal.
    Raises:
        TimeoutError: No signal arrived in time. A later signal is not accepted, unless the job waits for that name
            again.
        UsageError: The caller is not a job, or is under ``asyncio.timeout`` or ``asyncio.wait_for``.
    """
    steps = current_steps("zc.wait(), unlike asyncio.wait(),")
    if timeout_s is not None and not _is_seconds(timeout_s):
        raise ConfigError(f"timeout_s= is None or a number of seconds, not {timeout_s!r}")
    return await steps.wait(checked_signal(name), timeout_s)


def _is_seconds(value: object) -> bool:
    return not isinstance(value, bool) and isinstance(value, int | float) and not math.isnan(value)


def current_job() -> CurrentJob:
    """Return information about the current job.

    Returns:
        A named tuple with the job's ``id``, the ``key`` of its worker, its ``attempt``, which starts at 1 and increases
        each time that the job resumes, and ``retry``, which is 0 in the first attempt of a step.
    Raises:
        UsageError: The caller is not a job.
    """
    attempt = current_steps("zc.current_job()").attempt
    running = STEP.get()
    return CurrentJob(attempt.id, attempt.key.name, attempt.number, 0 if running is None else running.retry)


def step_key() -> str:
    """Return an idempotency key for an external service. The key is the same each time that the current step runs, and
    differs from the key of every other step.

    Raises:
        UsageError: The caller is not the function of a step.
    """
    running = STEP.get()
    if running is None:
        raise UsageError("zc.step_key() is for the function of a step: call it inside that, not in its arguments")
    return running.key
