"""Fuzz targets for the shortcuts of a Bus's receiver. Each compares a reader that has learned with one that has not."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from typing import Any

from tests.support.native.broadcast_ends import RecordingRoutes, RecordingSource
from tests.support.native.scheduler_network import SchedulerNetwork
from zmqcluster.bus.values import Decoder, encode_value
from zmqcluster.errors import DecodeError

LEARNING_COUNT = 16
INTEGER = rb"[\x00-\x7f\xe0-\xff]|[\xcc\xd0].|[\xcd\xd1]..|[\xce\xd2].{4}|[\xcf\xd3].{8}"
STAMPED = re.compile(rb"(?:%b)?\xc1(.{16})" % INTEGER, re.DOTALL)


# --- stamps and heads


def stamp(number: int, time_ns: int) -> bytes:
    return b"\xc1" + struct.pack(">QQ", number, time_ns)


class Session:
    """Node b sends broadcasts to node a. A broken session is replaced."""

    def __init__(self) -> None:
        self._network = SchedulerNetwork("a", "b")
        self._routes = RecordingRoutes(self._network["a"], "scope")
        self._network.connect("a", "b")
        self.forget_heads()

    def forget_heads(self) -> None:
        self._source = RecordingSource(self._network.connection("a", "b"))

    def receive(self, envelope: bytes) -> tuple[list[tuple[Any, ...]], str, list[str]]:
        """Return the messages, the notices and the names of the hooks that ``envelope`` has caused."""
        network = self._network
        network.connection("b", "a").send_broadcast(envelope)
        network["b"].drain()
        network.transfer()
        network.loop.run_ms(1)
        assert network.problems == []
        messages = [
            (each.number, each.time_ns, each.topic, each.payload, each.is_retained) for each in self._routes.take()
        ]
        notices = repr(self._source.notices)
        hooks = [name for name, *_ in network.hooks["a"].calls]
        self._source.notices.clear()
        network.hooks["a"].calls.clear()
        if "on_connection_broken" in hooks:
            network.cut("a", "b")
            network.connect("a", "b")
            self.forget_heads()
        return messages, notices, hooks


@cache
def _sessions() -> tuple[Session, Session]:
    return Session(), Session()


def check_envelopes(envelopes: Iterable[bytes]) -> None:
    """Cached heads change nothing, and a message has the number and the time of its stamp, or none."""
    caching, forgetting = _sessions()
    for envelope in envelopes:
        forgetting.forget_heads()
        outcome, expected = caching.receive(envelope), forgetting.receive(envelope)
        assert outcome == expected, f"with cached heads {outcome!r:.300}, without {expected!r:.300}"
        stamped = STAMPED.match(envelope)
        for number, time_ns, _, payload, _ in outcome[0]:
            assert struct.pack(">QQ", number, time_ns) == (stamped[1] if stamped else bytes(16))
            assert envelope.endswith(payload)


# --- records


@dataclass
class Reading:
    sensor: str
    count: int
    celsius: float
    is_valid: bool
    raw: bytes
    remark: str | None = None


READING = Reading("boiler", 7, 21.5, True, b"\0\1")


@cache
def _learned_decoder() -> Decoder:
    decoder = Decoder(Reading)
    for _ in range(LEARNING_COUNT):
        decoder.decode(encode_value(READING))
    return decoder


def _new_decoders() -> Iterator[Decoder]:
    """Yield each one too seldom for it to learn. A new one for each input would take most of the time."""
    while True:
        yield from [Decoder(Reading)] * (LEARNING_COUNT - 1)


NEW_DECODERS = _new_decoders()


def record(content: bytes) -> None:
    """A decoder that has learned the record gives what a new one gives."""
    outcome, expected = _decoded(_learned_decoder(), content), _decoded(next(NEW_DECODERS), content)
    assert outcome == expected, f"after learning {outcome:.300}, before {expected:.300}"
    assert _learned_decoder().decode(encode_value(READING)) == READING


def _decoded(decoder: Decoder, payload: bytes) -> str:
    try:
        value = decoder.decode(payload)
    except DecodeError as error:
        return f"error: {error}"
    return f"{type(value)} {vars(value)}"  # nan is not equal to itself
