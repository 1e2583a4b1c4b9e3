"""Faults of one direction between two hosts, without I/O and clock: a seed determines the fate of each frame."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

DUPLICATE_S = 0.0005  # delay of a duplicate after its frame
REORDER_S = 0.002  # additional delay of a frame that later ones overtake
QUEUE_S = 0.2  # length of the queue of a port with limited rate; more frames are dropped, as by a router


@dataclass(slots=True)
class WireFaults:
    """The faults of one direction; probabilities from 0 to 1."""

    cut: bool = False
    loss: float = 0.0
    delay_ms: float = 0.0
    jitter_ms: float = 0.0
    duplicated: float = 0.0
    reordered: float = 0.0
    bytes_max: int = 65_536  # longer frames are dropped silently, as in a tunnel with an unknown MTU


class Wire:
    """One direction between two hosts."""

    def __init__(self, seed: str) -> None:
        self.faults = WireFaults()
        self.sent_count = 0
        self.lost_count = 0
        self._chance = Random(seed)

    def delays_s(self, size_bytes: int = 0) -> list[float]:
        """Return the delay of the next frame: none if it is lost, two if it is duplicated."""
        faults, draw = self.faults, self._chance.random
        self.sent_count += 1
        if faults.cut or size_bytes > faults.bytes_max or (faults.loss and draw() < faults.loss):
            self.lost_count += 1
            return []
        delay_s = faults.delay_ms / 1000
        if faults.jitter_ms:
            delay_s = max(0.0, delay_s + (2 * draw() - 1) * faults.jitter_ms / 1000)
        if faults.reordered and draw() < faults.reordered:
            delay_s += REORDER_S
        if faults.duplicated and draw() < faults.duplicated:
            return [delay_s, delay_s + DUPLICATE_S]
        return [delay_s]


class Port:
    """The port of the switch for a host: whether its cable is plugged in, and its data rate."""

    def __init__(self) -> None:
        self.is_up = True
        self.mbit_s: float | None = None  # None: unlimited
        self._free_s = 0.0

    def transmitted_s(self, size_bytes: int, now_s: float) -> float | None:
        """Return when a frame that arrives at ``now_s`` has left the port; None: it is lost, as the queue is full."""
        if not self.is_up:
            return None
        if self.mbit_s is None:
            return now_s
        if self._free_s - now_s > QUEUE_S:
            return None
        self._free_s = max(self._free_s, now_s) + size_bytes * 8 / (self.mbit_s * 1e6)
        return self._free_s
