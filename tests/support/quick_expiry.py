"""Expiry in seconds instead of days, and after a few replies instead of 1,000."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from unittest.mock import patch

LAST = 4  # replies that always stay
# Nodes of earlier releases run this file too, and they have the generations of replies in a module of their own.
GENERATIONS_MODULE = "reply_generations" if find_spec("zmqcluster.otp.durable.reply_generations") else "reply_rows"
if find_spec("zmqcluster.otp.durable.expiry"):  # release 0.3
    SWEEP_MODULE, CLOCK_MODULE, RULES_MODULE = "row_sweep", "expiry.sweep_record", "expiry.rules"
else:
    SWEEP_MODULE, CLOCK_MODULE, RULES_MODULE = "cleanup.row_sweep", "cleanup.sweep_clock", "cleanup.expiry_rules"


@contextmanager
def quick_expiry(day_s: float = 10.0) -> Iterator[None]:
    """Sweep at each periodic check. Replies and outcomes are kept for ``day_s``."""
    constants = {
        f"{SWEEP_MODULE}.FIRST_SWEEP_S": day_s / 10,
        f"{SWEEP_MODULE}.TICK_S": day_s / 20,
        f"{CLOCK_MODULE}.TAKEOVER_S": min(12.0, 1.2 * day_s),
        f"{RULES_MODULE}.KEPT_MS": day_s * 1000,
        f"{RULES_MODULE}.REPLIES_MAX": LAST,
        f"{RULES_MODULE}.DELETED_ROWS_MAX": 5,
        f"{GENERATIONS_MODULE}.REPLIES_MAX": LAST,
        "reply_rows.WINDOW_S": day_s,
        "staleness.MISSING_S_MAX": 4 * day_s,
    }
    with ExitStack() as patches:
        for name, value in constants.items():
            patches.enter_context(patch(f"zmqcluster.otp.durable.{name}", value))
        yield
