"""TaskSupervisor: a dynamic supervisor whose children are tasks. It counts, limits and stops them.

    owner ── start ──> TaskSupervisor ── starts ──> task, which waits
      └── link (spawn only), monitor, RunTask(ref) ──> task: function(*arguments) ──> TaskResult to the owner

``spawn`` links the task to its owner; ``spawn_nolink`` does not, so that after a crash only the await fails. Tasks are
temporary children by default. A supervisor on another node runs only functions that its node exports, see ``remote``:
they are sent by name. Source: Elixir Task.Supervisor, which takes a module and a function for that.
"""

from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Unpack, overload

from zmqcluster.core import Continue, Down, Stop, current_scheduler, message
from zmqcluster.core import self as current_pid
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.plain_function import qualified_name
from zmqcluster.otp.child_spec import SHUTDOWN_S, ChildSpec, Restart
from zmqcluster.otp.dynamic_supervisor import DynamicSupervisor
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.task import Task, call_function, check_function, own_task, send_result
from zmqcluster.otp.task_stream import Source, StreamOptions, TaskStream, stream_tasks
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import demonitor, monitor, receive, send, set_label
from zmqcluster.runtime.remote.exported_functions import function_name
from zmqcluster.runtime.remote.service import PROCEED_S_MAX


@message(tag="task.Go")
@dataclass(frozen=True, slots=True)
class RunTask:
    """Message from the owner to the task: the owner monitors it with ``ref``, so the function can run."""

    ref: Ref


class TaskServer(GenServer):
    """Runs a function as the child of a supervisor.

    In a list of children, ``(TaskServer, function, *arguments)`` runs the function once, after the children before it
    have started.
    """

    @classmethod
    def child_spec(cls, function: Callable[..., Any], *arguments: Any) -> ChildSpec:
        """Return the ``ChildSpec`` of a temporary child that runs a function. The child's id is the function's name.

        Args:
            function: A plain or async function.
            *arguments: The positional arguments for the function.

        Source: Task.child_spec/1.
        """
        check_function(function)
        return ChildSpec(qualified_name(function), cls, (function, arguments), restart="temporary")

    def init(
        self,
        function: Callable[..., Any] | str,
        arguments: tuple[Any, ...] = (),
        keywords: dict[str, Any] | None = None,
        owner: Pid | None = None,
    ) -> Continue:
        """Run the function, after the owner's ``RunTask`` if there is an owner. Another node sends only its name."""
        if isinstance(function, str):
            function = node().remote.function(function)
        self.function = qualified_name(function)
        set_label(self.function)
        return Continue((function, arguments, keywords or {}, owner))

    async def handle_continue(self, value: Any) -> Stop:
        function, arguments, keywords, owner = value
        ref = None if owner is None else await _wait_for_owner(owner)
        if owner is None or ref is not None:
            result = await call_function(function, arguments, keywords)
            if ref is not None:
                send_result(ref, result)
        return Stop()


async def _wait_for_owner(owner: Pid) -> Ref | None:
    """Wait for the ``RunTask`` of the owner and return its ref; None if the owner has exited or was cancelled."""
    ref = monitor(owner)
    try:
        message = await receive(
            lambda message: isinstance(message, RunTask) or (isinstance(message, Down) and message.ref == ref),
            timeout_s=PROCEED_S_MAX,
        )
    except TimeoutError:
        return None
    demonitor(ref, flush=True)
    return message.ref if isinstance(message, RunTask) else None


