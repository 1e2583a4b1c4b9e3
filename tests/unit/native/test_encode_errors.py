"""The path and the problem in the EncodeError for a value that cannot be sent."""

from __future__ import annotations

from array import array
from collections import ChainMap, defaultdict, namedtuple
from dataclasses import dataclass
from datetime import datetime, timedelta, tzinfo
from enum import Enum
from typing import Any

import pytest

from tests.support.native.values import (
    Deposit,
    Limit,
)
from zmqcluster import exits
from zmqcluster.bus.message import Message
from zmqcluster.errors import EncodeError
from zmqcluster.native.encode_errors import describe_problem
from zmqcluster.otp.gen_server import GenServer


class Unregistered(Enum):
    ONE = 1


@dataclass(frozen=True)
class Larger(Deposit):
    pass


class Broken(tzinfo):
    def utcoffset(self, _: object) -> timedelta:
        raise RuntimeError("no idea")


class Unprintable:
    def __repr__(self) -> str:
        raise RuntimeError("no repr")


@dataclass
class Mutable:
    count: int = 0


class Account(GenServer):
    pass


Pair = namedtuple("Pair", "left right")
UNDECLARED = (
    "is not registered: name it in the annotation of a typed method or a durable attribute, "
    "or decorate the class with @message"
)
UNSENDABLE = Unprintable()
UNSENDABLE_PROBLEM = (
    f"a value of type {__name__}.Unprintable cannot be encoded: "
    "register it with zc.message(Unprintable, encode=..., decode=...)"
)


@pytest.mark.parametrize(
    ("value", "path"),
    [
        (UNSENDABLE, "message"),
        ({"items": [0, 1, 2, Deposit("a", UNSENDABLE)]}, "message[<key at index 0>][3].amount"),
        ([[], ({"a": {0: 0, 7: UNSENDABLE}},)], "message[1][0][<key at index 0>][<key at index 1>]"),
        ({"a": {UNSENDABLE: 1}}, "a key of message[<key at index 0>]"),
        ({"a": {(1, UNSENDABLE): 1}}, "a key of message[<key at index 0>]"),
        ({"tags": {UNSENDABLE}}, "message[<key at index 0>]{…}"),
        ([frozenset({(UNSENDABLE,)})], "message[0]{…}[0]"),
        ({"count": 1, "secret token": UNSENDABLE}, "message[<key at index 1>]"),
        (exits.Shutdown([UNSENDABLE]), "message.detail[0]"),
    ],
    ids=[str(index) for index in range(9)],
)
def test_encode_error_has_the_path_to_the_value(codec: Any, value: object, path: str) -> None:
    with pytest.raises(EncodeError) as caught:
        codec.encode(value)
    assert caught.value.args == (path, UNSENDABLE_PROBLEM)


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (
            lambda: 0,
            "a value of type function cannot be encoded: "
            "code does not travel; @remote lets other nodes call a function by its name",
        ),
        (ChainMap({"a": 1}), "a value of type collections.ChainMap cannot be encoded: take dict(...) of it"),
        (range(1), "a value of type range cannot be encoded: take list(...) of it"),
        (Account.at("a"), f"a value of type {__name__}.Account cannot be encoded: send the pid behind it"),
        (int, "a value of type type cannot be encoded: take its name"),
        (array("d"), "a value of type array.array cannot be encoded: take its tolist()"),
        (Pair(1, 2), f"{__name__}.Pair {UNDECLARED}"),
        (Mutable(), f"{__name__}.Mutable {UNDECLARED}"),
        (Larger("a"), f"{__name__}.Larger {UNDECLARED}"),
        (Unregistered.ONE, f"{__name__}.Unregistered {UNDECLARED}"),
        (
            defaultdict(len),  # type: ignore[arg-type]
            "the default_factory of a defaultdict is a class such as list, or a declared one, "
            "not <built-in function len>: take a dict, and its setdefault()",
        ),
        (object.__new__(Limit), "its field 'amount' is not set"),
        ("a\ud800", "a str with a lone surrogate has no UTF-8 form"),
        (datetime(2024, 1, 1, tzinfo=Broken()), "its tzinfo raised RuntimeError('no idea')"),
    ],
    ids=[str(index) for index in range(14)],
)
def test_encode_error_has_the_reason_and_an_advice(codec: Any, value: object, problem: str) -> None:
    with pytest.raises(EncodeError) as caught:
        codec.encode([value])
    assert caught.value.args == ("message[0]", problem)


@pytest.mark.parametrize(
    ("methods", "ending"),
    [
        ("to_dict itertuples", "cannot be encoded:"),
        ("to_dict to_dicts", "take its to_dicts(), or"),
        ("to_pydict", "take its to_pydict(), or"),
        ("", "cannot be encoded:"),
    ],
    ids=["pandas", "polars", "arrow", "unknown"],
)
def test_the_advice_for_a_table_keeps_its_values(methods: str, ending: str) -> None:
    table = type("Table", (), dict.fromkeys(["__iter__", *methods.split()], print))
    assert describe_problem(table()).endswith(f"{ending} register it with zc.message(Table, encode=..., decode=...)")


def test_the_advice_for_a_received_message_is_its_value() -> None:
    assert describe_problem(Message("ticks", 1)).endswith("take its value")
