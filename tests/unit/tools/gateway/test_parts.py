"""The gateway's prefixes, framings, formats and sequence numbers."""

from datetime import date, timedelta
from decimal import Decimal
from itertools import product

import numpy as np
import pytest

from tests.fuzz.gateway_target import GREETING
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.tools.gateway.bridges import TOPICS_MAX, Sequences
from zmqcluster.tools.gateway.counts import MessageRefused
from zmqcluster.tools.gateway.frames import FORMATS, FRAMINGS
from zmqcluster.tools.gateway.relay import Meter

TOPICS = [".".join(tokens) for count in (1, 2, 3) for tokens in product(("a", "aé", "b", ""), repeat=count)]


@pytest.mark.parametrize("allowed", [">", "*", "a.>", "*.aé", "a.*.b", "aé.b", "*.b.>"])
def test_prefix_gets_all_of_its_allowed_topics_and_no_forbidden_one(allowed: str) -> None:
    permitted = {topic for topic in TOPICS if matches(allowed, topic)}
    for prefix in {topic.encode()[:length] for topic in TOPICS for length in range(12)}:
        wanted = {topic for topic in permitted if topic.encode().startswith(prefix)}
        if wanted:
            pattern = FRAMINGS["two"].pattern_for(prefix, allowed)
            assert wanted <= {topic for topic in TOPICS if matches(pattern, topic)} <= permitted
        else:
            with pytest.raises(MessageRefused, match="forbidden"):
                FRAMINGS["two"].pattern_for(prefix, allowed)


@pytest.mark.parametrize(
    ("framing", "prefix", "pattern"),
    [("spaced", b"a.b", "a.>"), ("spaced", b"a.b ", "a.b"), ("spaced", b"a.b 1.*", "a.b"), ("bare", b'{"b.*', "a.>")],
)
def test_prefix_may_reach_into_the_payload(framing: str, prefix: bytes, pattern: str) -> None:
    assert FRAMINGS[framing].pattern_for(prefix, "a.>") == pattern


@pytest.mark.parametrize(
    ("frames", "reason"),
    [([b"a.b"], "malformed"), ([b" 1"], "malformed"), ([b"a.b 1", b"1"], "malformed"), ([b"b a.b"], "forbidden")],
)
def test_spaced_message_needs_an_allowed_name_and_a_space(frames: list[bytes], reason: str) -> None:
    with pytest.raises(MessageRefused, match=reason):
        FRAMINGS["spaced"].split(frames, "a.>")


def test_json_has_substitutes_for_other_types() -> None:
    value = {date(2026, 1, 2): [Decimal("1.10"), b"\xff", {1}, timedelta(minutes=1), np.array([1.5, np.nan])]}
    assert FORMATS["json"](100).encode(value) == b'{"2026-01-02":["1.10","/w==",[1],60.0,[1.5,null]]}'


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("value", [1j, "x" * 101, np.zeros((10**9, 0))], ids=["complex", "long", "array"])
def test_value_that_does_not_fit_is_refused(name: str, value: object) -> None:
    with pytest.raises(MessageRefused):
        FORMATS[name](100).encode(value)


@pytest.mark.parametrize("payload", ["d40100", "c70001", "d6ff00000000", "ddffffffff", "0101", ""])
def test_msgpack_takes_one_complete_value_without_extensions(payload: str) -> None:
    with pytest.raises(MessageRefused, match="malformed"):
        FORMATS["msgpack"](100).decode(bytes.fromhex(payload))


@pytest.mark.parametrize("payload", [b"NaN", b"[-Infinity]", b"1e999", b'{"price": -1.5E+400}'])
def test_json_takes_only_finite_numbers(payload: bytes) -> None:
    with pytest.raises(MessageRefused, match="malformed"):
        FORMATS["json"](100).decode(payload)
    assert FORMATS["json"](100).decode(b'[1e308, -0.5, "1e999"]') == [1e308, -0.5, "1e999"]


def test_text_that_is_not_json_names_its_format() -> None:
    with pytest.raises(MessageRefused, match="use --format raw"):
        FORMATS["json"](100).decode(b"72 40")


def test_encrypted_heartbeat_is_held_until_its_answer() -> None:
    meter = Meter(has_curve=True)
    meter.on_input(GREETING + (b"\x00\x28" + bytes(40)) * 2 + b"\x00\x29" + bytes(41))
    assert meter.held_units == 3
    meter.on_output((b"\x00\x26\x07MESSAGE" + bytes(30)) * 5)
    assert meter.held_units == 1


@pytest.mark.parametrize("greeting", [b"\x01\x00", GREETING[:10] + b"\x01", GREETING[:9] + b"\x00\x03"])
def test_older_framing_cannot_evade_the_meter(greeting: bytes) -> None:
    with pytest.raises(MessageRefused, match="handshake"):
        Meter(has_curve=False).on_input(greeting)


def test_sequence_is_interrupted_by_each_possible_loss() -> None:
    sequences = Sequences()
    assert [sequences.next(topic) for topic in "aab"] == [1, 2, 1]
    sequences.skip_all()
    assert [sequences.next(topic) for topic in "abc"] == [4, 3, 1]
    sequences.skip_outside(["a"])
    assert [sequences.next(topic) for topic in "ab"] == [5, 5]
    for number in range(TOPICS_MAX):
        sequences.next(str(number))
    assert sequences.next("a") == 1
