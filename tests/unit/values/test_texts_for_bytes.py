"""A parser decides what a text for ``bytes`` means, unless it comes from the gateway's JSON."""

from enum import Enum
from typing import Any

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, create_model

import zmqcluster as zc
from tests.support.bus.values import exported, foreign, imported, received
from zmqcluster.network.protocol.session.handshake import TEXTS
from zmqcluster.runtime.broadcasts.driver import DEPARTED_MAX, Base64Senders


class Speed(Enum):
    SLOW = 1


class Command(BaseModel):
    line: bytes
    more: list[bytes | None] = []
    speed: Speed = Speed.SLOW


class TextCommand(Command, val_json_bytes="utf8"):
    pass


class StrictCommand(BaseModel, strict=True):
    line: bytes


class Frame(msgspec.Struct):
    line: bytes


@pytest.mark.parametrize("encoding", [None, "utf8", "base64", "hex"])
@pytest.mark.parametrize("line", [b"STOP", b"START", b"CMA="])
def test_json_form_of_a_model_arrives_equal(encoding: Any, line: bytes) -> None:
    config = ConfigDict(ser_json_bytes=encoding, val_json_bytes=encoding) if encoding else None
    cls = create_model(f"Line_{encoding}_{line.hex()}", __config__=config, line=(bytes, ...))
    assert received(cls, cls(line=line).model_dump(mode="json")).line == line


def test_second_attempt_does_not_decode_a_text_either() -> None:
    sent = {"line": "STOP", "more": ["HOME"], "speed": "SLOW"}
    assert received(list[Command], [sent]) == [Command(line=b"STOP", more=[b"HOME"])]
    with pytest.raises(zc.DecodeError, match="valid bytes"):
        received(StrictCommand, {"line": "STOP"})


def test_struct_reads_its_own_base64() -> None:
    assert received(Frame, msgspec.to_builtins(Frame(b"STOP"))) == Frame(b"STOP")


def test_text_of_a_peer_is_base64_only_in_json_and_unless_the_model_says_utf8() -> None:
    assert imported(Command, exported(foreign(Command(line=b"I3\x8f"), Command))).line == b"I3\x8f"
    assert imported(Command, msgspec.msgpack.encode({"line": "STOP"}), "msgpack").line == b"STOP"
    assert imported(TextCommand, b'{"line": "STOP", "speed": "SLOW"}').line == b"STOP"


def test_only_departed_senders_are_forgotten_and_an_upgraded_one_at_once() -> None:
    senders = Base64Senders()
    senders.on_up("gateway", ())
    senders.on_down("gateway")
    senders.on_up("gateway", ())
    scripts = [f"script{number}" for number in range(DEPARTED_MAX + 1)]
    for name in scripts:
        senders.on_up(name, ())
        senders.on_down(name)
    senders.on_up(scripts[1], (TEXTS,))
    assert senders.names == {"gateway", *scripts[2:]}
