"""``zc.run`` and ``zc.running``: a node with its program, an inspector, and an entry in the list of this host's nodes.

    run      a new event loop ──> start the node ──> main ──────────> stop the node      with signal handlers
    running  the loop in use ───> start the node ──> start the tree ──> the block ──> stop the tree, then the node

``run`` owns the program: its loop, its signals and its exit. ``running`` is a part of a program that owns these itself,
such as a web server; it handles no signal.
"""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from functools import partial
from typing import Any, TypeAlias, TypeVar, Unpack, overload

from zmqcluster.core import current_scheduler, set_label
from zmqcluster.errors import ConfigError
from zmqcluster.exits import Shutdown
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.network.discovery.local import AnnounceOnly, Local
from zmqcluster.network.node_identity import NO_NAME
from zmqcluster.otp.child_spec import Child, HasChildSpec
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.node_arguments import NodeArguments
from zmqcluster.program.settings import ProgramSettings, complete
from zmqcluster.runtime.current_test import current_test
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.lifecycle.first_process import Main, run_tree, start_first_process, stop_remaining
from zmqcluster.runtime.lifecycle.phase import set_phase
from zmqcluster.runtime.lifecycle.run_node import LoopFactory, run_in_new_loop, stop_node
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime, stop_program
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.runtime.process import forever
from zmqcluster.support.lazy_imports import import_all, import_common, uses_durable

__all__ = ["SERVICES", "Tree", "completed_options", "is_children", "run", "running", "running_node", "running_with"]

T = TypeVar("T")

Tree: TypeAlias = type[Any] | HasChildSpec | Sequence[Child]


def is_children(tree: object) -> bool:
    """Return whether ``tree`` needs a supervisor: it is a child, such as ``Workers``, or a list of them."""
    return isinstance(tree, list | tuple) or (not callable(tree) and hasattr(tree, "child_spec"))


def _supervised(tree: Any, arguments: tuple[Any, ...]) -> tuple[Any, tuple[Any, ...]]:
    """Return what to start, and its arguments. Children get a plain supervisor."""
    if not is_children(tree):
        return tree, arguments
    if arguments:
        raise ConfigError(f"{tree!r} takes no arguments: put several children into one list")
    from zmqcluster.otp.supervisor import Supervisor  # a script with only a Bus is spared this import

    return Supervisor, (list(tree) if isinstance(tree, list | tuple) else [tree],)


def _import_inspector() -> Callable[[], Coroutine[Any, Any, None]]:
    from zmqcluster.tools.monitoring import inspect  # a node without a name is spared this import

    return inspect.serve


def _serve_inspector() -> Coroutine[Any, Any, None]:
    serve = _import_inspector()
    return serve()


SERVICES = (_serve_inspector,)  # of every node with a name that ``run`` or ``running`` starts


@overload
def run(
    main: Callable[..., Coroutine[Any, Any, T]],
    *arguments: Any,
    loop_factory: LoopFactory | None = None,
    shutdown_s: float | None = None,
    health: str | None = None,
    freeze: bool = True,
    pace_collector: bool | None = None,
    **node: Unpack[NodeOptions],
) -> T: ...
@overload
def run(
    main: Tree,
    *arguments: Any,
    loop_factory: LoopFactory | None = None,
    shutdown_s: float | None = None,
    health: str | None = None,
    freeze: bool = True,
    pace_collector: bool | None = None,
    **node: Unpack[NodeOptions],
) -> Any: ...
def run(
    main: Main | Tree,
    *arguments: Any,
    loop_factory: LoopFactory | None = None,
    shutdown_s: float | None = None,
    health: str | None = None,
    freeze: bool = True,
    pace_collector: bool | None = None,
    **node: Unpack[NodeOptions],
) -> Any:
    """Start a node in a new event loop, run ``main(*arguments)`` as its first process, and return the result.

    Use it in place of ``asyncio.run``. The node shuts down gracefully when ``main`` returns, and at SIGTERM or Ctrl-C.

    Example::

        async def main() -> None:
            counter = await Counter.start(0)
            print(await counter.add(1))

        zc.run(main)

    Args:
        main: an async function; or a supervision tree as for ``running``, which runs until a signal arrives.
        *arguments: the arguments for ``main``.
        loop_factory: creates the event loop; by default uvloop's if it is installed, otherwise asyncio's own.
        shutdown_s: the seconds that the program has to stop, after SIGTERM, Ctrl-C or the end of ``main``; by default
            60. Anything that is still running after that time is killed.
        health: the ``host:port`` on which a node with a name answers HTTP probes: /live, /startup and /ready, and
            /metrics. See docs/operation/nodes.md#probes.
        freeze: hide what exists before the node starts, such as imported modules, from the garbage collector until the
            node has stopped: see docs/reference/limits.md#garbage-collection.
        pace_collector: collect garbage less often while the node is busy. That saves CPU time, but connections and
            files that only the collector closes stay open for much longer. Off by default.
        **node: the arguments of ``Node``, such as name, cookie and topologies. If they are omitted, these, ``health``,
            ``shutdown_s`` and ``pace_collector`` come from the environment or zmqcluster.toml. Without a name the node
            opens no socket. With one it also runs an inspector, for ``zc.inspect`` and ``python -m zmqcluster top``,
            unless ``services=()``.
    Raises:
        ProgramExited: An exit signal ended ``main`` abnormally. An exception in ``main`` is raised unchanged.
        ConfigError: An argument or a setting is invalid.
        NameInUse: Another node has this node's name or port.
    """
    first, arguments = _supervised(main, arguments)
    given = NodeArguments(node, health)
    given.check_store()
    options, program = completed_options(given.options, given.health, shutdown_s)
    # Import now, because later it would block the loop. With a store, ``main`` may still define durable classes.
    if uses_durable() or options.get("store") is not None:
        import_all()
    else:
        import_common()
    if HOST.gives_way():
        HOST.stop()
    return run_in_new_loop(
        first,
        *arguments,
        loop_factory=loop_factory,
        shutdown_s=program.shutdown_s,
        freeze=freeze,
        pace_collector=program.pace_collector if pace_collector is None else pace_collector,
        **options,
    )


