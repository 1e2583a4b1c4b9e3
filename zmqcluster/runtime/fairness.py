"""Fairness of awaits that may return without waiting. A loop around such an await would block the event loop.

``receive`` and calls get this from the core. This module provides it for functions written in Python.
"""

import asyncio
from collections.abc import Callable

from zmqcluster.core import Scheduler, has_used_turn
from zmqcluster.support.node_local import NodeKey

AWAITS_MAX = 256  # awaits between two yields; each takes 2 to 30 microseconds
POLL_S_MAX = 0.02
COUNT: NodeKey[int] = NodeKey("runtime.awaits")  # left until the next yield


def count_await(scheduler: Scheduler) -> bool:
    """Count an await on this node; return whether it must yield to the event loop."""
    node_local = scheduler.node_local
    count = node_local[COUNT] = (node_local.get(COUNT, 0) or AWAITS_MAX) - 1
    return not count


async def let_others_run(scheduler: Scheduler) -> None:
    """Yield to the event loop once in ``AWAITS_MAX`` awaits on this node."""
    if count_await(scheduler):
        await asyncio.sleep(0)


async def end_long_turn(scheduler: Scheduler) -> None:
    """Like ``let_others_run``, but also yield if the process has used up its turn. For awaits that run user code."""
    if has_used_turn() or count_await(scheduler):
        await asyncio.sleep(0)


async def wait_until(is_over: Callable[[], bool], limit_s: float | None) -> None:
    """Poll with growing pauses until ``is_over()``, at most for ``limit_s``. For rare waits, such as at a shutdown."""
    loop, pause_s = asyncio.get_running_loop(), 0.0
    began_s = loop.time()
    while not is_over() and (limit_s is None or loop.time() - began_s < limit_s):
        await asyncio.sleep(pause_s)
        pause_s = min(POLL_S_MAX, pause_s + 0.001)
