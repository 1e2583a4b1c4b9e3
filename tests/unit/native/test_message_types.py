"""Registration of message classes, and which fields of a value are sent."""

from dataclasses import dataclass
from typing import Any

import pytest

from tests import reference
from tests.support.native.values import (
    Colour,
    Deposit,
    Named,
    Region,
    Right,
)
from zmqcluster import exits
from zmqcluster.errors import ConfigError
from zmqcluster.native import codec as compiled


def test_fields_with_compare_false_are_sent_if_they_can_be_encoded(codec: Any) -> None:
    assert codec.decode(codec.encode(Deposit("a", 1, note="mine"))).note == "mine"
    assert codec.decode(codec.encode(Deposit("a", 1, note=open))).note == "local"  # type: ignore[arg-type]
    crashed = codec.decode(codec.encode(exits.Crashed("E", "text", exception=ValueError("here"))))
    assert (crashed.kind, crashed.exception) == ("E", None)


def test_keyword_only_fields_are_sent(codec: Any) -> None:
    assert codec.decode(codec.encode(Named(last=2, first="b"))) == Named(first="b", last=2)


def test_enum_arrives_as_the_same_member(codec: Any) -> None:
    assert codec.decode(codec.encode([Colour.VERT, Region.NORTH, Right.READ])) == [
        Colour.GREEN,
        Region.NORTH,
        Right.READ,
    ]
    assert codec.decode(codec.encode(Colour.RED)) is Colour.RED


def test_register_message_twice_is_allowed() -> None:
    assert compiled.register_message(Deposit, "test.Deposit") is Deposit
    assert compiled.message(tag="test.Colour")(Colour) is Colour


def test_default_tag_is_module_and_qualname() -> None:
    @compiled.message
    @dataclass(frozen=True)
    class Local:
        part: int

    for codec in (compiled, reference):
        assert f"{__name__}:{Local.__qualname__}".encode() in codec.encode(Local(1))
        assert codec.decode(codec.encode(Local(1))) == Local(1)


def test_class_that_is_defined_again_gets_the_tag_and_old_values_can_still_be_sent(codec: Any) -> None:
    def defined(default: int) -> type[Any]:
        @compiled.message
        @dataclass(frozen=True)
        class Cell:
            part: int
            more: int = default

        return Cell

    first = defined(1)
    assert type(codec.decode(codec.encode(first(7)))) is first
    second = defined(2)
    assert codec.decode(codec.encode(first(7))) == second(7, 1)
    assert codec.decode(codec.encode(second(8))) == second(8, 2)


def test_register_message_of_an_unsuitable_class_or_tag_raises() -> None:
    class Plain:
        part: int

    @dataclass(frozen=True)
    class Other:
        part: int

    for cls in (Plain, int, dict, tuple, Other(1)):
        with pytest.raises(ConfigError):
            compiled.register_message(cls)  # type: ignore[arg-type]
    for tag in ("test.Deposit", "", "x" * 256, 7):
        with pytest.raises(ConfigError):
            compiled.register_message(Other, tag)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="registered already"):
        compiled.register_message(Deposit, "test.Deposit2")
    with pytest.raises(ConfigError):
        compiled.register_str(int)  # type: ignore[arg-type]
