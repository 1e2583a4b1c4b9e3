"""Fuzz target of the gateway: all that it parses of a peer's message."""

from __future__ import annotations

from contextlib import suppress

from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.errors import EncodeError
from zmqcluster.native.json_number import Number
from zmqcluster.runtime.broadcasts.protocol.patterns import ONE, REST, check_pattern, matches
from zmqcluster.tools.gateway.counts import MessageRefused
from zmqcluster.tools.gateway.frames import FORMATS, FRAMINGS, Framing
from zmqcluster.tools.gateway.relay import Meter

ALLOWED = (">", "a.>", "a.*.c", "a.b")
GREETING = (b"\xff" + bytes(8) + b"\x7f\x03").ljust(64, b"\0")


def check_frames(frames: list[bytes]) -> None:
    _check_meter(frames)
    for framing in FRAMINGS.values():
        _check_framing(framing, frames)
    for frame in frames:
        for kind in FORMATS.values():
            with suppress(MessageRefused, EncodeError):
                value = kind(4_096).decode(frame)
                _check_plain(value)
                kind(4_096).encode(Decoder().decode(encode_value(value)))


def _check_framing(framing: Framing, frames: list[bytes]) -> None:
    """Nothing outside the pattern passes. What passes is split without loss, and a SUB of its first frame gets it."""
    envelope, request = framing.split_envelope([b"routing id", *frames])
    assert envelope[1:] + request == frames
    for allowed in ALLOWED:
        for frame in frames:
            with suppress(MessageRefused):
                pattern = framing.pattern_for(frame, allowed)
                assert matches(allowed, pattern)
                if ONE in pattern or REST in pattern:  # otherwise it is a topic, which may have an empty token
                    check_pattern(pattern)
        try:
            name, payload = framing.split(request, allowed)
        except MessageRefused:
            continue
        assert matches(allowed, name)
        assert framing.join(name.encode(), payload) == request
        assert matches(framing.pattern_for(request[0], allowed), name)
        for kind in FORMATS.values():
            with suppress(MessageRefused):
                assert type(framing.arguments(payload, kind(4_096))) is list


def _check_meter(chunks: list[bytes]) -> None:
    """The count does not depend on how the bytes are split."""
    content = GREETING + b"".join(chunks)
    for has_curve in (False, True):
        whole = Meter(has_curve)
        whole.on_input(content)
        split = Meter(has_curve)
        for index in range(len(content)):
            split.on_input(content[index : index + 1])
        assert split.held_units == whole.held_units


def _check_plain(value: object) -> None:
    parts = [value]
    while parts:
        part = parts.pop()
        if type(part) is dict:
            parts += [*part, *part.values()]
        elif type(part) is list:
            parts += part
        else:
            assert type(part) in (type(None), bool, int, float, Number, str, bytes)
