"""A member that equals an int, a float or a str arrives as that value in a program that lacks its enum."""

import enum
from dataclasses import dataclass
from typing import Literal

import numpy as np
import pydantic
import pytest

import zmqcluster as zc
from tests.support.bus.values import exported, foreign
from zmqcluster.bus.headers import encode_headers
from zmqcluster.bus.stored_queues.message_ids import has_equal_value
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.core import split_enum_values
from zmqcluster.native.codec import encode_noted, encode_payload


class Status(enum.StrEnum):
    PAID = "paid"


class Errors(enum.IntEnum):
    NONE = 0


class Shade(enum.Enum):
    DARK = "d"


class Order(pydantic.BaseModel):
    status: Literal["paid"]
    errors: int


@pytest.mark.parametrize(
    ("kind", "sent", "expected"),
    [
        (str, Status.PAID, "paid"),
        (int | None, Errors.NONE, 0),
        (dict[str, int], {Status.PAID: Errors.NONE}, {"paid": 0}),
        (Order, {"status": Status.PAID, "errors": Errors.NONE}, Order(status="paid", errors=0)),
    ],
    ids=["str", "union", "dict", "model"],
)
def test_a_typed_receiver_gets_the_value(kind, sent, expected):
    assert repr(Decoder(kind).decode(foreign(sent, Status, Errors))) == repr(expected)


def test_the_name_of_a_plain_member_does_not_pass_for_a_str():
    with pytest.raises(zc.DecodeError, match="whose value this program does not know"):
        Decoder(str).decode(foreign(Shade.DARK, Shade))


def test_the_gateway_keeps_the_name():
    assert exported(foreign([Status.PAID, Errors.NONE], Status, Errors)) == b'["PAID","NONE"]'


def test_only_a_header_is_added_to_the_bytes_that_fingerprints_hash():
    enum_values, value = split_enum_values(encode_value([Errors.NONE, Shade.DARK, Errors.NONE]))
    assert enum_values.rstrip() == f'{{"{__name__}:Errors.NONE":0}}'
    assert value == encode_noted([Errors.NONE, Shade.DARK, Errors.NONE])[0]
    assert split_enum_values(encode_value(Shade.DARK))[0] is None


@pytest.mark.parametrize("length", range(8))
def test_the_header_keeps_an_array_aligned(length):
    prefix = encode_headers({"tenant": "a" * length}, None) if length else None
    array = np.arange(4096.0)
    payload = bytes(encode_payload([Status.PAID, array], lambda _: None, prefix))
    assert payload.index(array.tobytes()) % array.itemsize == 0


class Publishing:
    """Encoding it encodes another payload, as a logging handler may."""


def test_a_payload_within_the_encoding_of_another_has_its_own_members():
    inner = []
    zc.message(Publishing, encode=lambda _: inner.append(encode_value(Errors.NONE)), decode=lambda _: Publishing())
    outer, _ = split_enum_values(encode_value([Status.PAID, Publishing()]))
    assert "PAID" in outer and "NONE" not in outer
    assert inner == [encode_value(Errors.NONE)]


def test_too_many_members_are_refused_and_leave_nothing_behind():
    many = enum.IntEnum("Many", [f"MEMBER_{number}" for number in range(2000)])
    with pytest.raises(zc.EncodeError, match="too many different enum members"):
        encode_payload(list(many), lambda _: None)
    assert encode_value(1) == b"\x01"


@pytest.mark.parametrize("enum_values", ["{", "[]"])
def test_a_malformed_header_is_a_decode_error(enum_values):
    _, value = split_enum_values(foreign(Status.PAID, Status))
    with pytest.raises(zc.DecodeError):
        Decoder().decode(value, enum_values)


def test_a_stored_member_equals_itself_after_its_record_has_gained_a_field():
    @dataclass
    class Payment:
        status: Status

    _, stored = split_enum_values(encode_value(Payment(Status.PAID)))

    @dataclass
    class Payment:
        status: Status
        memo: str = ""

    _, given = split_enum_values(encode_value(Payment(Status.PAID)))
    assert has_equal_value(stored, given)
