"""Monitors of nodes: who is told of NodeUp and NodeDown.

    NodeMonitors        ``monitor_node``: a process gets the next NodeDown of one node, once
    NodeSubscriptions   ``monitor_nodes``: a process or a callback gets every event of visible nodes, hidden ones or all

Rule: a process that has exited is removed at the next event, or when its list has doubled since the last removal.
"""

import contextlib
import logging
from collections.abc import Callable, Iterable
from typing import Any, Literal, get_args

from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import Gossip, NodeDown, NodeType, NodeUp
from zmqcluster.runtime.subscribers import publish_locally

log = logging.getLogger("zmqcluster.node")

SWEPT_MIN = 64  # a shorter list is not searched for processes that have exited

NodeEvent = NodeUp | NodeDown
NodeSelection = Literal["visible", "hidden", "all"]
Subscriber = Pid | Callable[[NodeEvent], None]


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


class NodeSubscriptions:
    """Subscriptions to all node events. Source: net_kernel:monitor_nodes/2.

    An event goes to the processes first, in the order of their subscriptions, then to the callbacks.
    """

    def __init__(self) -> None:
        self.processes: list[tuple[Pid, NodeSelection]] = []
        self.callbacks: list[Callable[[NodeEvent], None]] = []
        self._swept_count = SWEPT_MIN
        self._presumed: dict[str, list[Subscriber]] = {}  # by node, those that get no NodeUp for its first session

    def subscribe(self, scheduler: Scheduler, pid: Pid, selection: NodeSelection) -> None:
        """Send events to ``pid``. Each call adds a copy of every event.

        Raises:
            ConfigError: ``pid`` is a process of another node, or there is no such selection.
        """
        check_own(scheduler, pid)
        _check_selection(selection)
        if len(self.processes) >= 2 * self._swept_count:
            self.processes = [each for each in self.processes if scheduler.is_alive(each[0])]
            self._swept_count = max(SWEPT_MIN, len(self.processes))
        self.processes.append((pid, selection))

    def presume_up(self, subscriber: Subscriber, nodes: Iterable[str]) -> None:
        """These programs ran before the subscription, although they are not connected yet. Others are forgotten."""
        self._presumed = {node: [subscriber, *self._presumed.get(node, ())] for node in nodes}

    def unsubscribe(self, pid: Pid, selection: NodeSelection) -> None:
        """Remove all subscriptions of ``pid`` with this selection.

        Raises:
            ConfigError: there is no such selection.
        """
        _check_selection(selection)
        self.processes = [each for each in self.processes if each != (pid, selection)]

    def watch(self, callback: Callable[[NodeEvent], None]) -> Callable[[], None]:
        """Call ``callback`` with each event of a visible node, until the returned function is called."""
        self.callbacks.append(callback)

        def unwatch() -> None:
            with contextlib.suppress(ValueError):
                self.callbacks.remove(callback)

        return unwatch

    def publish(self, scheduler: Scheduler, event: NodeEvent) -> None:
        """Send ``event`` to all subscribers."""
        self.processes = [each for each in self.processes if scheduler.is_alive(each[0])]
        pids = [pid for pid, selection in self.processes if selection in ("all", event.node_type)]
        callbacks = list(self.callbacks) if event.node_type == "visible" else []
        if presumed := self._presumed.pop(event.node, None):
            pids = [pid for pid in pids if pid not in presumed]
            callbacks = [callback for callback in callbacks if callback not in presumed]
        publish_locally(scheduler, pids, event, ("nodes", "", None))
        for callback in callbacks:
            try:
                callback(event)
            except Exception:  # it must not affect the session
                log.exception("the callback %r raised an exception for %r", callback, event)


def _check_selection(selection: str) -> None:
    if selection not in get_args(NodeSelection):
        raise ConfigError(f"node_type is one of {', '.join(get_args(NodeSelection))}, not {selection!r}")
