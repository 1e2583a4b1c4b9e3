# cython: language_level=3, annotation_typing=False
"""Feature: the interface through which a durable server runs its alarms, timeouts, inbox and jobs. See agenda.py.

Compiled, because the base of a compiled class, the inbox, must be.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

__all__ = ["Feature", "Work"]

Work = Callable[[Any], Any]  # it gets the server, and returns what a handler would


class Feature:
    """A part of a running server that owns some ``zc.*`` entries of its state. ``SavedState.feature`` makes it."""

    @property
    def is_busy(self) -> bool:
        """Whether it keeps the server awake."""
        return False

    @property
    def keeps_state(self) -> bool:
        """Whether it has something that ``forget_after_s`` must not delete. It is asked again within a day."""
        return False

    def begin(self) -> None:
        """``init`` has returned. A feature that is made later does not get this call."""

    def next_due_ms(self) -> int | None:
        """Return the Unix time of its next work. It calls ``Agenda.plan`` when that changes."""
        return None

    def due_work(self, now_ms: int) -> list[Work]:
        """Return what is due, in order. Work that returns a coroutine calls ``Agenda.proceed`` at its end."""
        is_due = (due_ms := self.next_due_ms()) is not None and due_ms <= now_ms
        return [lambda _: self.run_due(now_ms)] if is_due else []

    def run_due(self, now_ms: int) -> None:
        """The work of a feature that does all of it in one piece."""

    def on_clock_jump(self) -> None:
        """The wall clock was set. Another process calls this."""

    def on_failure(self, server: Any, reason: Any) -> Any:
        """The server ends, and this feature made the last attempt: commit its retry if need be. Return the reason."""
        return reason

    def on_shutdown(self, reason: Any) -> None:
        """Add to the last commit of a graceful stop."""

    def on_exit(self) -> None:
        """The process has exited."""
