"""Values from their text: the inverse of ``shown`` in tools/monitoring/readable_state.py, for what JSON does not have.

Each form takes what the commands print, and what a person would type instead, such as ``0x00ff`` for ``b'\\x00\\xff'``.
Nothing is evaluated. The functions of this file raise only ValueError.
"""

import ast
import base64
import json
import math
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

from zmqcluster.native.json_number import Number

NUMBER = r"[-+]?((\d+\.?\d*|\.\d+)(e[-+]?\d+)?|inf(inity)?|s?nan)"
DAY = r"\d{4}-\d\d-\d\d"
DURATION = r"(?:(-?\d+) days?, )?(\d+):([0-5]\d):([0-5]\d)(?:\.(\d{1,6}))?"
# What a ``repr`` may name.
CONSTANTS: dict[str, object] = {"inf": math.inf, "-inf": -math.inf, "nan": math.nan, "datetime.timezone.utc": UTC}
CLASSES: dict[str, Callable[..., object]] = {
    **{cls.__name__: cls for cls in (set, frozenset, Decimal, UUID)},
    **{f"datetime.{cls.__name__}": cls for cls in (date, datetime, time, timedelta, timezone)},
    "zoneinfo.ZoneInfo": ZoneInfo,
}


class Form(NamedTuple):
    """How the values of a type are written. ``example`` is for errors."""

    pattern: str
    parse: Callable[[str], object]
    example: str


def _datetime(text: str) -> datetime:
    """The name of a zone may follow in brackets. The offset tells the two times apart that a night in autumn has."""
    local, zone = _without_zone(text)
    value = datetime.fromisoformat(local)
    if zone is None:
        return value
    return value.replace(tzinfo=zone) if value.tzinfo is None else value.astimezone(zone)


def _time(text: str) -> time:
    local, zone = _without_zone(text)
    value = time.fromisoformat(local)
    return value if zone is None else value.replace(tzinfo=zone)


def _without_zone(text: str) -> tuple[str, ZoneInfo | None]:
    found = re.fullmatch(r"(.*)\[(.+)\]", text)
    return (text, None) if found is None else (found[1], ZoneInfo(found[2]))


def _timedelta(text: str) -> timedelta:
    days, hours, minutes, seconds, fraction = re.findall(DURATION, text.lower())[0]
    whole = timedelta(days=int(days or 0), hours=int(hours), minutes=int(minutes), seconds=int(seconds))
    return whole + timedelta(microseconds=int(fraction.ljust(6, "0")))


def _bytes(text: str) -> object:
    return bytes.fromhex(text[2:]) if text.startswith("0") else ast.literal_eval(text)


FORMS: dict[type[Any], Form] = {
    bool: Form("true|false", lambda text: text.lower() == "true", "true or false"),
    int: Form(r"[-+]?\d+", int, "a whole number"),
    float: Form(NUMBER, float, "a number"),
    Decimal: Form(NUMBER, Decimal, "a number such as 12.50"),
    date: Form(DAY, date.fromisoformat, "a date such as 2030-01-31"),
    datetime: Form(f"{DAY}.*", _datetime, "a time such as 2030-01-31T09:00Z"),
    time: Form(r"\d\d:\d\d.*", _time, "a time of day such as 09:30"),
    timedelta: Form(DURATION, _timedelta, "a duration such as 1:30:00 or '2 days, 0:00:00'"),
    UUID: Form(r"[\da-f-]{32,36}", UUID, "a UUID"),
    bytes: Form(r"""0x[\da-f]*|b'([^'\\]|\\.)*'|b"([^"\\]|\\.)*\"""", _bytes, "bytes such as 0x00ff"),
    str: Form(".*", str, "a text"),
}


def from_text(cls: type[Any], text: str) -> Any:
    """Return the value of one of the types in FORMS."""
    pattern, parse, _ = FORMS[cls]
    if not re.fullmatch(pattern, text, re.IGNORECASE | re.DOTALL):
        raise ValueError(text)
    try:
        return parse(text)
    except (ArithmeticError, SyntaxError, LookupError, OSError):  # the last two for an unknown zone
        raise ValueError(text) from None


def from_base64(text: str) -> bytes:
    """Return the bytes that the gateway writes as exactly this text."""
    content = base64.b64decode(text, validate=True)
    if base64.b64encode(content).decode() != text:
        raise ValueError(text)
    return content


def parse_json(text: str) -> Any:
    """Return ``text`` as JSON whose numbers keep their digits, or unchanged if it is not JSON."""
    try:
        return json.loads(text, parse_float=Number, parse_constant=Number)
    except (ValueError, RecursionError):
        return text


def from_repr(text: str) -> Any:
    """Return the value with this ``repr``, as which a set, a tuple in a key, and a server's reply are printed."""
    try:
        return _value_of(ast.parse(text, mode="eval").body)
    except (ArithmeticError, SyntaxError, TypeError, AttributeError, LookupError, OSError, RecursionError):
        raise ValueError(text) from None


def _value_of(node: ast.expr) -> Any:
    match node:
        case ast.Set(elements):
            return set(map(_value_of, elements))
        case ast.List(elements):
            return list(map(_value_of, elements))
        case ast.Dict(keys, values) if None not in keys:  # None stands for **
            return dict(zip(map(_value_of, filter(None, keys)), map(_value_of, values), strict=True))
        case ast.Tuple(elements):
            return tuple(map(_value_of, elements))
        case ast.Call(function, arguments, keywords) if (cls := CLASSES.get(ast.unparse(function))) is not None:
            return cls(*map(_value_of, arguments), **{str(each.arg): _value_of(each.value) for each in keywords})
    text = ast.unparse(node)
    return CONSTANTS[text] if text in CONSTANTS else ast.literal_eval(node)
