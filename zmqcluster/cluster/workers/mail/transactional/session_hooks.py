"""Commit hooks for a Session of SQLAlchemy, with the rules of Django's ``on_commit``.

The event ``after_commit`` also follows a savepoint, whose callbacks then pass to the enclosing transaction.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Coroutine
from typing import Any

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from zmqcluster.errors import UsageError

__all__ = ["SessionHooks", "hooks_of"]

log = logging.getLogger("zmqcluster.durable")

ENTRY = "zmqcluster.hooks"  # of ``Session.info``
NOT_AWAITED = "{}(...) was not awaited before the commit, so nothing is committed: write await before it"
DISCARDED = "%s(...) has sent nothing: its Session was closed, and no commit() or rollback() came after the send"


def hooks_of(session: Session) -> SessionHooks:
    hooks: SessionHooks = session.info.get(ENTRY) or session.info.setdefault(ENTRY, SessionHooks(session))
    return hooks


class SessionHooks:
    """``sending`` has the coroutines that must end before the commit, with their names."""

    def __init__(self, session: Session) -> None:
        self.sending: dict[Coroutine[Any, Any, None], str] = {}
        self._callbacks: dict[SessionTransaction | None, list[tuple[Callable[[], None], str]]] = {}
        self._committed: SessionTransaction | None = None
        event.listen(session, "before_commit", self._check_awaited)
        event.listen(session, "after_commit", self._on_commit)
        event.listen(session, "after_rollback", self._on_rollback)
        event.listen(session, "after_transaction_end", self._on_end)

    def add(self, session: Session, callback: Callable[[], None], name: str) -> None:
        self._callbacks.setdefault(_innermost(session), []).append((callback, name))

    def _check_awaited(self, _: Session) -> None:
        for sending, name in self.sending.items():
            if inspect.getcoroutinestate(sending) != inspect.CORO_CLOSED:
                raise UsageError(NOT_AWAITED.format(name))
        self.sending.clear()

    def _on_commit(self, session: Session) -> None:
        self._committed = _innermost(session)

    def _on_rollback(self, session: Session) -> None:
        self._callbacks.pop(_innermost(session), None)

    def _on_end(self, session: Session, ended: SessionTransaction) -> None:
        callbacks, committed, self._committed = self._callbacks.pop(ended, []), self._committed, None
        if ended.parent is None:
            self._close_unawaited()
        if ended is committed and ended.nested:
            self._callbacks.setdefault(_innermost(session), []).extend(callbacks)
        elif ended is committed:
            for callback, _ in callbacks:
                callback()
        elif callbacks and not ended.nested:
            log.warning(DISCARDED, callbacks[0][1])

    def _close_unawaited(self) -> None:
        """They would write in the next transaction."""
        for sending in self.sending:
            if inspect.getcoroutinestate(sending) == inspect.CORO_CREATED:
                sending.close()
        self.sending.clear()


def _innermost(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()
