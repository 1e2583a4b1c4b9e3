"""Exported functions for the tests of remote calls, one for each outcome."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from zmqcluster.errors import NoProcessError
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.otp import erpc
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import exit, forever, receive, send
from zmqcluster.runtime.process import self as this_process
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.testing.simulation import Simulation

done: list[Any] = []  # results of ``sleep_then`` on all nodes of the simulation


@contextmanager
def three_nodes() -> Iterator[Simulation]:
    """Connected nodes a, b and c; ``done`` is empty."""
    done.clear()
    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name)
        simulation.eventually(lambda: len(simulation.node("a").nodes()) == 2, within_ms=5_000)
        yield simulation


@remote
def add(one: int, other: int = 1) -> int:
    return one + other


@remote
async def where() -> str:
    return str(node().name)


@remote
def me() -> Pid:
    return this_process()


@remote
def fail(text: str) -> None:
    raise ValueError(text)


@remote
async def fail_as_the_package_does() -> None:
    raise NoProcessError("the ledger")


@remote
async def leave(reason: Any) -> None:
    exit(reason)


@remote
async def signal_itself(reason: Any) -> int:
    try:
        exit(this_process(), reason)
        await asyncio.sleep(10)
    except BaseException:
        """An exit signal cannot be caught: the function does not return."""
    return 7


@remote
async def killed() -> None:
    exit(this_process(), Kill())


@remote
async def sleep_then(seconds: float, what: Any) -> Any:
    await asyncio.sleep(seconds)
    done.append(what)
    return what


@remote
async def wait_for_ever() -> None:
    await forever()


@remote
def unsendable() -> object:
    return object()


@remote
async def stop_the_program() -> None:
    raise SystemExit(3)


@remote
async def echo(to: Pid) -> None:
    """Send back each message."""
    while True:
        send(to, ("echo", await receive()))


@remote(name="tests.by_a_name_of_its_own")
def by_name() -> str:
    return "found"


def not_exported() -> None:
    done.append("must not run")


def local_function() -> Callable[[], None]:
    def inner() -> None:
        """Another node could not find it."""

    return inner


@remote(name="tests.identity")
def identity(value: Any) -> Any:
    return value


@remote
async def nested_calls(node_name: str, depth: int) -> int:
    """Call ``node_name``, which calls back, and so on; return the depth."""
    if depth == 0:
        return 0
    return 1 + int(await erpc.call(node_name, nested_calls, str(node().name), depth - 1))
