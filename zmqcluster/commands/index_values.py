"""Values of an index on the command line. The catalog has the types of each attribute, so ``007`` may be a text."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

from zmqcluster.errors import ConfigError

__all__ = ["parse_value"]

DAY = r"\d{4}-\d\d-\d\d"
# For each type of indexes/keys.py but the tuple: its pattern, its parser and an example. The first that fits is taken.
FORMS: dict[str, tuple[str, Callable[[str], object], str]] = {
    "bool": ("true|false", lambda text: text.lower() == "true", "true or false"),
    "number": (r"[-+]?\d+(\.\d+)?", Decimal, "a number such as 12.50"),
    "date": (DAY, date.fromisoformat, "a date such as 2030-01-31"),
    "datetime": (f"{DAY}.*", datetime.fromisoformat, "a time such as 2030-01-31T09:00Z"),
    "uuid": (r"[\da-f-]{32,36}", UUID, "a UUID"),
    "bytes": (r"0x[\da-f]*", lambda text: bytes.fromhex(text[2:]), "bytes such as 0x00ff"),
    "str": (".*", lambda text: json.loads(text) if re.fullmatch('".*"', text) else text, "a text"),
}


def parse_value(text: str, attribute: str, types: Collection[str]) -> object:
    """Return the value that ``text`` stands for; ``null`` is None. Raises ConfigError."""
    if text == "null":
        return None
    with suppress(ValueError, RecursionError):
        if "tuple" not in types:
            return _scalar(text, types)
        if isinstance(elements := json.loads(text, parse_float=Decimal), list):
            return _element(elements, types)
    forms = " or ".join(example for name, (_, _, example) in FORMS.items() if name in types)
    wanted = f"a JSON list, each of whose elements is {forms}" if "tuple" in types else forms
    raise ConfigError(f"{text!r:.80} does not fit {attribute!r}, which takes {wanted}")


def _scalar(text: str, types: Collection[str]) -> object:
    for name, (pattern, parse, _) in FORMS.items():
        if name in types and re.fullmatch(pattern, text, re.IGNORECASE | re.DOTALL):
            with suppress(ValueError):
                return parse(text)
    raise ValueError(text)


def _element(value: object, types: Collection[str]) -> object:
    if isinstance(value, list):
        return tuple(_element(each, types) for each in value)
    return _scalar(value, {*types} - {"bool", "number"}) if isinstance(value, str) else value
