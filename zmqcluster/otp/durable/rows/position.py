"""Position of an item as ``follow`` returns it: a number, whose text also says which history of the log it is of.

    12-5f0c19a7348e2b10c4d1e9f3      the number, then life, era and checksum as 8 hexadecimal digits each

The life changes with ``forget``, and the era with the command ``restore``. The checksum of the item shows a database
that has gone back in time by other means, and has given the number to another item since.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from zmqcluster.errors import BadPosition

__all__ = ["Mark", "Position", "parse_position"]

POSITION_MAX = 2**63 - 2
TEXT = re.compile(r"(-1|[0-9]{1,19})|([0-9]{1,19})-([0-9a-f]{8})([0-9a-f]{8})([0-9a-f]{8})")


class Mark(NamedTuple):
    """Identifies the history of a log up to one item. Each field has 32 bits."""

    life: int
    era: int
    checksum: int


class Position(int):
    """The position of an item that ``follow`` has returned. It is an ``int``, but ``str()`` adds a mark of the log.

    ``follow(after=...)`` takes it or its text, and detects by the mark that the log was forgotten or restored since.
    To save it or to send it in a message, use ``str(position)``; ``int(position)`` is the number alone.
    """

    _mark: Mark | None = None

    @classmethod
    def _of(cls, number: int, mark: Mark) -> Position:
        position = cls(number)
        position._mark = mark
        return position

    def __str__(self) -> str:
        return f"{int(self)}" if self._mark is None else "{}-{:08x}{:08x}{:08x}".format(int(self), *self._mark)


def parse_position(after: object) -> tuple[int | None, Mark | None]:
    """Return the number and the mark in an argument ``after``, as far as it has them. Raises BadPosition."""
    if after is None or after == "":
        return None, None
    number, mark = None, None
    if isinstance(after, str):
        if found := TEXT.fullmatch(after):
            number = int(found[1] or found[2])
            mark = Mark(*(int(part, 16) for part in found.groups()[2:])) if found[2] else None
    elif isinstance(after, int) and not isinstance(after, bool):
        number, mark = int(after), after._mark if isinstance(after, Position) else None
    if number is None or not -1 <= number <= POSITION_MAX:
        raise BadPosition(f"{after!r:.60}" if number is None or abs(number) < 10**20 else "a number of that size")
    return number, mark
