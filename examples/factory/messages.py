from dataclasses import dataclass


@dataclass
class Reading:
    number: int
    celsius: float


@dataclass
class Frame:
    taken_s: float
    pixels: bytes
