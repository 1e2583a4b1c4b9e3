"""The estimate of a message's memory, against what the allocator has counted."""

import gc
import tracemalloc
from array import array
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy
import pytest

from zmqcluster.core import _core, decode, encode


@dataclass
class Plain:
    content: Any


@dataclass(slots=True)
class Slotted:
    content: Any


MESSAGES: dict[str, Callable[[int], Any]] = {
    "bytes": bytes,
    "bytearray": bytearray,
    "array": lambda size: array("d", bytes(size)),
    "text": lambda size: "€" * size,
    "numbers": lambda size: [number / 3 for number in range(size // 8)],
    "rows": lambda size: [{"id": 1000 + number, "name": f"n{number}"} for number in range(size // 64)],
    "set": lambda size: {f"{number:0100}" for number in range(size // 64)},
    "deque": lambda size: deque(bytes(1000) for _ in range(size // 1000)),
    "small arrays": lambda size: [numpy.zeros(3) for _ in range(size // 64)],
    "received arrays": lambda size: [decode(encode(numpy.zeros(3))) for _ in range(size // 64)],
    "view of an array": lambda size: numpy.zeros(size)[::100],
    "memoryview": lambda size: memoryview(bytes(size))[:10],
    "object": lambda size: Plain(Slotted({"a": 1, "b": ("c", bytes(size))})),
}


def allocated_bytes(kind: str) -> int:
    gc.collect()  # empties the free lists, whose objects tracemalloc would not count
    tracemalloc.start()
    try:
        before_bytes, _ = tracemalloc.get_traced_memory()
        _message = MESSAGES[kind](64_000)
        return tracemalloc.get_traced_memory()[0] - before_bytes
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("kind", MESSAGES)
def test_the_estimate_is_near_the_allocated_memory(kind: str) -> None:
    # tracemalloc counts the whole process: also the first use of a codec, a table that grows, and other threads.
    least_bytes = min(allocated_bytes(kind) for _ in range(3))
    assert 0.7 < _core.message_bytes(MESSAGES[kind](64_000)) / least_bytes < 2


def test_a_cycle_and_a_released_buffer_have_a_size() -> None:
    cycle: list[Any] = []
    cycle.append(cycle)
    with memoryview(bytes(10_000)) as view:
        assert _core.message_bytes(view) > 10_000
    assert 0 < _core.message_bytes(cycle) < 2_000 and 0 < _core.message_bytes(view) < 2_000
