"""Which annotated attributes are saved. Without ``from __future__ import annotations``, which hides lazy ones."""

import sys
from datetime import timedelta
from typing import TYPE_CHECKING, ClassVar

import pytest

import zmqcluster as zc

if TYPE_CHECKING:
    import typing as t
    from decimal import Decimal


class Account(zc.GenServer, durable="test fields"):
    version: ClassVar[int] = 2
    total: int = 0
    text: "ClassVar[str]" = "a text as an annotation"
    currency: "str" = "AED"


def test_fields_are_annotated_and_no_class_variables() -> None:
    assert Account._durable is not None
    assert Account._durable.names == ("total", "currency")


@pytest.mark.skipif(sys.version_info < (3, 14), reason="this Python evaluates annotations when it makes the class")
def test_annotations_may_name_what_only_type_checkers_import() -> None:
    class Lazy(zc.GenServer, durable="test lazy fields"):
        version: t.ClassVar[int] = 2
        total: Decimal | None = None

    assert Lazy._durable is not None
    assert Lazy._durable.names == ("total",)


@pytest.mark.parametrize("value", [timedelta(minutes=5), "60", -1.0])
def test_the_time_until_a_server_sleeps_is_a_number_of_seconds(value: object) -> None:
    with pytest.raises(zc.ConfigError, match="sleep_after_s is None or a number of seconds"):

        class Sleeper(zc.GenServer, durable="test fields of a sleeper"):
            sleep_after_s: ClassVar = value
            total: int = 0


def test_annotated_attributes_of_a_mixin_are_fields() -> None:
    class Audited:
        changes_count: int = 0

    class Ledger(Audited, zc.GenServer, durable="test fields of a mixin"):
        total: int = 0

    assert Ledger._durable is not None
    assert Ledger._durable.names == ("changes_count", "total")
