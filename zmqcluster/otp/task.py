"""Task: one function in its own process; the owner awaits its result.

    owner ── spawn, link, monitor ──> task: function(*arguments)
      ^                                 │
      └── TaskResult(ref, value) ───────┘   then Down(ref, pid, Normal()), which the await removes

The process that starts a task owns it. Only the owner may await it, because the result is a message to the owner. A
server can handle the message in ``handle_info`` instead of awaiting.
Invariant: after the outcome was received by any method, or an await has timed out, no message of the task reaches the
owner's mailbox. The only exception is the Exit of a linked task, if the owner traps exits. Source: Elixir Task.
"""

import inspect
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Generic, ParamSpec, TypeVar, TypeVarTuple, overload

from zmqcluster.core import Down, MessageAbout, current_scheduler, monitor, register_message
from zmqcluster.core import self as current_pid
from zmqcluster.errors import CallTimeout, ConfigError, NotInProcess, ServerExited, UsageError
from zmqcluster.exits import Kill, Killed, Shutdown
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.plain_function import qualified_name
from zmqcluster.runtime.fairness import let_others_run
from zmqcluster.runtime.process import demonitor, exit, link, receive, send, spawn, spawn_link, unlink
from zmqcluster.support.frozen import frozen

DEFAULT_TIMEOUT_S = 5.0  # Source: Task.await/2

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)
Ts = TypeVarTuple("Ts")


@frozen
class TaskResult:
    """The message in which a ``Task`` sends its result to its owner. A server that owns a task receives it in
    ``handle_info``.

    Attributes:
        ref: The ``ref`` of the task.
        value: The result of the task's function.
    """

    ref: Ref
    value: Any


@frozen
class Finished(Generic[T_co]):
    """The outcome of a task whose function has returned.

    Attributes:
        value: The result of the function.
    """

    value: T_co


@frozen
class Exited:
    """The outcome of a task whose process exited before its function returned.

    Attributes:
        reason: The exit reason, such as ``Crashed(...)``.
    """

    reason: Any


register_message(TaskResult, "task.TaskResult")
register_message(Finished, "task.Finished")
register_message(Exited, "task.Exited")

Outcome = Finished[T] | Exited


