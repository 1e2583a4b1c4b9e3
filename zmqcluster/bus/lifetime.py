"""When a Bus has a session: from its first use or block, until ``close`` or the end of its last block.

A forked child opens a session of its own. So does a Bus without a block whose node has ended, such as a test's.
"""

from __future__ import annotations

import logging
import os
import threading
from copy import copy
from typing import NoReturn
from weakref import WeakSet

from zmqcluster.bus.checks import check_scope, checked_timeout
from zmqcluster.bus.own_node import BusOptions
from zmqcluster.bus.placement import OWN_NODES, Placement
from zmqcluster.bus.session import CLOSED, Session
from zmqcluster.errors import NoConnectionError, UsageError
from zmqcluster.runtime.current_test import current_test

__all__ = ["Lifetime"]

log = logging.getLogger("zmqcluster.bus")

REOPENED = (
    "Bus(%r) starts again without its services and retained values, which have ended with its node or that node's "
    "event loop: serve and publish them again, or keep that loop running"
)


class Lifetime:
    def __init__(self, scope: str, options: BusOptions, shutdown_s: float | None, *, is_blocking: bool) -> None:
        check_scope(scope)
        checked_timeout(shutdown_s, "shutdown_s")
        self.scope = str.__str__(scope)
        self.current: Session | None = None
        self._placement = Placement(self.scope, options, shutdown_s, is_blocking=is_blocking)
        self._lock = threading.RLock()
        self.blocks_count = 0
        self._is_closed = False
        self._test = current_test()  # in which it was closed
        _lifetimes.add(self)

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"a Bus cannot be pickled: write zc.Bus({self.scope!r}) in the other process, or in a module")

    def session(self) -> Session:
        """Return the open session, after its start if necessary."""
        session = self._started()
        session.check_may_block()
        if not session.is_open:
            session.wait_for(session.opened)
            self._check_start(session)
        return session

    async def async_session(self) -> Session:
        session = self._started()
        if not session.is_open:
            await session.until_done(session.opened)
            self._check_start(session)
        return session

    def _started(self) -> Session:
        session = self.current
        if session is not None and session.is_open and not session.loop.is_closed():
            return session
        OWN_NODES.end_daemon_thread()
        with self._lock:
            if self._is_closed and self._test is current_test():
                raise UsageError(CLOSED)
            if self.current is not None:
                self.current.check()
                if self.current.error is None:
                    return self.current
                if self.blocks_count:
                    raise copy(self.current.error)
                self._forget(self.current)
            self._is_closed = False
            self.current = self._placement.open(has_block=self.blocks_count > 0)
            return self.current

    def _forget(self, ended: Session) -> None:
        self.current = None
        if ended.has_state and ended.failure is not None and not self._is_closed:
            log.warning(REOPENED, self.scope)

    def _check_start(self, session: Session) -> None:
        """Raise what the start has raised. The next use tries again."""
        if session.opened.exception() is None:
            return
        with self._lock:
            if self.current is session:
                self.current = None
        session.close()
        OWN_NODES.stop_if_idle()
        session.opened.result()

    def begin_block(self) -> None:
        with self._lock:
            if self.current is not None and not self.blocks_count:
                self.current.check()
                if self._is_closed or self.current.error is not None:
                    self._forget(self.current)
            self._is_closed = False
            self.blocks_count += 1

    def end_block(self) -> Session | None:
        """As ``begin_close``, if this was the last block."""
        with self._lock:
            self.blocks_count -= 1
            if self.blocks_count:
                return None
            return self.begin_close()

    def begin_close(self) -> Session | None:
        """Return the session to wait for. Until its services have drained, it can still be used."""
        with self._lock:
            self._is_closed = True
            self._test = current_test()
            if self.current is not None:
                self.current.close()
            return self.current

    def finish_close(self, session: Session, *, may_raise: bool) -> None:
        with self._lock:
            if self.current is session:
                self.current = None
        OWN_NODES.stop_if_idle()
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