class TaskSupervisor(DynamicSupervisor):
    """A ``DynamicSupervisor`` whose children are tasks. The tasks are stopped when the supervisor stops."""

    # --- tasks with a result
    @overload
    async def spawn[**P, T](
        self, function: Callable[P, Coroutine[Any, Any, T]], *arguments: P.args, **keywords: P.kwargs
    ) -> Task[T]: ...
    @overload
    async def spawn[**P, T](self, function: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> Task[T]: ...
    async def spawn(self, function: Any, *arguments: Any, **keywords: Any) -> Any:
        """Run a function as a child of this supervisor, linked to the current process as with ``Task.spawn``.

        Args:
            function: A plain or async function.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        Returns:
            The ``Task``, which the current process owns.
        Raises:
            MaxChildren: The supervisor is full.
            NoProcessError: The supervisor is not running.

        Source: Task.Supervisor.async/2.
        """
        return await self._spawn(function, arguments, keywords, is_linked=True)

    @overload
    async def spawn_nolink[**P, T](
        self, function: Callable[P, Coroutine[Any, Any, T]], *arguments: P.args, **keywords: P.kwargs
    ) -> Task[T]: ...
    @overload
    async def spawn_nolink[**P, T](
        self, function: Callable[P, T], *arguments: P.args, **keywords: P.kwargs
    ) -> Task[T]: ...
    async def spawn_nolink(self, function: Any, *arguments: Any, **keywords: Any) -> Any:
        """Run a function as a child of this supervisor, without a link to the current process. If the task crashes, its
        ``result`` raises ``ServerExited``, and the owner keeps running.

        Args:
            function: A plain or async function.
            *arguments: The positional arguments for the function.
            **keywords: The keyword arguments for the function.
        Returns:
            The ``Task``, which the current process owns.
        Raises:
            MaxChildren: The supervisor is full.
            NoProcessError: The supervisor is not running.

        Source: Task.Supervisor.async_nolink/2.
        """
        return await self._spawn(function, arguments, keywords, is_linked=False)

    async def _spawn(self, function: Any, arguments: Any, keywords: Any, *, is_linked: bool) -> Task[Any]:
        sendable = self._sendable(function)
        spec = ChildSpec("task", TaskServer, (sendable, arguments, keywords, current_pid()), restart="temporary")
        task = own_task(await self._start(spec), qualified_name(function), is_linked=is_linked)
        send(task.pid, RunTask(task.ref))
        return task

    # --- tasks without a result
    async def start_child[*Ts](  # type: ignore[override]  # it takes a function, not a child specification
        self,
        child: Callable[[*Ts], object],
        *arguments: *Ts,
        restart: Restart = "temporary",
        shutdown_s: float | None = SHUTDOWN_S,
    ) -> Pid:
        """Run a function whose result is not needed as a child of this supervisor.

        Args:
            child: A plain or async function.
            *arguments: The arguments for the function.
            restart: ``"temporary"``, the default, runs the function once. ``"transient"`` runs it again after a crash,
                and ``"permanent"`` after any exit.
            shutdown_s: How long the task may take to stop before it is killed, in seconds. Defaults to 5. None means no
                limit.
        Returns:
            The pid of the task.
        Raises:
            MaxChildren: The supervisor is full.

        Source: Task.Supervisor.start_child/3.
        """
        sendable = self._sendable(child)
        return await self._start(
            ChildSpec("task", TaskServer, (sendable, arguments), restart=restart, shutdown_s=shutdown_s)
        )

    def _sendable(self, function: Any) -> Any:
        """The function, or its name for a supervisor on another node. Raises ConfigError if it cannot be called."""
        check_function(function)
        dest = self.dest if isinstance(self.dest, tuple | Ref) else self.whereis()
        target = dest[1] if isinstance(dest, tuple) else dest and dest.node
        return function if target in (None, current_scheduler().node) else function_name(function)

    async def _start(self, spec: ChildSpec) -> Pid:
        pid: Pid = await self._request_start((spec,), is_batch=False)
        return pid

    # --- streams
    @overload
    def stream[Item, T](
        self,
        function: Callable[[Item], Coroutine[Any, Any, T]],
        items: Source[Item],
        **options: Unpack[StreamOptions],
    ) -> TaskStream[T]: ...
    @overload
    def stream[Item, T](
        self, function: Callable[[Item], T], items: Source[Item], **options: Unpack[StreamOptions]
    ) -> TaskStream[T]: ...
    def stream(self, function: Any, items: Any, **options: Unpack[StreamOptions]) -> TaskStream[Any]:
        """Run a function for each item in children of this supervisor, and iterate over the outcomes. The tasks are
        linked, so a crash stops the consumer unless it traps exits.

        Args:
            function: A plain or async function, which is called with one item.
            items: An iterable or async iterable.
            **options: The options of ``stream_tasks``, such as ``max_concurrency`` and ``timeout_s``.
        Returns:
            An async iterator that yields ``Finished(value)`` or ``Exited(reason)`` for each item.
        """
        return stream_tasks(function, items, lambda item: self._spawn(function, (item,), {}, is_linked=True), **options)

    @overload
    def stream_nolink[Item, T](
        self,
        function: Callable[[Item], Coroutine[Any, Any, T]],
        items: Source[Item],
        **options: Unpack[StreamOptions],
    ) -> TaskStream[T]: ...
    @overload
    def stream_nolink[Item, T](
        self, function: Callable[[Item], T], items: Source[Item], **options: Unpack[StreamOptions]
    ) -> TaskStream[T]: ...
    def stream_nolink(self, function: Any, items: Any, **options: Unpack[StreamOptions]) -> TaskStream[Any]:
        """Run a function for each item in children of this supervisor, and iterate over the outcomes. The tasks are not
        linked, so a crash only yields ``Exited(reason)``.

        Args:
            function: A plain or async function, which is called with one item.
            items: An iterable or async iterable.
            **options: The options of ``stream_tasks``, such as ``max_concurrency`` and ``timeout_s``.
        Returns:
            An async iterator that yields ``Finished(value)`` or ``Exited(reason)`` for each item.
        """
        return stream_tasks(
            function, items, lambda item: self._spawn(function, (item,), {}, is_linked=False), **options
        )
