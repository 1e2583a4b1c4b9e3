"""``Occupancy``: what keeps the server behind a served method busy, other than the requests of that service.

The instance of the service sees only its own requests. Its server also takes calls, casts, publications and stored
messages, and a request waits behind those in the server's mailbox.

A server that is merely busy ranks behind free ones, but still gets requests, because all servers may be busy all the
time. Once a request has expired there, the server is *blocked*, and gets none until it reads its mailbox again.
"""

from collections.abc import Callable
from contextlib import suppress

from zmqcluster.bus.handlers.server_method import ServerMethod
from zmqcluster.core import Call, current_scheduler
from zmqcluster.errors import ClusterError
from zmqcluster.ids import Pid

PING = "$get_statistics"  # every server answers this system call in its turn, and runs no code of the user for it


class Occupancy:
    """It is used only on the node's loop. ``on_unblocked`` is called when a blocked server has answered or ended."""

    def __init__(self, method: ServerMethod, on_unblocked: Callable[[], None]) -> None:
        self._dest = method.dest
        self._on_unblocked = on_unblocked
        self._scheduler = current_scheduler()
        self._context = self._scheduler.context.copy()
        self._ping: Call | None = None

    @property
    def is_blocked(self) -> bool:
        return self._ping is not None

    def work_ahead(self) -> tuple[bool, int]:
        """Return whether the server is inside an async method, and the length of its mailbox, if it is on this node."""
        pid = self._scheduler.whereis(self._dest) if type(self._dest) is str else self._dest
        if type(pid) is not Pid or pid.node != self._scheduler.node:
            return False, 0
        return self._scheduler.waiting_at(pid) is not None, self._scheduler.mailbox_length(pid)

    def on_request_expired(self) -> None:
        if self._ping is None:
            with suppress(ClusterError):  # the server is gone, so its requests are handed back
                self._ping = self._scheduler.call_internal(self._dest, (), None, PING)
                self._ping.add_done_callback(self._on_ping_done, context=self._context)

    def close(self) -> None:
        if self._ping is not None:
            self._ping.cancel()

    def _on_ping_done(self, ping: Call) -> None:
        self._ping = None
        if not ping.cancelled():
            ping.exception()  # an error also ends the wait, and is not to be logged
            self._on_unblocked()
