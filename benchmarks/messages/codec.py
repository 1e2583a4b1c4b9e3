"""The time to encode and decode a value. As a contender it is the baselines msgspec and pydantic."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pydantic

import zmqcluster as zc
from benchmarks.harness.contender import SMALL, answer, scaled
from benchmarks.messages.loads import Requests, Tick, serve_rows


@zc.message
@dataclass
class Payment:
    id: UUID
    at: datetime
    amount: Decimal
    currency: str


@zc.message
class TickModel(pydantic.BaseModel):
    op: str
    id: int
    amount: float
    currency: str


KILOBYTE = bytes(range(256)) * 4
PAYMENT_ID = UUID("8f14e45f-ceea-467f-a0e6-1b2c3d4e5f60")
VALUES = {
    "codec.dataclass_us": zc.message(Tick)(**SMALL),
    "codec.payment_us": Payment(PAYMENT_ID, datetime(2026, 1, 2, 3, 4, 5, 6, UTC), Decimal("12.50"), "USD"),
    "codec.pydantic_us": TickModel(**SMALL),
}


def round_trip_us(value: object, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]) -> float:
    """Return the time for encoding and decoding ``value``, in the best of five loops."""
    assert encode(decode(encode(value))) == encode(value)
    count = scaled(20_000)
    times_s = []
    for _ in range(5):
        start_s = time.perf_counter()
        for _ in range(count):
            decode(encode(value))
        times_s.append(time.perf_counter() - start_s)
    return min(times_s) / count * 1e6


def answer_for_ours(requests: Requests) -> None:
    for name in requests:
        answer({name: round_trip_us(VALUES[name], zc.encode, zc.decode)})


def answer_for_array(requests: Requests) -> None:
    import numpy  # here, so that no other row runs beside its threads

    array = numpy.frombuffer(KILOBYTE, numpy.float64).copy()
    for name in requests:
        answer({name: round_trip_us(array, zc.encode, zc.decode)})


def answer_for_bytes(requests: Requests) -> None:
    for name in requests:
        answer({name: round_trip_us(KILOBYTE, zc.encode, zc.decode)})


def answer_for_baseline(requests: Requests) -> None:
    for name in requests:
        value = VALUES[name]
        if isinstance(value, pydantic.BaseModel):  # these are faster than model_dump_json and model_validate_json
            encode = value.__pydantic_serializer__.to_json
            decode = value.__pydantic_validator__.validate_json
        else:
            encode = msgspec.msgpack.Encoder(uuid_format="bytes").encode
            decode = msgspec.msgpack.Decoder(type(value)).decode
        answer({name: round_trip_us(value, encode, decode)})


if __name__ == "__main__":
    serve_rows(dict.fromkeys(VALUES, answer_for_baseline))
