"""What a subscriber has logged, and the figures of one cut that follow from it. Times are of the monotonic clock."""

from __future__ import annotations

from itertools import pairwise
from typing import NamedTuple

FRESH_S = 0.1  # a subscriber that gets a message of this age is not behind


class Arrival(NamedTuple):
    number: int
    at_s: float

    def is_fresh(self, rate: int, since_s: float) -> bool:
        """Return whether the message was due after ``since_s``, and has arrived without delay."""
        due_s = self.number / rate
        return due_s >= since_s and self.at_s - due_s <= FRESH_S


class Outcome(NamedTuple):
    lasted_s: float  # on a busy machine, a cut may last longer than it should
    lost_count: int
    notices_count: int
    told_count: int  # the sum of the numbers that the notices gave
    duplicates_count: int
    reordered_count: int  # messages that came directly after a later one
    catch_up_s: float


def outcome_of(arrivals: list[Arrival], notices: list[int], rate: int, began_s: float, healed_s: float) -> Outcome:
    """``arrivals`` begin before the cut, and end after a fresh message. ``notices`` has the number that each gave.

    The subscriber has caught up when it has a fresh message, and all earlier ones that it ever gets.
    """
    first_at_s: dict[int, float] = {}
    for arrival in arrivals:
        first_at_s.setdefault(arrival.number, arrival.at_s)
    fresh = next(arrival for arrival in arrivals if arrival.is_fresh(rate, healed_s))
    caught_up_s = max(at_s for number, at_s in first_at_s.items() if number <= fresh.number)
    expected = range(arrivals[0].number, max(first_at_s) + 1)
    return Outcome(
        lasted_s=round(healed_s - began_s, 3),
        lost_count=sum(number not in first_at_s for number in expected),
        notices_count=len(notices),
        told_count=sum(notices),
        duplicates_count=len(arrivals) - len(first_at_s),
        reordered_count=sum(later < earlier for earlier, later in pairwise(first_at_s)),
        catch_up_s=round(caught_up_s - healed_s, 3),
    )