def running(
    tree: Tree | None = None,
    *arguments: Any,
    shutdown_s: float | None = None,
    health: str | None = None,
    **node: Unpack[NodeOptions],
) -> AbstractAsyncContextManager[Node]:
    """Run a node for the duration of an ``async with`` block, in a program that has its own event loop, such as a web
    server.

    Inside the block, plain asyncio tasks can send messages, call servers and spawn processes. The tree starts before
    the block, and shuts down gracefully after it.

    Example::

        async with zc.running(accounts, store="bank.db"):
            await accounts["ada"].deposit(5)

    Args:
        tree: What runs on the node: a ``Supervisor`` or ``Application`` class, ``Workers``, or a list of children. By
            default nothing is started.
        *arguments: The arguments for that class.
        shutdown_s: Time limit for the graceful shutdown, in seconds. Defaults to 60.
        health: The ``host:port`` for HTTP probes and metrics, as for ``zc.run``. By default none are served.
        **node: The arguments of ``Node``, as for ``zc.run``.
    Returns:
        An async context manager whose value is the ``Node``.
    Raises:
        StartFailed: The tree failed to start. The block does not run.
        ConfigError: An argument or a setting is invalid. The block does not run.
        NameInUse: Another node has this node's name or port. The block does not run.
        ProgramExited: The tree has exited, for example after too many restarts. This is raised after the block.
    """
    return running_with(NodeArguments(node, health), tree, arguments, shutdown_s)


def running_with(
    given: NodeArguments, tree: Tree | None, arguments: tuple[Any, ...], shutdown_s: float | None
) -> AbstractAsyncContextManager[Node]:
    """``running`` with arguments that were given earlier."""
    root, arguments = _supervised(tree, arguments)
    if (test := given.hosting_test()) is not None and test.is_on_loop():
        _check_tree(root)
        return test.running(root, arguments)
    given.check_store()
    options, program = completed_options(given.options, given.health, shutdown_s)
    block = running_node(Node(**options), root, arguments, program.shutdown_s)
    return test.serving(block) if (test := current_test()) is not None and test.is_on_loop() else block


@contextlib.asynccontextmanager
async def running_node(
    node: Node, tree: type[Any] | None, arguments: tuple[Any, ...], shutdown: float | ShutdownTime
) -> AsyncIterator[Node]:
    """``running`` with a node that is not started yet. Its stop has these seconds, or shares this deadline."""
    _check_tree(tree)
    time = shutdown if isinstance(shutdown, ShutdownTime) else ShutdownTime(shutdown)
    if node.name != NO_NAME:
        _import_inspector()  # before the start, after which a blocked loop is reported
    if HOST.gives_way():
        await asyncio.to_thread(HOST.stop)  # its handlers may need this loop to finish
    await node.start()
    try:
        scheduler = node.scheduler
        has_started = scheduler.loop.create_future()
        on_start = partial(has_started.set_result, None)
        first, ended = start_first_process(node, _run_until_stopped, tree, arguments, on_start, phase="starting")
        try:
            await asyncio.wait((has_started, ended), return_when=asyncio.FIRST_COMPLETED)
            if has_started.done():
                yield node
        finally:
            end_child_of_loop(sys.exception())
            stop_program(scheduler, time, first, first, Shutdown("the program ends"))
            try:
                await ended
            finally:
                await stop_remaining(node, first, time)
    finally:
        await stop_node(node, time)


def _check_tree(tree: object) -> None:
    if tree is not None and not getattr(tree, "is_supervisor", False):
        raise ConfigError(
            f"running takes a Supervisor or Application class, Workers or a list of children, not {tree!r}; "
            "spawn others in its block"
        )


async def _run_until_stopped(tree: Any, arguments: tuple[Any, ...], on_start: Callable[[], object]) -> None:
    set_label("running")
    if tree is not None:
        await run_tree(tree, arguments, on_start)
    else:
        set_phase(current_scheduler(), "running")
        on_start()
        await forever()


def completed_options(
    node: NodeOptions, health: str | None, shutdown_s: float | None
) -> tuple[NodeOptions, ProgramSettings]:
    """Return the arguments with those of the settings, the services, and an entry in the list of this host's nodes.

    The second result holds the settings of the program, with ``shutdown_s`` if that is given.
    """
    found, program = complete(node)
    options: NodeOptions = {"services": SERVICES, **found}
    if is_django_test():
        from zmqcluster.stores.memory import MemoryStore

        options.setdefault("store", MemoryStore())  # in place of the program's, which a test does not get
    has_name = options.get("name") is not None
    if address := health or program.health:
        if not has_name:
            raise ConfigError(f"health={address!r}: only a node with a name answers probes")
        from zmqcluster.tools.monitoring.health import health_service  # its HTTP server is slow to import

        options["services"] = (*options["services"], health_service(address))
    if has_name and node.get("transport") is None:
        options["topologies"] = _with_entry(options.get("topologies", ()))
    return options, program if shutdown_s is None else replace(program, shutdown_s=shutdown_s)


def _with_entry(topologies: Any) -> Any:
    """Let ``python -m zmqcluster ls`` find the node, with any topologies."""
    if not isinstance(topologies, list | tuple) or any(isinstance(each, Local) for each in topologies):
        return topologies
    return [*topologies, AnnounceOnly()]
