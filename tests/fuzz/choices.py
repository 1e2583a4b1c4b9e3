"""Reads an input as a series of choices, so that a change of its bytes is a change of a structure."""

from __future__ import annotations

from collections.abc import Sequence

from zmqcluster.core import encode

ODD_FROM = 0xE8  # about one byte in eleven


class Choices:
    """Each choice takes one byte. After the last byte, it is the first option, so a structure always ends."""

    def __init__(self, content: bytes) -> None:
        self._bytes = iter(content)

    def of[T](self, options: Sequence[T]) -> T:
        return options[next(self._bytes, 0) % len(options)]

    def mostly[T](self, usual: T, odd: Sequence[T]) -> T:
        """Return ``usual``, or seldom one of ``odd``: a value with several errors is refused at the first."""
        return usual if next(self._bytes, 0) < ODD_FROM else self.of(odd)


def extension(code: int, payload: bytes) -> bytes:
    return b"\xc9" + len(payload).to_bytes(4) + bytes([code]) + payload


def message_of(tag: str, fields: Sequence[bytes], names: Sequence[str] | None = None) -> bytes:
    """Return a message with these encoded fields, whatever they are. With ``names`` it has a note."""
    plain = extension(11, bytes([0x91 + len(fields)]) + encode(tag) + b"".join(fields))
    return plain if names is None else extension(15, b"\2" + plain + encode(list(names)))
