"""Values of an index on the command line. The catalog has the types of each attribute, so ``007`` may be a text."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from itertools import islice, product
from typing import Any
from uuid import UUID

from zmqcluster.errors import ConfigError
from zmqcluster.tools.monitoring.readable_state import CLASS
from zmqcluster.values.text_forms import FORMS, from_text

__all__ = ["parse_value", "readings_of"]

# The types of indexes/keys.py but the tuple, in the order in which a text is tried as them.
TYPES: dict[str, type[Any]] = {
    "bool": bool, "number": Decimal, "date": date, "datetime": datetime, "uuid": UUID, "bytes": bytes, "str": str,
}
READINGS_MAX = 64  # of a tuple, whose elements may each have several


def parse_value(text: str, attribute: str, types: Collection[str]) -> object:
    """Return the value that ``text`` most likely stands for; ``null`` is None. Raises ConfigError."""
    if readings := readings_of(text, types):
        return readings[0]
    forms = " or ".join(FORMS[cls].example for name, cls in TYPES.items() if name in types)
    wanted = f"a JSON list, each of whose elements is {forms}" if "tuple" in types else forms
    raise ConfigError(f"{text!r:.80} does not fit {attribute!r}, which takes {wanted}")


def readings_of(text: str, types: Collection[str]) -> list[object]:
    """Return the values that ``text`` may stand for: ``"12.50"`` is printed for a text and for a Decimal."""
    try:
        value = json.loads(text, parse_float=Decimal)
    except (ValueError, RecursionError):
        value = text
    if text == "null":
        return [None]
    if "tuple" in types:
        with suppress(RecursionError):
            return _elements(value, types) if isinstance(value, list | dict) else []
        return []
    if isinstance(value, str) and value != text:  # it is in quotes
        return _scalars(value, types, ["str", *TYPES])
    return _scalars(text, types, TYPES)


def _scalars(text: str, types: Collection[str], order: Iterable[str]) -> list[object]:
    found = []
    for name in dict.fromkeys(order):
        if name in types:
            with suppress(ValueError):
                found.append(from_text(TYPES[name], text))
    return [each for each in found if not isinstance(each, Decimal) or each.is_finite()]  # "nan" is a word


def _elements(value: object, types: Collection[str]) -> list[object]:
    if isinstance(value, dict):
        if CLASS not in value:
            return []
        value = [part for name, part in value.items() if name != CLASS]  # a NamedTuple
    if isinstance(value, list):
        return list(islice(product(*(_elements(each, types) for each in value)), READINGS_MAX))
    order = ("date", "datetime", "uuid", "bytes", "str", "number")
    return _scalars(value, types, order) if isinstance(value, str) else [value]
