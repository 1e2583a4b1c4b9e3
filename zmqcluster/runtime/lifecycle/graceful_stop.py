"""The time limits of a server that handles its last messages after it was told to stop.

Such a server is durable, or overrides ``terminate``: see draining.pxi and terminate.pxi in native/process.
"""

from collections.abc import Callable

from zmqcluster.core import current_scheduler, end_drain, hurry_drain, owes_terminate
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid

# How the shutdown time of a busy durable server is divided: draining its mailbox, the handler then running, and
# cleanup. Any other server has the first share for its messages, and the rest for ``terminate``.
DRAIN_SHARES = (0.5, 0.4, 0.1)

# A server that is stopped for one of these reasons handles no further message, because another instance may be running.
DUPLICATE = Shutdown("duplicate")
NO_QUORUM = Shutdown("no quorum")


def limit_drain(pid: Pid, shutdown_s: float) -> None:
    """Interrupt the drain of a server early enough for its cleanup to fit into ``shutdown_s``."""
    scheduler = current_scheduler()

    def if_alive(step: Callable[[Pid], None]) -> None:
        if scheduler.is_alive(pid):
            step(pid)

    hurry_s, end_s, _ = (share * shutdown_s for share in DRAIN_SHARES)
    scheduler.loop.call_later(hurry_s, if_alive, hurry_drain, context=scheduler.context)
    scheduler.loop.call_later(hurry_s + end_s, if_alive, end_drain, context=scheduler.context)


def leave_time_to_terminate(pid: Pid, shutdown_s: float | None) -> None:
    """Call this after the exit signal to a child, so that a long handler does not cost the child its ``terminate``."""
    if shutdown_s and owes_terminate(pid):
        limit_drain(pid, shutdown_s)
