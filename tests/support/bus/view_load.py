"""The long frames of the Bus's campaign, which readers with ``copy=False`` keep through all faults."""

from __future__ import annotations

import inspect
import zlib
from collections import deque
from typing import Any

import numpy

import zmqcluster as zc

HAS_VIEWS = "copy" in inspect.signature(zc.Bus.subscribe).parameters  # 0.6 has none
FRAME_BYTES = 200_000
KEPT_COUNT = 8  # more than may be views of one publisher


def frame_of(label: str, caller: str, serial: int) -> Any:
    return numpy.full(FRAME_BYTES // 4, zlib.crc32(f"{label} {caller} {serial}".encode()), numpy.uint32)


class KeptFrames:
    """The newest frames that a program has read with ``copy=False``. They outlast their subscriptions."""

    def __init__(self) -> None:
        self._values: deque[tuple[str, str, int, Any]] = deque(maxlen=KEPT_COUNT)

    def add(self, value: tuple[str, str, int, Any]) -> None:
        self._values.append(value)

    def spoiled(self) -> list[Any]:
        """Return the origins of those that have changed, or are writable or misaligned."""
        return [
            origin
            for *origin, frame in self._values.copy()
            if frame.flags.writeable or not frame.flags.aligned or not numpy.array_equal(frame, frame_of(*origin))
        ]
