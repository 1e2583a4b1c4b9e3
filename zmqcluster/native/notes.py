"""Notes: what the encoding of a value says beyond version 1 of the format, which has fields by position and no zones.

    ext 15    rank | the value, as ext 7, 10, 11 or 13 | note: one array

    Entry(amount=5)              0 | ["entry", 5] | ["amount"]
    Entry(amount=5, memo="x")    1 | ["entry", 5] | ["amount", "memo", "x"]      memo has compare=False
    9:00 in Berlin               1 | 9:00+01:00   | ["Europe/Berlin", 0]         the zone and the fold

The note of a message has the name of each value in it, then pairs of a name and a further value. The rank says what is
lost when the note is removed, as it is from keys and from the values of a saved state: see encoding/strip_notes.pxi.
"""

import logging
import sys
from dataclasses import field
from datetime import datetime, time
from functools import lru_cache
from typing import Final

from zmqcluster.errors import DecodeError
from zmqcluster.support.frozen import frozen

LAYOUT: Final = 0  # only names: the same release of the class needs none
DETAIL: Final = 1  # version 1 has sent this value without it
ESSENTIAL: Final = 2  # version 1 could not send this value

log = logging.getLogger("zmqcluster.messages")


@frozen
class Undecoded:
    """The bytes of one value, which the encoder writes as they are. ``error`` is why they could not be decoded."""

    content: bytes = field(repr=False)
    error: DecodeError | None = field(default=None, compare=False)


@lru_cache(1024)
def warn_once(text: str) -> None:
    """Log a warning that each value of a class would cause."""
    log.warning("%s", text)


def zone_note(value: datetime | time) -> list[object] | None:
    """Return the note of a time whose zone has a name, else None."""
    zone_class = getattr(sys.modules.get("zoneinfo"), "ZoneInfo", ())  # a program that has such a zone has imported it
    key = getattr(value.tzinfo, "key", None) if isinstance(value.tzinfo, zone_class) else None
    return None if key is None else [key, value.fold]


def with_zone(value: datetime | time, key: str, fold: int) -> datetime | time:
    """Return the same local time in the zone with this name."""
    from zoneinfo import ZoneInfo  # slow to import

    try:
        return value.replace(tzinfo=ZoneInfo(key), fold=fold)
    except (KeyError, ValueError, OSError, ImportError, TypeError, RecursionError):
        warn_once(f"this host does not know the time zone {key!r:.80}, so times keep only an offset: install tzdata")
        return value
