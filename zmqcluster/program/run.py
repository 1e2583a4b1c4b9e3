"""``zc.run`` and ``zc.running``: a node with its program, an inspector, and an entry in the list of this host's nodes.

    run      a new event loop ──> start the node ──> main ──────────> stop the node      with signal handlers
    running  the loop in use ───> start the node ──> start the tree ──> the block ──> stop the tree, then the node

``run`` owns the program: its loop, its signals and its exit. ``running`` is a part of a program that owns these itself,
such as a web server; it handles no signal.
"""

from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Unpack, overload

from zmqcluster.errors import ConfigError
from zmqcluster.otp.child_spec import Child, HasChildSpec
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.node_arguments import NodeArguments
from zmqcluster.program.running_node import check_tree, completed_options, running_node
from zmqcluster.runtime.lazy_nodes import current_test
from zmqcluster.runtime.lifecycle.first_process import Main
from zmqcluster.runtime.lifecycle.run_node import LoopFactory, run_in_new_loop
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.support.lazy_imports import import_all, import_common, uses_durable
lazy from zmqcluster.otp.supervisor import Supervisor

type Tree = type[Any] | HasChildSpec | Sequence[Child]


def is_children(tree: object) -> bool:
    """Return whether ``tree`` needs a supervisor: it is a child, such as ``Workers``, or a list of them."""
    return isinstance(tree, list | tuple) or (not callable(tree) and hasattr(tree, "child_spec"))


def _supervised(tree: Any, arguments: tuple[Any, ...]) -> tuple[Any, tuple[Any, ...]]:
    """Return what to start, and its arguments. Children get a plain supervisor."""
    if not is_children(tree):
        return tree, arguments
    if arguments:
        raise ConfigError(f"{tree!r} takes no arguments: put several children into one list")
    return Supervisor, (list(tree) if isinstance(tree, list | tuple) else [tree],)


@overload
def run[T](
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
        check_tree(root)
        return test.running(root, arguments)
    given.check_store()
    options, program = completed_options(given.options, given.health, shutdown_s)
    block = running_node(Node(**options), root, arguments, program.shutdown_s)
    return test.serving(block) if (test := current_test()) is not None and test.is_on_loop() else block
