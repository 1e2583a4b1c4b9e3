"""Deadline: the entry of a state that says when it is forgotten.

A program that does not know the entry writes it back unchanged, and so do a restore and an import. A deadline therefore
names its writer, and holds only while the store knows no later one. It also holds only for the period that it names.
Whoever finds one that does not hold begins a new period, so no deploy makes a state older than it is.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Any, NamedTuple

from zmqcluster.otp.durable.fields import DurableFields
from zmqcluster.otp.durable.reply_rows import GENERATIONS, window_s_of
from zmqcluster.otp.durable.state_format import DEADLINE, REPLIES
from zmqcluster.runtime.wall_clock import DELAY_S_MAX
from zmqcluster.stores.store import Change, Key

__all__ = ["Deadline", "period_ms_of"]

NO_REVISION = -1


class Deadline(NamedTuple):
    """It is stored as a list, to which a later release may add."""

    wake_ms: int  # Unix time of the next check. It deletes nothing by itself, because clocks may be wrong
    writer: str
    period_ms: int
    began: list[Any]  # see age_clock.py

    @classmethod
    def of(cls, entry: Any) -> Deadline | None:
        match entry:
            case [int(wake_ms), str(writer), int(period_ms), list(began), *_]:
                return cls(wake_ms, writer, period_ms, began)
            case _:
                return None

    def save(self, entries: dict[str, Any]) -> None:
        entries[DEADLINE] = list(self)

    def probe(self, key: Key) -> Change:
        """Return a change that ``Store.check`` accepts only if nobody else has written the state since."""
        return Change(key, self.writer, NO_REVISION, 1, b"")


def period_ms_of(fields: DurableFields, entries: Container[str]) -> int:
    """Return how long a state with these entries is kept. Its last change may have stored a reply of ``once``."""
    period_s = fields.forget_after_s or DELAY_S_MAX
    if GENERATIONS in entries or REPLIES in entries:
        period_s = max(period_s, window_s_of(fields))
    return int(min(period_s, DELAY_S_MAX) * 1000)
