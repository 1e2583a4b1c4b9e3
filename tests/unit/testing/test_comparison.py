"""A difference between two runs has a path, and ``ignore`` reaches into values."""

from collections import OrderedDict
from dataclasses import make_dataclass
from typing import Any, NamedTuple

import pytest
from pydantic import create_model

from zmqcluster.testing.workers.job_check import Comparison


class Pair(NamedTuple):
    at: int
    cents: int


MODELS = [Pair, make_dataclass("Plain", ["at", "cents"]), create_model("Checked", at=(int, ...), cents=(int, ...))]


def differences(one: Any, other: Any, *ignore: str) -> list[tuple[str, Any, Any]]:
    return list(Comparison(ignore, {"id-1": "job"}, {"id-2": "job"}).differences("order.payment", one, other))


@pytest.mark.parametrize("model", MODELS)
def test_field_of_a_model_is_named_or_ignored(model: Any) -> None:
    one, other = model(at=1, cents=5), model(at=2, cents=6)
    assert differences({"card": [one]}, {"card": [other]}, "at") == [("order.payment['card'][0].cents", 5, 6)]
    assert differences(one, other, "payment.at", "cents") == []
    assert differences(one, other, "refund.at", "t", "cents") == [("order.payment.at", 1, 2)]


def test_ids_and_ignored_keys_hide_no_other_difference() -> None:
    one, other = {"id-1": {"at": 1, "by": "id-1", "cents": 5}}, {"id-2": {"at": 2, "by": "id-2", "cents": 6}}
    assert differences(one, other, "at") == [("order.payment['job']['cents']", 5, 6)]


@pytest.mark.parametrize(("one", "other"), [([1], (1,)), (OrderedDict(a=1, b=2), OrderedDict(b=2, a=1))])
def test_unequal_values_with_equal_parts_differ(one: Any, other: Any) -> None:
    assert differences(one, other) == [("order.payment", one, other)]
