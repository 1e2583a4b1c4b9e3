"""When a Bus has a session: from its first use or block, until ``close`` or the end of its last block.

A forked child opens a session of its own. So does a Bus without a block whose node has ended, such as a test's.
Rule: under its lock nobody logs or waits. A handler of logging may want that lock while it holds its own.
"""

from __future__ import annotations

import logging
import os
import threading
from copy import copy
from typing import NoReturn
from weakref import WeakSet

from zmqcluster.bus.checks import check_history_bytes, check_scope, checked_timeout
from zmqcluster.bus.lifecycle.attachment import CLOSED, BusAttachment
from zmqcluster.bus.lifecycle.node_choice import NodeChoice
from zmqcluster.bus.lifecycle.own_node import BusOptions
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.program.host.node_host import HOST
from zmqcluster.runtime.current_test import current_test

__all__ = ["Lifetime"]

log = logging.getLogger("zmqcluster.bus")

REOPENED = (
    "Bus(%r) starts again without its services and retained values, which have ended with its node or that node's "
    "event loop: serve and publish them again, or keep that loop running"
)
INTERRUPTED = "this signal handler has interrupted the start of the bus, so it cannot wait: only publish or close there"


class Lifetime:
    def __init__(
        self, scope: str, options: BusOptions, shutdown_s: float | None, history_bytes: int, *, is_blocking: bool
    ) -> None:
        check_scope(scope)
        checked_timeout(shutdown_s, "shutdown_s")
        check_history_bytes(history_bytes)
        self.scope = str.__str__(scope)
        self.current: BusAttachment | None = None
        self._placement = NodeChoice(self.scope, options, shutdown_s, is_blocking=is_blocking)
        self._history_bytes = history_bytes
        self._is_tool = False
        self._lock = threading.RLock()
        self.blocks_count = 0
        self._is_closed = False
        self._test = current_test()  # in which it was closed
        _lifetimes.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"a Bus cannot be pickled: write zc.Bus({self.scope!r}) in the other process, or in a module")

    def use_for_tool(self) -> None:
        """Before its start: it is the Bus of a command, which ``watch_programs`` and ``subscribers`` leave out."""
        self._is_tool = True

    def session(self) -> BusAttachment:
        """Return the open session, after its start if necessary."""
        session = self.started(will_block=True)
        session.portal.check_may_block()
        if session.is_placed_by_caller():
            raise UsageError(INTERRUPTED)
        if not session.is_open:
            session.portal.wait_for(session.opened)
            self._check_start(session)
        return session

    async def async_session(self) -> BusAttachment:
        session = self.started(will_block=False)
        if not session.is_open:
            await session.portal.until_done(session.opened)
            self._check_start(session)
        return session

    @property
    def has_closed(self) -> bool:
        """Whether it is closed, and that has finished."""
        session = self.current
        return self._is_closed and self._test is current_test() and (session is None or session.has_ended)

    def running(self) -> BusAttachment | None:
        """Return the session that is open or starting, if any."""
        session = self.current
        if session is None:
            return None
        session.check()
        return None if session.has_ended else session

    def started(self, *, will_block: bool) -> BusAttachment:
        """Return the session that is open or starting, after beginning a start if necessary."""
        session = self.current
        if session is not None and session.is_open and not session.portal.has_lost_loop:
            return session
        HOST.end_daemon_thread()
        self.running()
        new = self._placement.new_session(self._history_bytes, is_tool=self._is_tool)
        with new.being_placed():
            with self._lock:
                ended = self.current
                if self._is_closed and self._test is current_test():
                    raise UsageError(CLOSED)
                if ended is not None and ended.portal.error is None:
                    return ended
                if ended is not None and ended.portal.error is not None and self.blocks_count and ended.was_opened:
                    raise copy(ended.portal.error)
                was_closed = self._is_closed
                self._is_closed = False
                self.current = new
                has_block = self.blocks_count > 0
            self._placement.place(new, has_block=has_block, will_block=will_block)
        if not was_closed:
            self._warn_of_lost_state(ended)
        return new

    def _warn_of_lost_state(self, ended: BusAttachment | None) -> None:
        if ended is not None and ended.was_opened and ended.endpoint.has_state and ended.failure is not None:
            log.warning(REOPENED, self.scope)

    def _check_start(self, session: BusAttachment) -> None:
        """Raise what the start has raised. The next use tries again."""
        if not session.was_opened:
            HOST.wait_if_idle(session.shutdown_s)
            session.opened.result()

    def begin_block(self) -> None:
        self.running()
        lost = None
        with self._lock:
            if self.current is not None and not self.blocks_count and (self._is_closed or self.current.has_ended):
                if not self._is_closed:
                    lost = self.current
                self.current.outbox.retire()
                self.current = None
            self._is_closed = False
            self.blocks_count += 1
        self._warn_of_lost_state(lost)

    def end_block(self) -> BusAttachment | None:
        """As ``begin_close``, if this was the last block."""
        with self._lock:
            self.blocks_count -= 1
            if self.blocks_count:
                return None
            session = self._mark_closed()
        if session is not None:
            session.close()
        return session

    def begin_close(self) -> BusAttachment | None:
        """Return the session to wait for. Until its services have drained, it can still be used."""
        with self._lock:
            session = self._mark_closed()
        if session is not None:
            session.close()
        return session

    def _mark_closed(self) -> BusAttachment | None:
        self._is_closed = True
        self._test = current_test()
        return self.current

    def finish_close(self, session: BusAttachment, *, may_raise: bool) -> None:
        with self._lock:
            if self.current is session:
                self.current = None
        HOST.wait_if_idle(session.shutdown_s)
        unreached = session.closed.result()
        if unreached and may_raise:
            raise NoConnectionError(", ".join(unreached), "the bus has ended before its messages were confirmed")

    def after_fork(self) -> None:
        self._lock = threading.RLock()
        if self.current is not None:
            self.current.disown()
            self.current = None


_lifetimes: WeakSet[Lifetime] = WeakSet()


def _after_fork() -> None:
    for each in _lifetimes:
        each.after_fork()


os.register_at_fork(after_in_child=_after_fork)
