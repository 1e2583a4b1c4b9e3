"""A frozendict is sent and saved as itself, in a form that release 0.10 reads as an OrderedDict."""

from collections import OrderedDict
from collections.abc import Mapping, MutableMapping
from dataclasses import dataclass
from decimal import Decimal
from typing import TypedDict

import pytest

from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.cluster.shared_keys import check_shared_key
from zmqcluster.durable.indexes.definition import json_of
from zmqcluster.durable.jobs.fingerprints import fingerprint, full_fingerprint
from zmqcluster.errors import ConfigError, DecodeError
from zmqcluster.native.codec import decode, decode_stored, encode, encode_stored

PRICES = frozendict(silver=2, gold=1)


@dataclass(frozen=True)
class Prices:
    by_metal: frozendict[str, Decimal]


class Metals(TypedDict, total=False):
    gold: Decimal


@pytest.mark.parametrize("value", [PRICES, frozendict(), {PRICES: [frozendict(inner=PRICES)]}, OrderedDict(PRICES)])
def test_it_arrives_with_its_class_and_order(value):
    assert repr(decode(encode(value))) == repr(decode_stored(encode_stored(value)[0])) == repr(value)


def test_without_its_fact_it_is_an_ordered_dict():
    assert repr(decode(encode(PRICES).replace(b"#frozen", b"#future"))) == repr(OrderedDict(PRICES))


@pytest.mark.parametrize(
    ("kind", "sent", "expected"),
    [
        (frozendict, PRICES, PRICES),
        (frozendict[str, int], dict(PRICES), PRICES),
        (frozendict[str, int] | None, OrderedDict(PRICES), PRICES),
        (dict[str, int], PRICES, dict(PRICES)),
        (MutableMapping[str, int], PRICES, dict(PRICES)),
        (Mapping[str, Decimal], frozendict(gold=1), frozendict(gold=Decimal(1))),
        (Prices, Prices(frozendict(gold=1)), Prices(frozendict(gold=Decimal(1)))),
        (Metals, frozendict(gold=1), {"gold": Decimal(1)}),
        (Prices, frozendict(by_metal={"gold": 1}), Prices(frozendict(gold=Decimal(1)))),
        (Prices, {"by_metal": {"gold": "1"}}, Prices(frozendict(gold=Decimal(1)))),
    ],
)
def test_an_annotation_converts_it_as_a_dict(kind, sent, expected):
    assert repr(Decoder(kind).decode(encode_value(sent))) == repr(expected)


def test_its_items_are_checked():
    with pytest.raises(DecodeError, match="must be str, not int"):
        Decoder(frozendict[str, str]).decode(encode_value(PRICES))


@pytest.mark.parametrize("fingerprint_of", [fingerprint, full_fingerprint])
def test_the_fingerprint_of_a_step_still_leaves_it_out(fingerprint_of):
    assert fingerprint_of((PRICES,)) == fingerprint_of((object(),))


def test_a_column_holds_it_as_a_dict():
    assert json_of(PRICES) == json_of(dict(PRICES))


def test_it_is_no_cluster_wide_key():
    with pytest.raises(ConfigError, match="order of their items"):
        check_shared_key(("prices", PRICES))
