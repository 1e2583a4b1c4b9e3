"""Type check of the prefix and the bounds of a read of a Table, against the keys that it has.

Keys of different types are ordered by their tags, so a bound of another type would select all keys or none. An
annotation does not say whether times have a zone, and a view has no annotation, so the keys themselves decide: a value
in a bound is wrong if there are keys to compare it with, and none of them has its type at that place.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import date
from typing import Any, NamedTuple

from zmqcluster.otp.durable.rows import table_keys as tags
from zmqcluster.otp.durable.rows.table_keys import encode_table_key

__all__ = ["KeyType", "find_mismatch"]

TYPE_NAMES = {
    tags.BYTES: "bytes",
    tags.STR: "a str",
    tags.TUPLE: "a tuple",
    tags.NEGATIVE: "an int",
    tags.INT: "an int",
    tags.ID: "a UUID",
    tags.DATE: "a date",
    tags.NAIVE: "a datetime without a time zone",
    tags.AWARE: "a datetime with a time zone",
}
INTS, TIMES, ALL = (tags.NEGATIVE, tags.INT), (tags.DATE, tags.AWARE), (tags.BYTES, tags.AWARE)  # first and last tag

FirstKey = Callable[[bytes, bytes], Awaitable[bytes | None]]


class KeyType(NamedTuple):
    """What the annotation of a Table says about its keys."""

    outer: type[Any] | None = None  # the class that each prefix and bound must have, even in an empty table
    is_mixed: bool = False  # it allows several types at one place, as a union or Any does


async def find_mismatch(
    bounds: Mapping[str, object], seen: Sequence[bytes], first_key: FirstKey, *, is_mixed: bool
) -> str | None:
    """Return what is wrong with one of ``bounds``, if anything.

    Args:
        bounds: the arguments of the read, by name.
        seen: keys that the read has found. Most often they prove the types, and the store is not asked.
        first_key: returns the first key of the table in a range.
        is_mixed: the annotation allows keys of several types, so only dates and times are compared.
    """
    known = list(seen)
    for name, bound in bounds.items():
        for stem, value in () if bound is None else _values_in(bound, b""):
            tag = encode_table_key(value)[:1]
            start, end = _range_of(stem, INTS if tag in INTS else (tag, tag))
            if (is_mixed and not isinstance(value, date)) or any(start <= key < end for key in known):
                continue
            if (other := await first_key(*_range_of(stem, TIMES if is_mixed else ALL))) is None:
                break
            if (fitting := other if start <= other < end else await first_key(start, end)) is None:
                found = TYPE_NAMES[other[len(stem) : len(stem) + 1]]
                return f"{name} has {TYPE_NAMES[tag]}, {value!r:.80}, where the keys have {found}"
            known.append(fitting)
    return None


def _values_in(bound: object, stem: bytes) -> Iterator[tuple[bytes, object]]:
    """Yield a bound and all values inside it, each with the bytes that precede it in a key."""
    yield stem, bound
    if isinstance(bound, tuple):
        stem += tags.TUPLE
        for value in bound:
            yield from _values_in(value, stem)
            stem += encode_table_key(value)


def _range_of(stem: bytes, first_and_last: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
    first, last = first_and_last
    return stem + first, stem + bytes([last[0] + 1])
