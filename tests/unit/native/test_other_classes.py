"""Classes of attrs and msgspec, and classes with functions that encode and decode them."""

from __future__ import annotations

import threading
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import attrs
import msgspec
import pytest

import zmqcluster as zc
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.durable.jobs.fingerprints import fingerprint
from zmqcluster.durable.once.call_fingerprints import checksum_of
from zmqcluster.native.data_copies import copy_data


@dataclass
class Rivet:
    size: int


def doubled(number: int) -> int:
    return 2 * number


@attrs.frozen(cache_hash=True)
class Hashed:
    _count: int = attrs.field(converter=doubled)
    label: str = attrs.Factory(lambda self: "made", takes_self=True)

    @cached_property
    def costly(self) -> int:
        raise AssertionError("it was computed")


@attrs.define(slots=False)
class Guarded:
    rivet: Rivet

    def __attrs_post_init__(self) -> None:
        self.lock = threading.Lock()


class Crate(msgspec.Struct, frozen=True, kw_only=True):
    sizes: list[int] = []
    rivet: Rivet
    label: str | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        self.sizes.append(1)


class Depot(zc.GenServer):
    @zc.call
    def put(self, item: Hashed | Guarded | Crate) -> None: ...


class Ratio:
    def __init__(self, number: float) -> None:
        self.number = number


zc.message(Ratio, encode=lambda ratio: 1 // ratio.number, decode=lambda number: Ratio(1 // number))
VALUES = [Hashed(1), Guarded(Rivet(1)), Crate(rivet=Rivet(1))]


@pytest.mark.parametrize("value", VALUES)
def test_an_annotation_declares_it_and_its_fields_arrive_unchanged(value: Any) -> None:
    assert zc.decode(zc.encode(value)) == value


def test_hashes_locks_and_new_fields_are_made_by_the_receiver() -> None:
    value = Hashed(1)
    encoded = zc.encode(value)
    assert hash(zc.decode(encoded)) == hash(value)
    assert zc.encode(value) == encoded
    assert zc.decode(zc.encode(Hashed(1, "sent")).replace(b"label", b"other")) == value
    assert not zc.decode(zc.encode(Guarded(Rivet(1)))).lock.locked()


@pytest.mark.parametrize("value", [*VALUES, Rivet(1), Ratio(1)])
def test_hashes_of_arguments_leave_it_out_as_release_0_4_does(value: Any) -> None:
    zc.encode(value)
    assert checksum_of((value,), {}) == 0
    assert fingerprint((value,)) == fingerprint((object(),))


def test_a_struct_is_copied_with_its_parts() -> None:
    crate = Crate(rivet=Rivet(1))
    assert copy_data(crate) == crate
    assert copy_data(crate).sizes is not crate.sizes


def test_functions_encode_and_decode_any_class() -> None:
    assert Decoder(list[Ratio]).decode(encode_value([Ratio(1)]))[0].number == 1
    assert Decoder().decode(encode_value(Ratio(1)).replace(b"Ratio", b"Xatio")) == 1
    with pytest.raises(zc.EncodeError, match=r"message\[0\]: the encode function of Ratio raised ZeroDivisionError"):
        zc.encode([Ratio(0)])
    with pytest.raises(zc.DecodeError, match="the decode function of Ratio raised ZeroDivisionError"):
        zc.decode(zc.encode(Ratio(2)))


def test_the_error_for_another_class_names_the_functions() -> None:
    with pytest.raises(zc.EncodeError, match=r"zc.message\(Odd, encode=..., decode=...\)"):
        zc.encode(type("Odd", (), {})())


@pytest.mark.parametrize(("cls", "decode"), [(Ratio, None), (dict, dict), (zc.Pid, str), (5, str)])
def test_functions_that_could_not_work_are_refused(cls: Any, decode: Any) -> None:
    with pytest.raises(zc.ConfigError):
        zc.message(cls, encode=str, decode=decode)
