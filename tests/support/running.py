"""Nodes for tests that use processes: ``run`` in virtual time, ``run_real`` for tests with I/O or threads.

    def test_x() -> None:
        async def main() -> None:      # the first process of a node without a name
            ...
        run(main)

Both use a new event loop, raise the exception of ``main``, and end all processes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from zmqcluster.core import Down
from zmqcluster.ids import Pid
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.lifecycle.run_node import run_in_new_loop, run_node
from zmqcluster.runtime.lifecycle.shutdown import SHUTDOWN_S
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.process import monitor, receive
from zmqcluster.testing.virtual_loop import VirtualLoop

type Main[T] = Callable[..., Coroutine[Any, Any, T]] | type[Supervisor]


def run[T](main: Main[T], *arguments: Any, shutdown_s: float = SHUTDOWN_S, **node: Any) -> T:
    """Run ``main`` in virtual time, and return its result; ``node`` has arguments of ``Node``."""
    loop = VirtualLoop()
    try:
        result: T = loop.run(run_node(Node(**node), main, *arguments, shutdown_s=shutdown_s))
        return result
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


def run_real[T](main: Main[T], *arguments: Any, **node: Any) -> T:
    """Run ``main`` on a real event loop, and return its result; ``node`` has arguments of ``Node``."""
    result: T = run_in_new_loop(main, *arguments, **node)
    return result


def now_ms() -> float:
    """Return the time of the event loop in milliseconds."""
    return asyncio.get_running_loop().time() * 1000


async def arriving(within_s: float = 0.1) -> list[Any]:
    """Return all messages that are in the mailbox or arrive within ``within_s``, in order."""
    messages = []
    deadline_s = asyncio.get_running_loop().time() + within_s
    while True:
        left_s = deadline_s - asyncio.get_running_loop().time()
        try:
            messages.append(await receive(timeout_s=max(0.0, left_s)))
        except TimeoutError:
            return messages


async def end_of(pid: Pid) -> Any:
    """Wait for the end of a process, and return its exit reason."""
    ref = monitor(pid)
    down: Down = await receive(lambda message: isinstance(message, Down) and message.ref == ref)
    return down.reason


async def until(condition: Callable[[], bool], within_s: float = 10.0) -> None:
    """Wait until ``condition`` holds."""
    async with asyncio.timeout(within_s):
        while not condition():
            await asyncio.sleep(0.005)

