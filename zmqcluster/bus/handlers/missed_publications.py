"""Reports the publications that a server misses because its own subscription ends with it.

Those that are in its backlog are counted. The others cannot be counted, because they never reach a subscription: they
are still on their way at the exit, or are published before the next instance has subscribed.
"""

from __future__ import annotations

import asyncio
import logging
from typing import Any

from zmqcluster.bus.handlers.ownership import DEPARTURES, warn_once
from zmqcluster.core import at_stop, current_scheduler
from zmqcluster.exits import Crashed, Normal, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.support.failure_limit import REPEATS_MAX, FailureLimit
from zmqcluster.support.node_local import NodeKey

__all__ = ["log_unread", "warn_at_move", "warn_at_restart"]

log = logging.getLogger("zmqcluster.bus")

UNREAD = "%s has ended with its server, and its unread publications are lost: %d"
MISSES_DURING_MOVE = (
    "%s moves to another node, and misses what is published to %r until its next instance has subscribed. To get those "
    "messages, pass past_s=, or register the method of a handle with queue="
)
MISSES_DURING_RESTART = (
    "%s has ended with its server after a crash, and may miss the publications to %r that are still on their way, or "
    "are published before a new instance has subscribed. To get those messages, pass past_s=, or register the method "
    "of a handle"
)

UNREAD_LOG: NodeKey[FailureLimit] = NodeKey("bus.unread_log")
RESTART_LOG: NodeKey[FailureLimit] = NodeKey("bus.restart_log")


def log_unread(handler_name: str, count: int) -> None:
    """Log the publications that a server has not read before its exit. Beyond a limit, only their sum is logged."""
    if count and _limit_of(UNREAD_LOG, REPEATS_MAX, "unread publications that were lost").allows(handler_name, count):
        log.warning(UNREAD, handler_name, count)


def warn_at_move(process: asyncio.Task[Any], handler_name: str, topic: str) -> None:
    """On the node's loop: report the pause in a server's subscription. The next instance cannot know of it."""
    scheduler = current_scheduler()

    def on_exit(_: object) -> None:
        node: Any = scheduler.owner
        if process.result() in DEPARTURES and node.nodes_without_clients():
            warn_once(MISSES_DURING_MOVE, handler_name, topic)

    process.add_done_callback(on_exit, context=scheduler.context)


def warn_at_restart(pid: Pid, process: asyncio.Task[Any], handler_name: str, topic: str) -> None:
    """On the node's loop: report the pause if the server crashes, or is restarted together with a crashed sibling.

    This is a warning, and no gap of the next instance. An ``on_lagged`` that raises would crash every instance.
    """
    is_restarted_with_sibling = False

    def on_stop(_: Pid) -> None:
        nonlocal is_restarted_with_sibling
        is_restarted_with_sibling = _is_ancestor_restarting_group(pid)

    def on_exit(_: object) -> None:
        reason = process.result()
        if is_stopping() and not isinstance(reason, Crashed):  # such as a kill at the end of its ``shutdown_s``
            return
        if isinstance(reason, Normal | Shutdown) and not is_restarted_with_sibling:
            return
        if _limit_of(RESTART_LOG, 1, "crashes that may have lost publications").allows((handler_name, topic)):
            log.warning(MISSES_DURING_RESTART, handler_name, topic)

    at_stop(pid, on_stop, on_stop)
    process.add_done_callback(on_exit, context=current_scheduler().context)


def _is_ancestor_restarting_group(pid: Pid) -> bool:
    scheduler = current_scheduler()
    parent = (scheduler.describe(pid) or {}).get("parent")
    if parent is None or parent.node != scheduler.node:
        return False
    return getattr(scheduler.server_of(parent), "_is_stopping_group", False) or _is_ancestor_restarting_group(parent)


def _limit_of(key: NodeKey[FailureLimit], repeats_max: int, noun: str) -> FailureLimit:
    scheduler = current_scheduler()
    if key not in scheduler.node_local:
        scheduler.node_local[key] = FailureLimit("exits of servers", repeats_max, scheduler.loop, noun)
    return scheduler.node_local[key]
