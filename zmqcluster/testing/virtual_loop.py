"""Event loop with a virtual clock: an hour passes as fast as the callbacks of that hour run.

    ready ──run──> callbacks ──call_at──> timers
      ^                                     |
      └── nothing is ready: now = the next ─┘      does not wait and reads no sockets

It can suspend the callbacks of one simulated machine, as SIGSTOP and kill -9 do. Such a *cell* has all callbacks that
are scheduled, directly or indirectly, from one context: tasks, timers, and the frames that the network delivers in the
context of their receiver. The callbacks of a killed cell are held until the loop closes, because the garbage collector
would run the ``finally`` blocks of their coroutines.

Invariant: the clock moves only when no callback is ready, so equal programs with equal seeds run the same callbacks in
the same order, on any machine.
Rules: real I/O raises UsageError; an executor runs its function at once, in the loop. If no callback is ready and no
timer is set, ``Deadlock`` is raised; if the clock never moves, ``Livelock``. A callback or a process may run the loop
that it runs in: it is blocked meanwhile, and all others run.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, NoReturn

from zmqcluster.core import call_outside, current_scheduler
from zmqcluster.errors import UsageError
from zmqcluster.integrations.django.detection import ready_django
from zmqcluster.runtime.introspection import async_generators_of
from zmqcluster.runtime.thread_pool import call_wrapped
from zmqcluster.testing.callback_queue import Callback, CallbackQueue

CELL: ContextVar[str | None] = ContextVar("zmqcluster.testing.cell", default=None)
TURNS_MAX = 100_000  # turns of the loop without a move of the clock
STEP_MS = 5.0  # default interval at which ``run_until`` calls its predicate


class Deadlock(UsageError):
    """Nothing is scheduled, so the loop would wait forever. Pending: {0.pending}"""

    FIELDS = ("pending",)
    pending: str


class Livelock(UsageError):
    """{0.turns} turns of the loop at {0.now_ms:.3f} ms and time does not move: something reschedules itself at once."""

    FIELDS = ("turns", "now_ms")
    turns: int
    now_ms: float


class LoopRun:
    """One call that runs the loop until ``is_over``."""

    def __init__(self) -> None:
        self.is_over = False

    def end(self, _: object = None) -> None:
        self.is_over = True


class VirtualLoop(asyncio.BaseEventLoop):
    """An asyncio event loop in virtual time. When nothing is ready to run, its clock jumps to the next timer.

    Tasks, ``asyncio.timeout``, task groups and nodes run in it unchanged. It has no sockets or subprocesses, and
    ``run_in_executor`` calls its function immediately, so every run is deterministic.

    Args:
        start_s: The initial value of ``loop.time()``, in seconds. Defaults to 0.
        turns_max: The number of loop iterations without any advance of the clock after which ``Livelock`` is raised.
            Defaults to 100,000.
    """

    is_virtual = True  # a scheduler on such a loop counts its turns instead of timing them

    def __init__(self, start_s: float = 0.0, *, turns_max: int = TURNS_MAX) -> None:
        super().__init__()
        self._callbacks = callbacks = CallbackQueue(CELL, self._on_error, start_s, turns_max)
        self.time = callbacks.time  # type: ignore[method-assign]
        self.call_soon = callbacks.call_soon  # type: ignore[assignment, method-assign]
        self.call_soon_threadsafe = callbacks.call_soon  # type: ignore[assignment, method-assign]
        self.call_later = callbacks.call_later  # type: ignore[assignment, method-assign]
        self.call_at = callbacks.call_at  # type: ignore[assignment, method-assign]
        self._run: LoopRun | None = None  # the innermost; None: ``run_forever`` was called from outside
        self._no_cell = Context()
        self.failures: list[dict[str, Any]] = []
        self.set_exception_handler(lambda _, context: self.failures.append(context))

    @property
    def now_ms(self) -> float:
        """The virtual time in milliseconds, rounded to microseconds."""
        return round(self._callbacks.now_s * 1000, 3)

    @property
    def timers(self) -> list[Callback]:
        """The loop's pending timer callbacks, in no particular order."""
        return [timer for timer in self._callbacks.timers if not timer.cancelled()]

    def cell(self, name: str) -> Context:
        """Return a ``contextvars.Context`` whose callbacks belong to a cell, which is a group of callbacks that can be
        suspended together. A simulation gives each node a cell.

        Args:
            name: The name of the cell.
        """
        context = copy_context()
        context.run(CELL.set, name)
        return context

    def suspend(self, name: str) -> None:
        """Stop running the callbacks of a cell. Callbacks that become due are kept until ``resume``.

        Args:
            name: The name that was passed to ``cell``.
        """
        self._callbacks.suspend(name)

    def resume(self, name: str) -> None:
        """Run the callbacks of a suspended cell again, beginning with those that became due meanwhile.

        Args:
            name: The name that was passed to ``cell``.
        """
        self._callbacks.resume(name)

    def advance(self, seconds: float) -> None:
        """Move the virtual clock forward without running any callback, as if the loop had been blocked.

        Args:
            seconds: The time to skip.
        """
        self._callbacks.advance(seconds)

    def close_task(self, task: asyncio.Task[Any]) -> None:
        """Run the ``finally`` blocks of a task that will never continue, in its context."""
        if (coroutine := task.get_coro()) is not None:
            with suppress(RuntimeError):  # a finally block that awaits
                task.get_context().run(coroutine.close)

    @contextmanager
    def closing_generators(self) -> Generator[None]:
        """Surrounds the closing of coroutines, which leaves an async generator running if its cleanup awaits."""
        generators = async_generators_of(self)
        yield
        for generator in generators:
            if generator.ag_running:
                with suppress(Exception, GeneratorExit):  # its cleanup needs the task that is gone
                    generator.asend(None).throw(GeneratorExit())

    def close(self) -> None:
        """Close the loop, and drop the callbacks that coroutines schedule while they are garbage-collected."""
        self._callbacks.close()
        super().close()
        vars(self).pop("call_soon_threadsafe", None)  # asyncio's raises: asgiref keeps a loop until it does

    # --- running

    def run_ms(self, ms: float) -> None:
        """Run the loop for a period of virtual time, including all callbacks that follow at its end without a delay.

        Args:
            ms: The period, in milliseconds.
        Raises:
            Exception: A callback raised an exception. The first one is raised after all other callbacks have run.
        """
        self._run_until_over(LoopRun(), ms)

    def run_for(self, future: asyncio.Future[Any], within_ms: float) -> bool:
        """Run the loop until a future is done or the time is up, and return whether the future is done.

        Args:
            future: The future or task.
            within_ms: Maximum virtual time to run, in milliseconds.
        """
        if not future.done():
            run = LoopRun()
            future.add_done_callback(run.end, context=self._no_cell)
            self._run_until_over(run, within_ms)
            future.remove_done_callback(run.end)
        return future.done()

    def run_until(self, predicate: Callable[[], object], within_ms: float, *, step_ms: float = STEP_MS) -> bool:
        """Run the loop until a condition is true or the time is up, and return whether the condition is true.

        Args:
            predicate: A function without arguments that checks the condition.
            within_ms: Maximum virtual time to run, in milliseconds.
            step_ms: Virtual time between two checks, in milliseconds. Defaults to 5.
        """
        deadline = self.time() + within_ms / 1000
        while not predicate():
            left_ms = (deadline - self.time()) * 1000
            if left_ms < 0.001:
                return False
            self.run_ms(min(step_ms, left_ms))
        return True

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to its end in virtual time, and return its result.

        Args:
            main: The coroutine.
        Raises:
            Deadlock: The coroutine waits for something that can never happen.
        """
        result = self.run_until_complete(main)
        self._raise_failure()
        return result

    def _run_until_over(self, run: LoopRun, within_ms: float) -> None:
        """Run until ``run`` is over or the time is, and nothing is due: no caller sees the state within a turn."""
        timer = self._callbacks.call_later(within_ms / 1000, run.end, context=self._no_cell)
        outer, self._run = self._run, run
        try:
            if self.is_running():
                call_outside(self._run_once)
                self._request_turn()
            else:
                self.stop()  # after ``_run_once``, which runs all turns
                self.run_forever()
        finally:
            self._run = outer
            timer.cancel()
        self._raise_failure()

    def _request_turn(self) -> None:
        """After a nested run its scheduler expects a turn to end, but a future resumes a process outside of one."""
        with suppress(UsageError):  # the caller is on no node
            scheduler = current_scheduler()
            self.call_soon(scheduler.drain, context=scheduler.context)

    def _run_once(self) -> None:
        """Run all turns of the current run. Without one, ``run_forever`` calls this for each turn, until ``stop``."""
        callbacks = self._callbacks
        if self._run is not None:
            has_run = callbacks.run_turns(self._run)
        else:
            has_run = bool(self._stopping and not callbacks.ready) or callbacks.run_turn()  # type: ignore[attr-defined]
        if has_run:
            return
        if callbacks.ready or callbacks.timers:
            raise Livelock(callbacks.turns, self.time() * 1000)
        raise Deadlock(self.pending())

    def _on_error(self, error: BaseException, callback: Callback) -> None:
        message = f"a callback of the loop raised {type(error).__name__}"
        self.call_exception_handler({"message": message, "exception": error, "handle": callback})

    def _raise_failure(self) -> None:
        if self.failures:
            failure = self.failures[0]
            self.failures.clear()
            raise failure.get("exception") or RuntimeError(failure["message"])

    def pending(self) -> str:
        """Return the names of the waiting tasks, for the message of a ``Deadlock``."""
        names = sorted(f"{task.get_name()} in {_place(task)}" for task in asyncio.all_tasks(self))
        return ", ".join(names) or "no task"

    # --- threads and I/O

    def _admit_threads(self, call_soon_threadsafe: Callable[..., Any], run_in_executor: Callable[..., Any]) -> None:
        """Replace the two methods that concern threads, for a test whose real threads share the loop."""
        self.call_soon_threadsafe = call_soon_threadsafe  # type: ignore[assignment, method-assign]
        self.run_in_executor = run_in_executor  # type: ignore[assignment, method-assign]

    def run_in_executor[*Ts, T](self, executor: object, func: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        """Call ``func`` at once, because a thread would change the order of events in each run."""
        future: asyncio.Future[T] = self.create_future()
        running = asyncio._get_running_loop()
        call: Callable[[], T] = partial(func, *args)
        if (django := ready_django()) is not None:
            call = partial(call_wrapped, django.call_like_request, call)
            asyncio._set_running_loop(None)  # Django refuses queries in a thread that has a loop
        try:
            future.set_result(call())
        except Exception as error:
            future.set_exception(error)
        finally:
            asyncio._set_running_loop(running)
        return future

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Do nothing: it has run no function, and a wait for a real thread would time out in virtual time."""


def _place(task: asyncio.Task[Any]) -> str:
    coroutine = task.get_coro()
    return getattr(coroutine, "__qualname__", repr(coroutine))


def _refuse(name: str) -> Callable[..., NoReturn]:
    def refused(*args: object, **options: object) -> NoReturn:
        raise UsageError(f"{name}() does real I/O, which a VirtualLoop does not support: use the simulated network")

    return refused


REAL_IO = """
    add_reader add_writer remove_reader remove_writer add_signal_handler create_connection create_server
    create_unix_connection create_unix_server create_datagram_endpoint connect_read_pipe connect_write_pipe
    connect_accepted_socket subprocess_exec subprocess_shell sock_accept sock_connect sock_recv sock_recv_into
    sock_recvfrom sock_sendall sock_sendto sock_sendfile sendfile start_tls getaddrinfo getnameinfo
"""
for _name in REAL_IO.split():
    setattr(VirtualLoop, _name, _refuse(_name))
