"""Monitors of single nodes: a process gets the next NodeDown of one node, once.

Rule: processes that have exited are removed whenever the list of a node reaches a power of two.
"""

import contextlib
from typing import Any

from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import Gossip, NodeDown, NodeType
from zmqcluster.runtime.subscribers import publish_locally

SWEPT_MIN = 64  # a shorter list is not searched for processes that have exited


def deliver(scheduler: Scheduler, pid: Pid, message: Any) -> bool:
    """Put ``message`` into the mailbox of a process of this node; return whether the process is alive."""
    is_alive = scheduler.is_alive(pid)
    if is_alive and isinstance(message, Gossip):
        publish_locally(scheduler, (pid,), message, ("gossip", "", message.topic))
    elif is_alive:
        scheduler.deliver_unpaused(pid, message)
    return is_alive


def check_own(scheduler: Scheduler, pid: Pid) -> None:
    """Raise ``ConfigError`` unless ``pid`` is a process of this node."""
    if not isinstance(pid, Pid) or pid.node != scheduler.node:
        raise ConfigError(f"{pid!r} is not a process of {scheduler.node}")


class NodeMonitors:
    """Monitors of single nodes, each of which fires once. Source: erlang:monitor_node/2."""

    def __init__(self) -> None:
        self._pids: dict[str, list[Pid]] = {}

    def __len__(self) -> int:
        return sum(map(len, self._pids.values()))

    def add(self, scheduler: Scheduler, node: str, pid: Pid) -> None:
        """Send ``pid`` the next NodeDown of ``node``. Each call adds a copy.

        Raises:
            ConfigError: ``pid`` is a process of another node.
        """
        check_own(scheduler, pid)
        pids = self._pids.setdefault(node, [])
        if len(pids) >= SWEPT_MIN and len(pids) & (len(pids) - 1) == 0:  # at every power of two
            pids[:] = [each for each in pids if scheduler.is_alive(each)]
        pids.append(pid)

    def remove(self, node: str, pid: Pid) -> None:
        """Undo one ``add``, if there is one."""
        pids = self._pids.get(node, [])
        with contextlib.suppress(ValueError):
            pids.remove(pid)
        if not pids:
            self._pids.pop(node, None)

    def fire(self, scheduler: Scheduler, node: str, reason: str, node_type: NodeType = "visible") -> None:
        """``node`` is down or unreachable: send the NodeDown, and remove the monitors."""
        for pid in self._pids.pop(node, ()):
            deliver(scheduler, pid, NodeDown(node, reason, node_type))