class Task(Generic[T_co]):
    """A function that runs in its own process, and whose result can be awaited. Create one with ``Task.spawn`` or a
    ``TaskSupervisor``.

    Example::

        task = zc.Task.spawn(fetch_price, "bolt")
        price = await task.result(timeout_s=2)

    Attributes:
        pid: The task's process.
        ref: Identifies the task's ``TaskResult`` and ``Down`` messages.
        owner: The process that may await the task.
        label: The qualified name of the task's function.
    """

    __slots__ = ("_is_closed", "label", "owner", "pid", "ref")

    def __init__(self, pid: Pid, ref: Ref, owner: Pid, label: str) -> None:
        self.pid = pid
        self.ref = ref
        self.owner = owner
        self.label = label
        self._is_closed = False  # the outcome was received, or is no longer wanted

    def __repr__(self) -> str:
        return f"<Task {self.label} {self.pid!r}>"

    # --- start
    @overload
    @classmethod
    def spawn(
        cls, function: Callable[P, Coroutine[Any, Any, T]], *arguments: P.args, **keywords: P.kwargs
    ) -> Task[T]: ...
    @overload
    @classmethod
    def spawn(cls, function: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> Task[T]: ...
    @classmethod
    def spawn(cls, function: Any, *arguments: Any, **keywords: Any) -> Any:
        """Run a function in a new process that is linked to the current process, which owns the task.

        Because of the link, the owner exits if the function raises an exception, unless the owner traps exits, and the
        task exits if its owner fails. With ``TaskSupervisor.spawn_nolink``, only the wait for the result fails.

        Args:
            function: A plain or async function.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        Returns:
            The task.

        Source: Task.async/1.
        """
        check_function(function)
        scheduler, owner, refs = current_scheduler(), current_pid(), list[Ref]()
        label = qualified_name(function)
        pid: Pid = scheduler.spawn(_run(refs, function, arguments, keywords), link=True, label=label)
        refs.append(monitor(pid, "demonitor"))
        return Task(pid, refs[0], owner, label)

    @staticmethod
    def start(function: Callable[[*Ts], object], *arguments: *Ts) -> Pid:
        """Run a function whose result is not needed in a new process, without a link, and return the process's pid.

        Args:
            function: A plain or async function.
            *arguments: The positional arguments for the function.

        Source: Task.start/1.
        """
        return spawn(function, *arguments)

    @staticmethod
    def start_link(function: Callable[[*Ts], object], *arguments: *Ts) -> Pid:
        """Run a function whose result is not needed in a new process that is linked to the current one, and return its
        pid.

        Args:
            function: A plain or async function.
            *arguments: The positional arguments for the function.

        Source: Task.start_link/1.
        """
        return spawn_link(function, *arguments)

    # --- outcome
    async def result(self, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> T_co:
        """Wait for the task's function, and return its result.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 5. None means no limit.
        Raises:
            CallTimeout: The function has not returned in time. It may still be running, and its result is dropped.
            ServerExited: The task's process has exited. The error has the exit reason.
            UsageError: The current process is not the owner, or has already received the outcome.

        Source: Task.await/2, which exits the caller instead of raising.
        """
        outcome = await self.poll(timeout_s)
        if outcome is None:
            self._ignore_messages()
            raise CallTimeout(self, timeout_s)
        return self._value(outcome)

    async def poll(self, timeout_s: float | None = DEFAULT_TIMEOUT_S) -> Outcome[T_co] | None:
        """Wait for the task's outcome, without raising an error if the task fails or takes too long.

        Args:
            timeout_s: Maximum time to wait, in seconds. Defaults to 5. None means no limit.
        Returns:
            ``Finished(value)`` or ``Exited(reason)``. None if the task is still running, in which case it can be polled
            again.

        Source: Task.yield/2.
        """
        self._check_owner()
        try:
            return self._outcome_of(await receive(MessageAbout(TaskResult, (self.ref,)), timeout_s=timeout_s))
        except TimeoutError:
            return None

    async def shutdown(self, timeout_s: float | None = 5.0) -> Outcome[T_co] | None:
        """Stop the task with the exit signal ``Shutdown``, and kill it if it does not exit in time.

        Args:
            timeout_s: Time before the task is killed, in seconds. Defaults to 5. 0 kills it immediately, and None waits
                without limit.
        Returns:
            None if the exit signal stopped the task. Otherwise the outcome that the task reached first, or
            ``Exited(Killed())`` if it was killed after ``timeout_s``.

        Source: Task.shutdown/2.
        """
        self._check_owner()
        unlink(self.pid)
        exit(self.pid, Kill() if timeout_s == 0 else Shutdown())
        outcome = await self.poll(timeout_s or None)
        if outcome is None:
            exit(self.pid, Kill())
            outcome = await self.poll(None)
        expected = Exited(Killed() if timeout_s == 0 else Shutdown())
        return None if outcome == expected else outcome

    async def ignore(self) -> Outcome[T_co] | None:
        """Unlink the task and drop its future result, but let it keep running.

        Returns:
            The task's outcome if it has already arrived, otherwise None.

        Source: Task.ignore/1.
        """
        outcome = await self.poll(0)
        if outcome is None:
            unlink(self.pid)
            self._ignore_messages()
        return outcome

    @staticmethod
    async def await_many(tasks: Iterable[Task[T]], timeout_s: float | None = DEFAULT_TIMEOUT_S) -> list[T]:
        """Wait for several tasks, and return a list of their results in the order of ``tasks``.

        Args:
            tasks: Tasks that the current process owns.
            timeout_s: Maximum time to wait for all tasks together, in seconds. Defaults to 5. None means no limit.
        Raises:
            CallTimeout: A task has not returned in time. The tasks may still be running, and their results are dropped.
            ServerExited: A task exited without a result. This is raised immediately, and the other results are dropped.

        Source: Task.await_many/2.
        """
        waited = list(tasks)
        outcomes = await _receive_outcomes(waited, timeout_s, stop_at_exit=True)
        for task in waited:
            task._ignore_messages()
        for task, outcome in zip(waited, outcomes, strict=True):
            if isinstance(outcome, Exited):
                task._value(outcome)
        if None in outcomes:
            raise CallTimeout(waited, timeout_s)
        return [task._value(outcome) for task, outcome in zip(waited, outcomes, strict=True) if outcome is not None]

    @staticmethod
    async def poll_many(
        tasks: Iterable[Task[T]], timeout_s: float | None = DEFAULT_TIMEOUT_S
    ) -> list[tuple[Task[T], Outcome[T] | None]]:
        """Wait for the outcomes of several tasks, without raising an error if one fails or takes too long.

        Args:
            tasks: Tasks that the current process owns.
            timeout_s: Maximum time to wait for all tasks together, in seconds. Defaults to 5. None means no limit.
        Returns:
            A list of pairs: each task, and its ``Finished`` or ``Exited``, or None if it is still running.

        Source: Task.yield_many/2.
        """
        waited = list(tasks)
        return list(zip(waited, await _receive_outcomes(waited, timeout_s), strict=True))

    def _outcome_of(self, message: TaskResult | Down) -> Outcome[T_co]:
        self._ignore_messages()
        return Finished(message.value) if isinstance(message, TaskResult) else Exited(message.reason)

    def _value(self, outcome: Outcome[T_co]) -> T_co:
        if isinstance(outcome, Finished):
            return outcome.value
        raise ServerExited(self, outcome.reason) from getattr(outcome.reason, "exception", None)

    def _ignore_messages(self) -> None:
        """Remove the monitor and its alias, so that no further message of the task reaches the mailbox."""
        self._is_closed = True
        demonitor(self.ref, flush=True)

    def _check_owner(self) -> None:
        try:
            caller = current_pid()
        except NotInProcess:
            problem = f"{self!r} is awaited by the process that started it, and not in a task of asyncio that it made"
            raise UsageError(f"{problem}: for many at once there is Task.await_many") from None
        if caller != self.owner:
            raise UsageError(f"{self!r} belongs to {self.owner!r}: only the process that started a task may await it")
        if self._is_closed:
            raise UsageError(f"the outcome of {self!r} was taken already, or its await timed out")


def own_task(pid: Pid, label: str, *, is_linked: bool) -> Task[Any]:
    """Make the running process the owner of a task that a TaskSupervisor has started."""
    if is_linked:
        link(pid)
    return Task(pid, monitor(pid, "demonitor"), current_pid(), label)


async def call_function(function: Callable[..., Any], arguments: Sequence[Any], keywords: dict[str, Any]) -> Any:
    """Call a plain or an async function."""
    value = function(*arguments, **keywords)
    return await value if inspect.isawaitable(value) else value


def check_function(function: object) -> None:
    """Raises ConfigError if ``function`` cannot be called."""
    if not callable(function):
        raise ConfigError(f"a task is a function and its arguments, not {function!r}")


async def _run(refs: list[Ref], function: Callable[..., Any], arguments: Any, keywords: Any) -> None:
    value = await call_function(function, arguments, keywords)
    send_result(refs[0], value)


def send_result(ref: Ref, value: Any) -> None:
    """Send the result to the owner, which monitors the task with ``ref``. ``ref`` is an alias of the owner."""
    send(ref, TaskResult(ref, value))


async def _receive_outcomes(
    tasks: list[Task[T]], timeout_s: float | None, *, stop_at_exit: bool = False
) -> list[Outcome[T] | None]:
    """The outcomes that arrive within ``timeout_s``, in the order of the tasks; None for the others."""
    for task in tasks:
        if not isinstance(task, Task):
            raise ConfigError(f"{task!r} is no Task: Task.spawn(function, ...) returns one")
        task._check_owner()
    if not tasks:
        await let_others_run(current_scheduler())
    pending = {task.ref: task for task in tasks}
    outcomes: dict[Ref, Outcome[T]] = {}
    loop = current_scheduler().loop
    deadline = None if timeout_s is None else loop.time() + timeout_s

    while pending:
        left_s = None if deadline is None else max(0.0, deadline - loop.time())
        try:
            message = await receive(MessageAbout(TaskResult, pending), timeout_s=left_s)
        except TimeoutError:
            break
        outcome = outcomes[message.ref] = pending.pop(message.ref)._outcome_of(message)
        if stop_at_exit and isinstance(outcome, Exited):
            break
    return [outcomes.get(task.ref) for task in tasks]
