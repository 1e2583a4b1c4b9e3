"""The entries of a stream, and their checksum."""

import gc
from typing import Any

import pytest

from zmqcluster.core import hash64
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.checksummed_entries import ChecksummedEntries

PID = Pid("a@host", 1, 7)


def entry(key: str | bytes, time: int) -> tuple[Any, ...]:
    return (key, PID, None, time, 0)


def test_entries_with_values_of_any_kind_are_hidden_from_the_collector() -> None:
    entries = ChecksummedEntries()
    entries.apply([("x", PID, {"seen": [1, 2]}, 1, 0)])
    assert gc.is_tracked({"seen": [1, 2]}) and not gc.is_tracked(entries.by_key["x"])


def test_checksum_then_it_is_the_sum_of_key_hash_xor_time_over_what_is_left() -> None:
    entries = ChecksummedEntries()
    entries.apply([entry("x", 1), entry(b"y", 1 << 61), entry("z", 3)])
    entries.apply([entry("x", 4), ("z",), ("unknown",)])

    assert entries.by_key == {"x": entry("x", 4), b"y": entry(b"y", 1 << 61)}
    assert entries.checksum == ((hash64("x") ^ 4) + (hash64(b"y") ^ 1 << 61)) % (1 << 64)
    entries.apply([("x",), (b"y",)])
    assert (entries.by_key, entries.checksum) == ({}, 0)


@pytest.mark.parametrize("time", [-1, 1 << 63, 1 << 80])
def test_checksum_when_a_time_has_more_than_63_bits_then_its_lowest_count(time: int) -> None:
    entries = ChecksummedEntries()
    entries.apply([entry("x", time)])
    assert entries.checksum == (hash64("x") ^ time) % (1 << 64)
