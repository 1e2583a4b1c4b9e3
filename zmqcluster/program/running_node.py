"""Node startup: completes the options of a node, and runs the node for the duration of a block.

A Bus starts its node with these, so this module imports no servers or supervisors.
"""

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any

from zmqcluster.core import current_scheduler, set_label
from zmqcluster.errors import ConfigError
from zmqcluster.exits import Shutdown
from zmqcluster.integrations.django.private_names import is_django_test
from zmqcluster.network.discovery.local import AnnounceOnly, Local
from zmqcluster.network.node_identity import NO_NAME
from zmqcluster.program.host.node_host import HOST
from zmqcluster.program.settings import ProgramSettings, complete
from zmqcluster.runtime.forked_child import end_child_of_loop
from zmqcluster.runtime.lifecycle.first_process import run_tree, start_first_process, stop_remaining
from zmqcluster.runtime.lifecycle.phase import set_phase
from zmqcluster.runtime.lifecycle.run_node import stop_node
from zmqcluster.runtime.lifecycle.shutdown import ShutdownTime, stop_program
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.runtime.process import forever
lazy from zmqcluster.stores.memory import MemoryStore
lazy from zmqcluster.tools.monitoring.health import health_service


def _import_inspector() -> Callable[[], Coroutine[Any, Any, None]]:
    from zmqcluster.tools.monitoring.inspector_start import serve_on_demand  # a node without a name is spared this

    return serve_on_demand


def _serve_inspector() -> Coroutine[Any, Any, None]:
    serve = _import_inspector()
    return serve()


SERVICES = (_serve_inspector,)  # of every node with a name that ``run`` or ``running`` starts


@contextlib.asynccontextmanager
async def running_node(
    node: Node, tree: type[Any] | None, arguments: tuple[Any, ...], shutdown: float | ShutdownTime
) -> AsyncIterator[Node]:
    """``running`` with a node that is not started yet. Its stop has these seconds, or shares this deadline."""
    check_tree(tree)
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


def check_tree(tree: object) -> None:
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
        options.setdefault("store", MemoryStore())  # in place of the program's, which a test does not get
    has_name = options.get("name") is not None
    if address := health or program.health:
        if not has_name:
            raise ConfigError(f"health={address!r}: only a node with a name answers probes")
        options["services"] = (*options["services"], health_service(address))
    if has_name and node.get("transport") is None:
        options["topologies"] = _with_entry(options.get("topologies", ()))
    return options, program if shutdown_s is None else replace(program, shutdown_s=shutdown_s)


def _with_entry(topologies: Any) -> Any:
    """Let ``python -m zmqcluster ls`` find the node, with any topologies."""
    if not isinstance(topologies, list | tuple) or any(isinstance(each, Local) for each in topologies):
        return topologies
    return [*topologies, AnnounceOnly()]
