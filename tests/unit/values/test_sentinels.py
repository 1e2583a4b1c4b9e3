"""A sentinel in a union is one further value of the field. The other members are still checked."""

from dataclasses import dataclass

import pytest

from zmqcluster.values.converter import Misfit
from zmqcluster.values.hint import Hint
from zmqcluster.values.reader import HintReader
from zmqcluster.values.rules import BUS

MISSING = sentinel("MISSING")


@dataclass
class Change:
    amount: int | MISSING = MISSING


def test_union_with_a_sentinel_is_checked():
    convert = HintReader(BUS).converter(Hint(Change)).convert
    assert convert({"amount": 5}) == Change(5)
    assert convert({}).amount is MISSING
    with pytest.raises(Misfit, match=r"amount.*int.*MISSING"):
        convert({"amount": "five"})
