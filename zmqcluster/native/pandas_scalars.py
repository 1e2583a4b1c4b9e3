"""The scalars of pandas, which are sent as the values of Python that they stand for. pandas is not imported here.

Rule: a time arrives equal, or it is refused.
"""

from collections.abc import Callable, Collection
from datetime import MAXYEAR, MINYEAR, datetime, timedelta
from typing import Any

from zmqcluster.errors import EncodeError

HAS_NANOSECONDS = 'a {} of pandas is sent as a {}, which would lose its nanoseconds: take its round("us"), or its value'


def _datetime_of(timestamp: Any) -> datetime:
    if timestamp.nanosecond:
        raise EncodeError("message", HAS_NANOSECONDS.format("Timestamp", "datetime"))
    if not MINYEAR <= timestamp.year <= MAXYEAR:
        raise EncodeError("message", "the year of a Timestamp of pandas is out of the range of a datetime")
    converted: datetime = timestamp.to_pydatetime()
    return converted


def _timedelta_of(duration: Any) -> timedelta:
    if duration.nanoseconds:
        raise EncodeError("message", HAS_NANOSECONDS.format("Timedelta", "timedelta"))
    try:
        return timedelta(duration.days, duration.seconds, duration.microseconds)  # to_pytimedelta() uses a float
    except OverflowError:
        raise EncodeError("message", "a Timedelta of pandas is out of the range of a timedelta") from None


CONVERSIONS: dict[str, Callable[[Any], object]] = {
    "Timestamp": _datetime_of,
    "Timedelta": _timedelta_of,
    "NaTType": lambda _: None,
    "NAType": lambda _: None,
}


def is_pandas_scalar(cls: type) -> bool:
    """Whether ``cls`` is ``Timestamp``, ``Timedelta``, or the class of ``NaT`` or ``NA``."""
    return cls.__name__ in CONVERSIONS and cls.__module__.partition(".")[0] == "pandas"


def plain_scalar(value: object) -> object:
    """Return the datetime, the timedelta or the None for a scalar of pandas. Raises EncodeError."""
    return CONVERSIONS[type(value).__name__](value)


def check_distinct(keys: Collection[object]) -> None:
    """Raise EncodeError if two keys of a dict, or two elements of a set, would arrive as one."""
    if len(set(map(_arriving_key, keys))) < len(keys):
        raise EncodeError("message", "two of its keys would be equal, because NaT and NA of pandas are sent as None")


def _arriving_key(key: object) -> object:
    if isinstance(key, tuple):
        return tuple(map(_arriving_key, key))
    if isinstance(key, frozenset):
        return frozenset(map(_arriving_key, key))
    return plain_scalar(key) if is_pandas_scalar(type(key)) else key
