"""Checks of a flood: each broken promise is named."""

from typing import Any

import pytest

from zmqcluster.chaos.flood import ANSWERED, REFUSED, TIMED_OUT, flood_problems
from zmqcluster.errors import CallTimeout, Overloaded

HEALTHY = {"outcomes": [ANSWERED, REFUSED, TIMED_OUT, TIMED_OUT], "lost": [], "runs": [0, 2]}


def test_call_that_timed_out_may_have_run_or_not() -> None:
    assert (Overloaded.__name__, CallTimeout.__name__) == (REFUSED, TIMED_OUT)
    assert [*flood_problems({"a": HEALTHY})] == []


@pytest.mark.parametrize(
    ("field", "value", "problem"),
    [
        ("runs", [0, 1], "1 calls of a were refused, and ran"),
        ("runs", [2], "1 calls of a were answered, and did not run"),
        ("runs", [0, 2, 2], "1 calls of a ran again"),
        ("runs", None, "a gets no answer within 5 s after the flood"),
        ("lost", ["b"], "a lost its session with b in the flood"),
        ("outcomes", [ANSWERED, TIMED_OUT, TIMED_OUT], "no call of the flood was refused"),
        ("outcomes", [ANSWERED, REFUSED, "LinkBusy"], "calls of a failed in the flood with LinkBusy"),
    ],
)
def test_broken_promise_is_named(field: str, value: Any, problem: str) -> None:
    assert [*flood_problems({"a": {**HEALTHY, field: value}})] == [problem]
