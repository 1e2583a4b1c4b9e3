"""Subscriptions to every NodeUp and NodeDown of visible nodes, hidden nodes or all, by message or callback.

Rule: a process that has exited is removed at the next event, or when the list has doubled since the last removal.
"""

import contextlib
import logging
from collections.abc import Callable, Iterable
from typing import Literal, get_args

from zmqcluster.core import Scheduler
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.connections.node_monitors import SWEPT_MIN, check_own
from zmqcluster.runtime.subscribers import publish_locally

log = logging.getLogger("zmqcluster.node")

NodeEvent = NodeUp | NodeDown
NodeSelection = Literal["visible", "hidden", "all"]
Subscriber = Pid | Callable[[NodeEvent], None]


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
