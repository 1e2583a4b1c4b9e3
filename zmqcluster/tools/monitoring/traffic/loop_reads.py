"""Reads of a node's traffic from another thread, such as that of a scrape.

With the GIL, any thread may read the counters. On a free-threaded Python only the node's loop may, so the read is
handed to it. While that loop is blocked, a scrape has no series of traffic, and still has all other metrics.
"""

import asyncio
import sys
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from zmqcluster.runtime.node import Node
from zmqcluster.support.node_local import NodeKey

IS_FREE_THREADED = "t" in sys.abiflags
ANSWER_S_MAX = 1.0
OVERDUE_READ = NodeKey[Future[Any]]("traffic.overdue_read")


def read_safely[T](node: Node, read: Callable[[], T]) -> T | None:
    """Return the result of ``read``, or None if it needs the node's loop and that does not answer in time."""
    loop, node_local = node.scheduler.loop, node.scheduler.node_local
    if not IS_FREE_THREADED or not loop.is_running() or _is_on(loop):
        return read()
    overdue = node_local.get(OVERDUE_READ)
    if overdue is not None and not overdue.done():  # so a scrape waits once, and not once for each metric
        return None
    answer: Future[T] = Future()
    try:
        loop.call_soon_threadsafe(_answer, answer, read)
    except RuntimeError:  # the loop has just been closed
        return None
    try:
        return answer.result(ANSWER_S_MAX)
    except TimeoutError:
        node_local[OVERDUE_READ] = answer
        return None


def _is_on(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _answer[T](answer: Future[T], read: Callable[[], T]) -> None:
    try:
        answer.set_result(read())
    except Exception as error:
        answer.set_exception(error)
