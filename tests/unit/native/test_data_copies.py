"""``copy_data`` copies containers and records, and keeps every other object."""

import threading
from collections import OrderedDict, deque, namedtuple
from dataclasses import make_dataclass
from operator import attrgetter, itemgetter
from types import SimpleNamespace

import pydantic
import pytest

from zmqcluster.native.data_copies import copy_data

HOLDERS = {
    "deque": (lambda part: deque([part], 1), itemgetter(0)),
    "ordered dict": (OrderedDict, itemgetter("part")),
    "frozendict": (frozendict, itemgetter("part")),
    "named tuple": (namedtuple("Pair", "part"), attrgetter("part")),
    "namespace": (SimpleNamespace, attrgetter("part")),
    "frozen slots": (make_dataclass("Frozen", ["part"], frozen=True, slots=True), attrgetter("part")),
    "model": (pydantic.create_model("Model", part=(object, ...)), attrgetter("part")),
}


@pytest.mark.parametrize("holder", HOLDERS)
def test_data_is_copied_and_a_lock_is_kept(holder):
    make, part_of = HOLDERS[holder]
    part = [threading.Lock()]
    original = make(part=part)
    copied = copy_data(original)
    assert type(copied) is type(original)
    assert part_of(original) is part
    assert part_of(copied) is not part
    assert part_of(copied) == part


def test_a_value_may_contain_itself():
    original = []
    original.append((original,))
    copied = copy_data(original)
    assert copied is not original
    assert copied[0][0] is copied


def test_a_long_chain_of_tuples_is_a_valid_message():
    chain = ()
    for number in range(3_000):
        chain = ([number], chain)
    copied = copy_data(chain)
    assert copied[0] == chain[0]
    assert copied[0] is not chain[0]
