"""One node with its program, from its start to its graceful shutdown.

    node.start ──> main, as the node's first process ──> it returns, or SIGTERM / SIGINT ──> node.stop

SIGTERM and SIGINT send the exit signal ``Shutdown`` to the first process. A supervisor then stops its children in
reverse order within their timeouts; a function runs its ``finally`` blocks. However the first process exits, the node
waits for the supervisors and other servers that it had started with ``start_link``, which shut down gracefully because
their parent has exited. Then it stops the other processes, the tasks of the loop and its threads, see shutdown.py. A
second signal exits without waiting.
"""

import asyncio
import contextlib
import gc
import importlib
import logging
import os
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, Unpack

from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.discovery.end_notes import CRASH, crash_name
from zmqcluster.runtime.computing import adaptive_switch_interval
from zmqcluster.runtime.forked_child import new_runner
from zmqcluster.runtime.lifecycle.collector import frozen_objects, paced_collections
from zmqcluster.runtime.lifecycle.first_process import ON_OWN_END, Main, start_first_process, stop_remaining
from zmqcluster.runtime.lifecycle.shutdown import (
    SHUTDOWN_S,
    ShutdownTime,
    end_processes,
    end_tasks_and_threads,
    send_broadcasts,
    stop_program,
)
from zmqcluster.runtime.loop_watchdog import is_idle
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.runtime.thread_pool import use_daemon_threads
from zmqcluster.support.forks import ForkStage, blocked_signals, guard_forks

log = logging.getLogger("zmqcluster.node")

STDERR = 2

LoopFactory = Callable[[], asyncio.AbstractEventLoop]

SIGNALS = (signal.SIGTERM, signal.SIGINT)


def run_in_new_loop(
    main: Main,
    *arguments: Any,
    loop_factory: LoopFactory | None = None,
    shutdown_s: float = SHUTDOWN_S,
    freeze: bool = True,
    pace_collector: bool = False,
    raises_on_signal: bool = False,
    node_factory: Callable[..., Node] = Node,
    **node: Unpack[NodeOptions],
) -> Any:
    """Run ``main(*arguments)`` as the first process of a new node, and return its result.

    ``zc.run`` is this with an inspector.

    Args:
        main: an async function, or a Supervisor class, which runs until a signal comes.
        loop_factory: makes the event loop; by default uvloop's where that is installed, else asyncio's own.
        shutdown_s: the time that the program has to stop, after a signal or the end of ``main``.
        freeze: hide what exists before the node starts, such as imported modules, from the garbage collector; then also
            each process and its server until they end.
        pace_collector: collect less often while the node is busy: see collector.py.
        raises_on_signal: raise KeyboardInterrupt after a graceful shutdown on a signal, instead of returning None.
        node_factory: makes the node from these arguments.
        node: the arguments of ``Node``: name, cookie, topologies, ... Without a name the node opens no socket.
    Raises:
        what ``main`` raises; ProgramExited when an exit signal ended it abnormally; ConfigError, NameInUse;
        KeyboardInterrupt at the second signal; UsageError if a loop is already running: use ``run_node``.
    """
    if not callable(main):
        raise ConfigError(
            f"run takes an async function or a Supervisor class, not {main!r}: write run(main), not run(main())"
        )
    if asyncio._get_running_loop() is not None:
        raise UsageError(
            "a loop runs here already, and run starts its own: write await run_node(Node(...), main), "
            "or async with running(...) for a node beside what the loop does"
        )
    with (
        restored_handlers(),
        adaptive_switch_interval(),
        frozen_objects() if freeze else contextlib.nullcontext(),
        new_runner(loop_factory or fastest_loop()) as runner,
        paced_collections(runner.get_loop()) if pace_collector else contextlib.nullcontext(),
    ):
        return runner.run(_run_to_the_end(node_factory(**node), main, arguments, shutdown_s, raises_on_signal, freeze))


