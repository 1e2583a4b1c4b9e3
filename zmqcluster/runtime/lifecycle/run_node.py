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
import os
from collections.abc import Callable
from typing import Any, Unpack

from zmqcluster.errors import ConfigError, UsageError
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
)
from zmqcluster.runtime.lifecycle.stop_signals import StopSignals, restored_handlers
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.runtime.thread_pool import use_daemon_threads

STDERR = 2

LoopFactory = Callable[[], asyncio.AbstractEventLoop]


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
