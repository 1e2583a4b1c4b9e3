"""BellServer: connects the bell of a kind to its ``Workers`` while they run, and to the other nodes."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.workers.mail.bell import Host, bell_of
from zmqcluster.core import at_end
from zmqcluster.core import self as current_pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import is_stopping

__all__ = ["BellServer"]


class BellServer(GenServer):
    """Scans at its start and after each NodeDown, because a node takes its hints and timers with it."""

    def init(self, host: Host) -> None:
        bell = self._bell = bell_of(host.names.scope)
        bell.host = host
        at_end(current_pid(), BellServer, lambda _: setattr(bell, "host", None))
        node().monitor_nodes(current_pid(), node_type="all")
        bell.scan.start()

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
            case NodeDown():
                self._bell.scan.start()
            case NodeUp():
                pass
            case _:
                super().handle_info(message)
