"""With ``copy=False``, each array is read-only and aligned, and a long one is a view of its payload."""

from dataclasses import dataclass
from typing import Any

import msgspec
import numpy
import pydantic
import pytest

import zmqcluster as zc
from tests.fuzz.choices import message_of
from tests.reference import decoder as reference
from zmqcluster.bus.subscriptions.plan import SubscriptionPlan
from zmqcluster.bus.values import Decoder
from zmqcluster.native.codec import encode_payload
from zmqcluster.network.transport.shared_memory.arena import Arena
from zmqcluster.network.transport.shared_memory.segments import IS_SUPPORTED

DEPTHS = numpy.arange(40_000.0).reshape(200, 200)
PACKED = numpy.dtype([("x", "f4"), ("ring", "u1")])
PADDED = numpy.dtype([("x", "f8"), ("ring", "u1")], align=True)


@dataclass(eq=False)
class DepthScan:
    depths: numpy.ndarray


class ScanStruct(msgspec.Struct):
    depths: numpy.ndarray


class ScanModel(pydantic.BaseModel, arbitrary_types_allowed=True):
    depths: numpy.ndarray


class NestedDecode:
    def __init__(self, depths: Any) -> None:
        self.depths = depths


zc.message(NestedDecode, encode=lambda value: zc.encode(value.depths), decode=lambda raw: NestedDecode(zc.decode(raw)))


def payload_of(value: object) -> Any:
    """The first value of a kind may be misaligned, because the encoder learns the widths of its headers from it."""
    encode_payload(value, lambda _: None)
    return encode_payload(value, lambda _: None)


def is_view(array: Any, payload: Any, sent: Any = DEPTHS) -> bool:
    """It also asserts what holds for views and copies."""
    assert type(array) is numpy.ndarray and array.flags.aligned and not array.flags.writeable
    assert array.dtype == sent.dtype and numpy.array_equal(array, sent)
    return numpy.may_share_memory(array, numpy.frombuffer(payload, "u1"))


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        *(({"depths": DEPTHS}, kind) for kind in (None, dict[str, numpy.ndarray], DepthScan, ScanStruct, ScanModel)),
        *((DepthScan(DEPTHS), kind) for kind in (None, DepthScan, DepthScan | None)),
        (ScanStruct(DEPTHS), ScanStruct),
        (ScanModel(depths=DEPTHS), ScanModel),
    ],
)
def test_an_array_inside_a_value_is_a_view(value: object, kind: Any) -> None:
    payload = payload_of(value)
    received = Decoder(kind, copy=False).decode(payload)
    assert is_view(received["depths"] if type(received) is dict else received.depths, payload)


def test_a_class_that_the_reader_lacks_has_views_too() -> None:
    payload = bytes(payload_of(DepthScan(DEPTHS))).replace(b"DepthScan", b"OtherScan")
    decoder = Decoder(copy=False)
    for _ in range(2):  # the second takes the fast path
        assert is_view(decoder.decode(payload)["depths"], payload)


@pytest.mark.parametrize("dtype", ["u1", "u2", ">f4", "f8", "c16", "M8[ns]", "U3", PACKED], ids=str)
def test_the_publisher_aligns_each_long_array(dtype: Any) -> None:
    arrays = [numpy.arange(size_bytes // numpy.dtype(dtype).itemsize).astype(dtype) for size_bytes in (20_001, 140_001)]
    for offset in range(8):
        payload = payload_of(["x" * offset, *arrays])
        _, *received = Decoder(copy=False).decode(payload)
        assert all(is_view(array, payload, sent) for array, sent in zip(received, arrays, strict=True))
        assert zc.encode(reference.decode(bytes(payload))) == zc.encode(["x" * offset, *arrays])


@pytest.mark.parametrize("sent", [DEPTHS, DEPTHS.astype(PADDED)], ids=["plain", "structured"])
def test_a_misaligned_array_is_a_read_only_copy(sent: Any) -> None:
    payloads = [zc.encode(["x" * offset, sent]) for offset in range(8)]  # as 0.6 writes them
    assert sum(is_view(Decoder(copy=False).decode(each)[1], each, sent) for each in payloads) == 1


@pytest.mark.parametrize("sent", [numpy.ones(3, "u1"), numpy.ones((0, 2)), numpy.array(1), numpy.ones(2, PACKED)])
def test_a_short_array_does_not_keep_its_message(sent: Any) -> None:
    payload = payload_of([sent, DEPTHS])
    assert not is_view(Decoder(copy=False).decode(payload)[0], payload, sent)


def test_arrays_of_lists_and_without_names_are_read_only_too() -> None:
    unnamed = message_of("numpy.ndarray", [zc.encode(each) for each in ("|u1", [1], b"1")], None)
    for payload in (zc.encode([1.5, 2.5]), unnamed):
        assert not Decoder(numpy.ndarray, copy=False).decode(payload).flags.writeable
        assert Decoder(numpy.ndarray).decode(payload).flags.writeable


def test_a_view_cannot_be_made_writable() -> None:
    with pytest.raises(ValueError, match="WRITEABLE"):
        Decoder(copy=False).decode(payload_of(DEPTHS)).setflags(write=True)


def test_other_decoding_still_makes_writable_copies() -> None:
    payload = payload_of([NestedDecode(DEPTHS), DEPTHS])
    nested, depths = Decoder(copy=False).decode(payload)
    assert nested.depths.flags.writeable and is_view(depths, payload)
    assert Decoder().decode(payload)[1].flags.writeable


def test_a_cut_off_payload_is_a_decode_error() -> None:
    payload = bytes(payload_of(DepthScan(DEPTHS)))
    for length in (*range(100), len(payload) - 1):
        with pytest.raises(zc.DecodeError):
            Decoder(copy=False).decode(payload[:length])


@pytest.mark.skipif(not IS_SUPPORTED, reason="needs Linux")
def test_views_keep_three_slots_of_a_segment_and_twelve_in_all() -> None:
    decoder = Decoder(copy=False)
    payloads = [encode_payload(DEPTHS, arena.allocate) for arena in [Arena() for _ in range(5)] for _ in range(4)]
    kept = [decoder.decode(each) for each in payloads]
    assert list(map(is_view, kept, payloads, strict=True)) == [True, True, True, False] * 4 + [False] * 4
    assert is_view(decoder.decode(payloads[0]), payloads[0]), "a second view of a slot does not count"
    del kept[0]
    assert is_view(decoder.decode(payloads[-1]), payloads[-1])


def test_copy_is_a_flag() -> None:
    with pytest.raises(zc.ConfigError, match="copy"):
        SubscriptionPlan("camera", "frames", copy="no")  # type: ignore[arg-type]
