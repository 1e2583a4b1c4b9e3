"""The lines that ``tap`` writes and ``pub`` reads, and the values that people type."""

import io
import json
from decimal import Decimal
from http import HTTPStatus
from types import SimpleNamespace

import numpy as np
import pytest

from zmqcluster.core import split_enum_values
from zmqcluster.errors import ConfigError
from zmqcluster.native.codec import encode, encode_declaring
from zmqcluster.support import secret_text
from zmqcluster.tools.commands import pub
from zmqcluster.tools.commands.arguments import typed_value
from zmqcluster.tools.commands.tap_lines import (
    RecordedLine,
    TappedBroadcast,
    TappedGap,
    exact_line,
    json_line,
    read_lines,
    text_line,
)


def arrival(value: object) -> TappedBroadcast:
    return TappedBroadcast(1.25, "t", "a@host", bytes(encode_declaring(value)))


def read(text: str, *, needs_time: bool = False) -> list[RecordedLine]:
    return list(read_lines(io.StringIO(text), needs_time=needs_time))


@pytest.mark.parametrize(
    "value", [{"token": 1}, ["redis://a:b@c"], {"a": np.zeros(9)}, b"\0", bytearray(1), {10**5000: 1}], ids=range(6)
)
def test_only_the_exact_form_replays_what_tap_masks_or_cuts(value: object) -> None:
    sent = arrival(value)
    assert read(exact_line(sent), needs_time=True) == [RecordedLine(1, "t", sent.payload, 1.25)]
    with pytest.raises(ConfigError, match=r"line 1: tap .* --exact"):
        read(json_line(sent))


def test_the_exact_form_keeps_the_values_of_enum_members() -> None:
    enum_values, payload = split_enum_values(encode_declaring(HTTPStatus.OK))
    (line,) = read(exact_line(TappedBroadcast(1.25, "t", "a@host", payload, enum_values)))
    assert (line.payload, line.headers) == (payload, {"zc.enums": '{"http:HTTPStatus.OK":200}'})


def test_very_long_integer_is_shown_and_replayed() -> None:
    sent = arrival({"n": [-(10**4300)]})
    assert 'int(hex="-0x' in text_line(sent)
    assert read(json_line(sent))[0].payload == sent.payload


def test_long_message_is_cut_on_a_terminal_only() -> None:
    sent = arrival("a word " * 1_000)
    assert 4_000 < len(text_line(sent)) < 4_100
    assert json.loads(json_line(sent))["message"] == "a word " * 1_000


def test_message_that_cannot_be_read_is_a_line_too() -> None:
    sent = TappedBroadcast(0.0, "t", "a@host", b"\xc7\x01\x63\x00")
    assert "unreadable" in json.loads(json_line(sent))
    assert "cannot be read" in text_line(sent)


def test_long_bytes_are_spared_the_slow_search_for_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    content = bytes(range(256)) * 100
    assert "hunter2" not in json_line(arrival(content + b"API-Key=hunter2"))
    monkeypatch.delattr(secret_text, "NAMED")
    assert json.loads(json_line(arrival(content)))["message"] == repr(content)
    assert "  bytes(size=25600)  " in text_line(arrival(content))


def test_object_becomes_a_dict_and_a_loss_has_no_payload() -> None:
    text = '{"topic": "t", "message": {"$class": "m:Tick", "price": 1}}\n\n' + exact_line(TappedGap(0.0, ">", 3))
    assert read(text) == [RecordedLine(1, "t", encode({"price": 1})), RecordedLine(3)]


def test_replay_reports_a_loss_and_continues(capsys: pytest.CaptureFixture[str]) -> None:
    lines = read(json_line(TappedGap(0.0, ">", 3)) + "\n" + exact_line(arrival(1)))
    assert [line.number for line in pub._with_remarks(lines)] == [2]
    assert "line 1: the tap may have lost broadcasts here" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text",
    [
        "09:30:00.250  t  1",
        '{"topic": "t"}',
        '{"topic": "t.*", "message": 1}',
        '{"topic": 5, "message": 1}',
        '{"topic": "t", "message": 1, "message": 2}',
        '{"topic": "t", "message": 1, "payload": "AQ=="}',
        '{"topic": "t", "message": "\udcff"}',
        '{"topic": "t", "payload": "kwEC"}',
        '{"topic": "t", "payload": ""}',
        '{"topic": "t", "payload": 1}',
        pytest.param('{"topic": "t", "message": ' + "[" * 100_000, id="deep"),
    ],
)
def test_bad_line_is_named_by_its_number(text: str) -> None:
    with pytest.raises(ConfigError, match="line 3: "):
        read('{"topic": "t", "message": 1}\n\n' + text)


def test_pace_makes_up_for_delays_and_skips_a_step_back(monkeypatch: pytest.MonkeyPatch) -> None:
    spent_s: list[float] = []
    monkeypatch.setattr(pub, "time", SimpleNamespace(monotonic=lambda: sum(spent_s), sleep=spent_s.append))
    published_s = []
    for _ in pub._paced(RecordedLine(1, time_s=time_s) for time_s in (100, 102, 50, 53)):
        published_s.append(sum(spent_s))
        spent_s.append(0.5)
    assert published_s == [0, 2, 2.5, 5]


@pytest.mark.parametrize("value", [5, -1.5, True, None, "5", b"\0", (1, 2), {"a": [None]}, Decimal("1.10")])
def test_value_is_typed_as_in_python(value: object) -> None:
    assert repr(typed_value(repr(value))) == repr(value)


@pytest.mark.parametrize("word", ["", "on", "007", "1,5", "+4712", "2030-01-31", "1e999abc", "(5)", "print(1)", "it's"])
def test_other_word_is_text(word: str) -> None:
    assert typed_value(word) == word


@pytest.mark.parametrize("word", ["{unit: kg}", "[1, 2", "1e999", '{"a": 1, "a": 2}'])
def test_slip_is_refused_unless_it_is_meant_as_text(word: str) -> None:
    assert typed_value(word, is_text=True) == word
    with pytest.raises(ConfigError):
        typed_value(word)
