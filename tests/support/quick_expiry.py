"""Expiry in seconds instead of days, and after a few replies instead of 1,000."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from unittest.mock import patch

LAST = 4  # replies that always stay
# Nodes of earlier releases run this file too, and they have the generations of replies in a module of their own.
GENERATIONS_MODULE = "reply_generations" if find_spec("zmqcluster.otp.durable.reply_generations") else "reply_rows"


@contextmanager
def quick_expiry(day_s: float = 10.0) -> Iterator[None]:
    """Sweep at each periodic check. Replies and outcomes are kept for ``day_s``."""
    constants = {
        "row_sweep.FIRST_SWEEP_S": day_s / 10,
        "row_sweep.TICK_S": day_s / 20,
        "expiry.sweep_record.TAKEOVER_S": min(12.0, 1.2 * day_s),
        "expiry.rules.KEPT_MS": day_s * 1000,
        "expiry.rules.REPLIES_MAX": LAST,
        "expiry.rules.DELETED_ROWS_MAX": 5,
        f"{GENERATIONS_MODULE}.REPLIES_MAX": LAST,
        "reply_rows.WINDOW_S": day_s,
        "staleness.MISSING_S_MAX": 4 * day_s,
    }
    with ExitStack() as patches:
        for name, value in constants.items():
            patches.enter_context(patch(f"zmqcluster.otp.durable.{name}", value))
        yield
