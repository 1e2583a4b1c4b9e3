"""Late imports: a program imports the code of each feature, such as requests or subscriptions, at its first use.

The caller waits while a thread imports. An import on the node's loop would block that, and one in the caller's thread
could be interrupted by a signal handler that needs the same modules. A fork waits for the thread, because a child
would inherit its imports half done.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from math import inf

from zmqcluster.core import TaskWaiter
from zmqcluster.errors import UsageError
from zmqcluster.support.daemon_threads import DaemonThreads

__all__ = ["HANDLERS", "REQUESTS", "SERVERS", "STREAMS", "SUBSCRIBERS", "SUBSCRIPTIONS", "LateImport"]

WAIT_S_MAX = 60.0
STUCK = (
    f"the code for this call could not be imported within {WAIT_S_MAX:g} s, so nothing was sent. "
    "Has a signal handler made it while its thread was importing zmqcluster?"
)

_importing = threading.Lock()
os.register_at_fork(before=_importing.acquire, after_in_parent=_importing.release, after_in_child=_importing.release)


class LateImport:
    """The modules that ``function`` imports. Its methods are for any thread."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function
        self._is_done = False
        self._running: Future[None] | None = None  # shared by the tasks that wait, so that they keep their order
        os.register_at_fork(after_in_child=self._forget_thread)

    def wait(self) -> None:
        """Raises UsageError if the import does not end."""
        if not self._is_done:
            running = self._start()
            if not wait([running], WAIT_S_MAX).done:
                raise UsageError(STUCK)
            running.result()

    async def until_done(self) -> None:
        """``wait`` on any loop. In virtual time it blocks, because that would pass while the thread works."""
        if not self._is_done and not getattr(asyncio.get_running_loop(), "is_virtual", False):
            running = self._start()
            waiter = TaskWaiter()
            running.add_done_callback(waiter.wake)
            await waiter.wait(inf, None)
            running.result()
        self.wait()

    def _start(self) -> Future[None]:
        running = self._running
        if running is None or (running.done() and not self._is_done):
            thread = DaemonThreads(1, "zmqcluster-import")
            running = self._running = thread.submit(self._run)
            thread.shutdown()
        return running

    def _run(self) -> None:
        with _importing:
            self._function()
            self._is_done = True

    def _forget_thread(self) -> None:
        self._running = None


def _import_requests() -> None:
    import zmqcluster.bus.services.servers  # noqa: F401


def _import_servers() -> None:
    import zmqcluster.bus.services.member
    import zmqcluster.bus.services.servers  # noqa: F401


def _import_streams() -> None:
    import zmqcluster.bus.services.generator
    import zmqcluster.bus.services.reading
    import zmqcluster.bus.services.servers  # noqa: F401


def _import_subscriptions() -> None:
    import zmqcluster.bus.subscriptions.subscription  # noqa: F401


def _import_handlers() -> None:
    import zmqcluster.bus.handlers.message_handler
    import zmqcluster.bus.handlers.program_watch  # noqa: F401


def _import_subscribers() -> None:
    import zmqcluster.bus.subscriptions.subscribers  # noqa: F401


HANDLERS = LateImport(_import_handlers)
REQUESTS = LateImport(_import_requests)
SERVERS = LateImport(_import_servers)
STREAMS = LateImport(_import_streams)
SUBSCRIBERS = LateImport(_import_subscribers)
SUBSCRIPTIONS = LateImport(_import_subscriptions)
