"""Nothing stays registered of a call that was interrupted or cancelled: checks of the events of interrupt_load.py."""

from __future__ import annotations

from collections import Counter
from math import inf

from tests.support.bus.delivery_checks import Checks
from tests.support.bus.delivery_record import Life


def check_interrupts(checks: Checks) -> Counter[str]:
    """Return how often each method was interrupted."""
    events = [event for life in checks.lives for event in life.events]
    settled_s = max(time_s for time_s, kind, *_ in events if kind == "settled")
    for life in checks.lives:
        _check_watchers(checks, life)
        if life.ended_s == inf and any(kind == "interrupted" for _, kind, *_ in life.events):
            remains = [fields for time_s, kind, *fields in life.events if kind == "remains" and time_s > settled_s]
            assert remains[-1:] == [[[], False]], f"left open: {life} sees the subscribers and server {remains[-1:]}"
    methods = Counter(fields[0] for _, kind, *fields in events if kind == "interrupted")
    assert methods, "no call was interrupted"
    return methods


def _check_watchers(checks: Checks, life: Life) -> None:
    gone_s: dict[str, float] = {}
    for time_s, *event in life.events:
        match event:
            case ["abandoned", key]:
                gone_s[key] = checks.pairs[life, life].settled_s(time_s)
            case ["notified", key]:
                assert time_s <= gone_s.get(key, inf), f"left open: the watcher {key} was called at {time_s:.3f} s"
