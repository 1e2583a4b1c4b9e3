"""BellServer: connects the bell of a kind to its ``Workers`` while they run, and to the other nodes."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.workers.mail.bell import Host, bell_of
from zmqcluster.core import LocalMessage, at_end
from zmqcluster.core import self as current_pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.process import send_after

__all__ = ["BellServer"]

JOIN_S = 0.5  # from the first peer of a node until it knows where the workers of the cluster run


class Joined(LocalMessage):
    """Time for the first scan."""


class BellServer(GenServer):
    """Scans at its start and after each NodeDown, because a node takes its hints and timers with it.

    A node that expects peers joins them first: alone, it would start a second instance of each worker that is busy with
    a letter. If it finds none, the periodic scan is its first.
    """

    def init(self, host: Host) -> None:
        bell = self._bell = bell_of(host.names.scope)
        bell.host = host
        at_end(current_pid(), BellServer, lambda _: setattr(bell, "host", None))
        node().monitor_nodes(current_pid(), node_type="all")
        self._is_joining = any(getattr(each, "expects_peers", False) for each in node().topologies)
        if not self._is_joining:
            bell.scan.start()
        self._scan_if_joined()

    def _scan_if_joined(self) -> None:
        if self._is_joining and node().nodes():
            self._is_joining = False
            send_after(JOIN_S, current_pid(), Joined())

    def handle_call(self, request: dict[str, int], caller: Any) -> bool:
        """Return whether this node accepts the hints of a relay."""
        if is_stopping():
            return False
        for name, due_ms in request.items():
            self._bell.hint(name, due_ms)
        return True

    def handle_info(self, message: Any) -> None:
        match message:
            case dict():
                self._bell.on_forwarded(message)
            case NodeDown() | Joined():
                self._bell.scan.start()
            case NodeUp():
                self._scan_if_joined()
            case _:
                super().handle_info(message)
