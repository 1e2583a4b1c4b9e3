"""Expiry in seconds instead of days, and after a few replies instead of 1,000."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.durable.durable_constants import changed_constants

LAST = 4  # replies that always stay


@contextmanager
def quick_expiry(day_s: float = 10.0) -> Iterator[None]:
    """Sweep at each periodic check. Replies and outcomes are kept for ``day_s``."""
    constants = {
        "cleanup.row_sweep.FIRST_SWEEP_S": day_s / 10,
        "cleanup.row_sweep.TICK_S": day_s / 20,
        "cleanup.sweep_clock.TAKEOVER_S": min(12.0, 1.2 * day_s),
        "cleanup.expiry.KEPT_MS": day_s * 1000,
        "cleanup.expiry.REPLIES_MAX": LAST,
        "cleanup.expiry.DELETED_ROWS_MAX": 5,
        "once.replies.REPLIES_MAX": LAST,
        "once.replies.WINDOW_S": day_s,
        "commit.staleness.MISSING_S_MAX": 4 * day_s,
    }
    with changed_constants(constants):
        yield
