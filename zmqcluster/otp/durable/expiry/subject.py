"""Subject: one state as the rules of expiry see it, whether its server is awake or sleeps.

    "zc.expiry"   {collection: [generation, the mark of a moment at which it had begun, what else its rule needs]}

A mark holds only for its own generation: release 0.2 may have begun others, and left that entry unchanged.
failed_jobs.py has another value.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from zmqcluster.otp.durable.expiry.sweep_time import Mark, SweepTime
from zmqcluster.otp.durable.pending_rows import WriteSet
from zmqcluster.otp.durable.rows.collection import RowReader
from zmqcluster.otp.durable.rows.stored_format import GARBAGE
from zmqcluster.otp.durable.state_format import EXPIRY

__all__ = ["EXPIRY", "Edit", "Subject"]


# One commit: it changes the subject's entries, and deletes a bounded number of rows. Handlers may have run since its
# rule has made it, so it first checks what it relies on.
Edit = Callable[[WriteSet], None]


@dataclass
class Subject:
    """``entries`` are the internal entries of the state. The periods are the settings of its class."""

    entries: dict[str, Any]
    reader: RowReader
    time: SweepTime
    window_s: float
    keep_failed_s: float
    is_writing: Callable[[str], bool] = lambda _: False  # whether a running handler has written to a collection

    def mark_of(self, collection: str, generation: int) -> Mark | None:
        """Return a moment after which no earlier generation has got a row, if one is stored."""
        stored = self.entries.get(EXPIRY, {}).get(collection)
        return stored[1] if stored and stored[0] == generation and self.time.knows(stored[1]) else None

    def put(self, table: str, name: str, value: Any) -> None:
        """Set an entry of a table; None removes it. An empty table is not saved."""
        entries = self.entries.setdefault(table, {})
        entries[name] = value
        if value is None:
            del entries[name]
        if not entries:
            del self.entries[table]

    def discard_below(self, collection: str, end: bytes) -> None:
        """Make the first rows of a collection garbage, which later commits delete."""
        self.put(GARBAGE, collection, [b"", end])