def fastest_loop() -> LoopFactory | None:
    """Return uvloop's where it is installed, for faster calls between nodes; None: asyncio's own."""
    with contextlib.suppress(ImportError):
        factory: LoopFactory = importlib.import_module("uvloop").new_event_loop
        _open_standard_descriptors()
        return factory
    return None


def _open_standard_descriptors() -> None:
    """Open 0, 1 and 2 if whoever started the program has closed them: uvloop aborts when it closes a socket there."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= STDERR:
        pass
    os.close(descriptor)


async def run_node(node: Node, main: Main, *arguments: Any, shutdown_s: float = SHUTDOWN_S) -> Any:
    """Run a function as the first process of a given node, in the current event loop, and return its result. ``zc.run``
    does the same in a new event loop.

    Args:
        node: The ``Node``, which this call starts and stops.
        main: An async function.
        *arguments: The arguments for ``main``.
        shutdown_s: Time limit for the graceful shutdown, in seconds. Defaults to 60.
    """
    return await _run(node, main, arguments, ShutdownTime(shutdown_s))


async def _run_to_the_end(
    node: Node, main: Main, arguments: tuple[Any, ...], shutdown_s: float, raises_on_signal: bool, has_frozen: bool
) -> Any:
    """``run_node`` in a loop of its own, whose tasks and threads are stopped with it."""
    threads, time = use_daemon_threads(), ShutdownTime(shutdown_s)
    try:
        result = await _run(node, main, arguments, time, has_frozen)
    finally:
        await end_tasks_and_threads(time, threads)
    if raises_on_signal and time.was_told:
        raise KeyboardInterrupt
    return result


async def _run(node: Node, main: Main, arguments: tuple[Any, ...], time: ShutdownTime, has_frozen: bool = False) -> Any:
    async with contextlib.AsyncExitStack() as end:
        with StopSignals(time) as signals:
            try:
                await node.start()
            except asyncio.CancelledError:
                if signals.has_cancelled_start:
                    return None
                raise
            end.push_async_callback(stop_node, node, time)
            if has_frozen or gc.get_freeze_count() > 0:  # the count is slow, because it visits each frozen object
                node.scheduler.hide_processes()
            first, ended = start_first_process(node, main, *arguments, time=time)
            signals.send_to(node.scheduler, first)
            time.stop_now.add_done_callback(lambda _: ended.cancel())
            try:
                return await ended
            except Exception as error:
                node.scheduler.node_local[CRASH] = crash_name(type(error))
                raise
            finally:
                is_own_end = not ended.cancelled() and not time.was_told
                if is_own_end and (on_own_end := node.scheduler.node_local.get(ON_OWN_END)):
                    on_own_end()
                await stop_remaining(node, first, time)
                if time.stop_now.done():
                    raise KeyboardInterrupt from None


async def stop_node(node: Node, time: ShutdownTime) -> None:
    """Stop the processes of a node within ``time``, then leave the cluster."""
    try:
        await end_processes(node.scheduler, time)
        await send_broadcasts(node.scheduler, time)
    finally:
        await node.stop()


# --- signals


@contextlib.contextmanager
def restored_handlers() -> Iterator[None]:
    """Put the program's signal handlers back after the block. An event loop leaves Python's defaults in their place."""
    before = {number: signal.getsignal(number) for number in SIGNALS}
    try:
        yield
    finally:
        for number, handler in before.items():
            if handler is not None:  # None: it was not set from Python
                with contextlib.suppress(ValueError):  # not in the main thread
                    signal.signal(number, handler)


class StopSignals:
    """SIGTERM and SIGINT: the first starts a graceful shutdown, and the same signal again exits at once.

    Use it as a context manager around the start of a node and its program. It works in the main thread only.

        SIGTERM, SIGINT ──> Shutdown to the first process ──not ended within shutdown_s──> Kill
                      └───> while the node starts: its start is cancelled, and it leaves the cluster
        the same again ───> all processes get an exit signal, and nothing is waited for

    While a callback blocks the loop, no signal handler of the loop runs, so a second SIGINT also raises
    KeyboardInterrupt in that callback, and a second SIGTERM ends the program there, as in any Python program. The log
    says which line it was.

    A forked child gets Python's default handlers back, and no wake-up descriptor: through that, the SIGTERM with which
    a process pool ends its worker would reach the loop of the parent. Until then the child has both signals blocked.
    """

    def __init__(self, time: ShutdownTime) -> None:
        self._time = time
        self._loop = asyncio.get_running_loop()
        self._start = asyncio.current_task()
        self._first: tuple[Scheduler, Pid] | None = None
        self._installed: list[signal.Signals] = []
        self._arrived: Counter[int] = Counter()
        self._handled: Counter[int] = Counter()
        self.has_cancelled_start = False

    def __enter__(self) -> StopSignals:
        for number in SIGNALS:
            with contextlib.suppress(NotImplementedError, RuntimeError, ValueError):  # not in the main thread
                self._loop.add_signal_handler(number, self._on_signal, number)
                self._installed.append(number)
        for number in self._installed:
            signal.signal(number, self._on_arrival)  # the loop still gets it, by its wake-up descriptor
        return self

    def __exit__(self, *_: object) -> None:
        for number in self._installed:
            self._loop.remove_signal_handler(number)
        if self.has_cancelled_start and self._start is not None:
            self._start.uncancel()  # the cancellation was for the start alone, not for the task around it

    def send_to(self, scheduler: Scheduler, first: Pid) -> None:
        """From now on a signal stops ``first``, the first process of the started node."""
        self._first = scheduler, first

    def _on_arrival(self, number: int, frame: FrameType | None) -> None:
        """The plain signal handler of Python, which also runs while a callback blocks the loop."""
        self._time.on_signal()  # the program may end before the loop handles the signal
        self._arrived[number] += 1
        if self._arrived[number] < 2 or (frame and is_idle(frame)):  # an idle loop calls ``_on_signal``
            return
        place = f", at {frame.f_code.co_filename}:{frame.f_lineno}" if frame else ""
        if not self._time.stop_now.done():
            self._end_at_once(signal.Signals(number), place)
        if number == signal.SIGINT:
            raise KeyboardInterrupt
        signal.signal(number, signal.SIG_DFL)
        os.kill(os.getpid(), number)

    def _on_signal(self, number: signal.Signals) -> None:
        if self._time.stop_now.done():
            return
        self._handled[number] += 1
        if self._handled[number] >= 2:
            self._end_at_once(number)
            return
        log.info("%s: shutting down gracefully, within %.0f s", number.name, self._time.limit_s)
        self._time.on_signal()
        if self._first is None:
            self._time.begin()
            self._cancel_start()
            return
        scheduler, first = self._first
        stop_program(scheduler, self._time, Pid(scheduler.node, scheduler.incarnation, 0), first, Shutdown(number.name))

    def _cancel_start(self) -> None:
        if self._start is not None and not self.has_cancelled_start:
            self.has_cancelled_start = True
            self._start.cancel()

    def _end_at_once(self, number: signal.Signals, place: str = "") -> None:
        log.warning("%s again: exiting at once%s", number.name, place)
        self._time.stop_now.set_result(None)
        if self._first is not None:
            self._first[0].exit_all()  # or a supervisor would restart a server that blocks the loop


def _handled_signals() -> set[signal.Signals]:
    """Return the signals that have our handler. One that the program has set is its own, also in a child."""
    return {each for each in SIGNALS if isinstance(getattr(signal.getsignal(each), "__self__", None), StopSignals)}


def _restore_defaults() -> None:
    for number in _handled_signals():
        signal.set_wakeup_fd(-1)
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


guard_forks(ForkStage.SIGNALS, lambda: blocked_signals(_handled_signals(), _restore_defaults))
