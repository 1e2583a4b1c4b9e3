"""Extension types of the wire format: the number and the payload of each, and the conversion of scalar types.

    ext 1 tuple      one array            ext 8  Decimal     its text, ASCII, as ``str`` writes it
        2 set        one array, sorted        9  UUID        16 bytes
        3 frozenset  one array, sorted        10 enum        one array: tag, member name
        4 big int    signed, big endian       11 message     one array: tag, field values
        5 Pid        node, incarnation, id    12 date        i32 ordinal
        6 Ref        node, incarnation, id    13 time        like datetime
        7 datetime   local time (see below)   14 timedelta   i32 days, i32 seconds, i32 microseconds
                                              15 noted       rank, value, note: see notes.py

A local time is an i64 of microseconds. After it come the byte 1 for a naive time with ``fold=1``, or the offset from
UTC for an aware one, as an i64 of microseconds. The name of its zone is in a note.

Rules: a number keeps its meaning forever. The functions of this file raise only ValueError.
"""

import struct
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone, tzinfo
from decimal import Context, Decimal
from typing import Any
from uuid import UUID

EXT_TUPLE = 1
EXT_SET = 2
EXT_FROZENSET = 3
EXT_INT = 4
EXT_PID = 5
EXT_REF = 6
EXT_DATETIME = 7
EXT_DECIMAL = 8
EXT_UUID = 9
EXT_ENUM = 10
EXT_MESSAGE = 11
EXT_DATE = 12
EXT_TIME = 13
EXT_TIMEDELTA = 14
EXT_NOTED = 15

_EPOCH = datetime(1970, 1, 1)
_MIDNIGHT = datetime.min
_MICROSECOND = timedelta(microseconds=1)
_LOCAL = struct.Struct(">q")
_LOCAL_FOLDED = struct.Struct(">qB")
_LOCAL_OFFSET = struct.Struct(">qq")
_DATE = struct.Struct(">i")
_TIMEDELTA = struct.Struct(">iii")
_DECIMAL = Context(capitals=1)  # the caller's context may write "e" for "E"


def _local_time_to_bytes(local: timedelta, fold: int, offset: timedelta | None) -> bytes:
    if offset is not None:
        return _LOCAL_OFFSET.pack(local // _MICROSECOND, offset // _MICROSECOND)
    return _LOCAL_FOLDED.pack(local // _MICROSECOND, 1) if fold else _LOCAL.pack(local // _MICROSECOND)


def _local_time_from_bytes(payload: bytes) -> tuple[timedelta, int, tzinfo | None]:
    if len(payload) == _LOCAL.size:
        return timedelta(microseconds=_LOCAL.unpack(payload)[0]), 0, None
    if len(payload) == _LOCAL_OFFSET.size:
        local_us, offset_us = _LOCAL_OFFSET.unpack(payload)
        return timedelta(microseconds=local_us), 0, timezone(timedelta(microseconds=offset_us))
    if len(payload) == _LOCAL_FOLDED.size and payload[-1] == 1:
        return timedelta(microseconds=_LOCAL_FOLDED.unpack(payload)[0]), 1, None
    raise ValueError


def _datetime_to_bytes(value: datetime) -> bytes:
    return _local_time_to_bytes(value.replace(tzinfo=None) - _EPOCH, value.fold, value.utcoffset())


def _datetime_from_bytes(payload: bytes) -> datetime:
    local, fold, zone = _local_time_from_bytes(payload)
    return (_EPOCH + local).replace(fold=fold, tzinfo=zone)


def _time_to_bytes(value: time) -> bytes:
    local = datetime.combine(_MIDNIGHT, value.replace(tzinfo=None)) - _MIDNIGHT
    return _local_time_to_bytes(local, value.fold, value.utcoffset())


def _time_from_bytes(payload: bytes) -> time:
    local, fold, zone = _local_time_from_bytes(payload)
    if local.days:
        raise ValueError
    return (_MIDNIGHT + local).time().replace(fold=fold, tzinfo=zone)


def _date_from_bytes(payload: bytes) -> date:
    return date.fromordinal(*_DATE.unpack(payload))


def _timedelta_from_bytes(payload: bytes) -> timedelta:
    value = timedelta(*_TIMEDELTA.unpack(payload))
    if _timedelta_to_bytes(value) != payload:  # not in normal form
        raise ValueError
    return value


def _timedelta_to_bytes(value: timedelta) -> bytes:
    return _TIMEDELTA.pack(value.days, value.seconds, value.microseconds)


def _decimal_to_bytes(value: Decimal) -> bytes:
    return _DECIMAL.to_sci_string(value).encode("ascii")


def _decimal_from_bytes(payload: bytes) -> Decimal:
    value = Decimal(payload.decode("ascii"))
    if _decimal_to_bytes(value) != payload:  # Decimal accepts spaces, underscores and, untrapped, any text as NaN
        raise ValueError
    return value


def _uuid_from_bytes(payload: bytes) -> UUID:
    return UUID(bytes=payload)


def _checked_read(kind: type, read: Callable[[bytes], object]) -> Callable[[bytes], object]:
    def checked(payload: bytes) -> object:
        try:
            return read(payload)
        except (ValueError, ArithmeticError, struct.error):
            raise ValueError(f"malformed {kind.__name__}") from None

    return checked


def _checked_write(kind: type, write: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    def checked(value: Any) -> bytes:
        try:
            return write(value)
        except Exception as error:  # the tzinfo is the user's code
            raise ValueError(f"its {kind.__name__} raised {error!r}") from error

    return checked


TO_PAYLOAD: dict[type, tuple[int, Callable[[Any], bytes]]] = {
    datetime: (EXT_DATETIME, _checked_write(tzinfo, _datetime_to_bytes)),
    Decimal: (EXT_DECIMAL, _decimal_to_bytes),
    UUID: (EXT_UUID, lambda value: value.bytes),
    date: (EXT_DATE, lambda value: _DATE.pack(value.toordinal())),
    time: (EXT_TIME, _checked_write(tzinfo, _time_to_bytes)),
    timedelta: (EXT_TIMEDELTA, _timedelta_to_bytes),
}
"""By type: extension number, and function from value to payload."""

FROM_PAYLOAD: dict[int, Callable[[bytes], object]] = {
    EXT_DATETIME: _checked_read(datetime, _datetime_from_bytes),
    EXT_DECIMAL: _checked_read(Decimal, _decimal_from_bytes),
    EXT_UUID: _checked_read(UUID, _uuid_from_bytes),
    EXT_DATE: _checked_read(date, _date_from_bytes),
    EXT_TIME: _checked_read(time, _time_from_bytes),
    EXT_TIMEDELTA: _checked_read(timedelta, _timedelta_from_bytes),
}
"""By extension number: function from payload to value."""
