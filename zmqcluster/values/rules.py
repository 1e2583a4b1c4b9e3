"""The rules in which the Bus and the shell differ.

    rule                                  Bus                       shell
    ------------------------------------  ------------------------  --------------------------------
    values come from                      the codec                 JSON, or what a command printed
    "5" for an int, "true" for a bool     refused                   converted
    True for an int                       accepted                  refused
    a number for a timedelta              seconds                   refused
    a text for bytes                      Base64                    0x00ff, or b'...'
    the same, for a parser                left to the parser        decoded
    a key that the class lacks            dropped, with a warning   refused
    a member's name, for a parser         if it refuses the text    always
    tried last in a union                 datetime, timedelta,      datetime, int, bool, float
                                          bytes

All other rules are the same for both, and stand in the converters. The gateway's JSON follows the rules of the Bus,
except that its Base64 is also decoded for a parser: see runtime/broadcasts/driver.py.
"""

import json
from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NamedTuple

from zmqcluster.values.plain import SentMember, SentObject
from zmqcluster.values.text_forms import from_base64, from_text


class Rules(NamedTuple):
    """One column of the table."""

    is_printed: bool  # an object is a dict with "$class", and a set or a tuple may be its ``repr``
    parses_numbers: bool
    takes_subclasses: bool
    takes_seconds: bool
    bytes_from_text: Callable[[str], bytes]
    decodes_bytes_for_parsers: bool
    drops_unknown_keys: bool
    names_members_first: bool
    tried_last: tuple[tuple[type, ...], ...]  # groups of classes
    wording: Callable[[str, str, Any], str]  # of a refusal, from the name of a type, an example, and the value
    has_writable_arrays: bool = True  # those of numpy that are made of lists. False for ``copy=False``
    is_of_service: bool = False  # the annotation is that of a service's parameter: see native/declarations.py


def _for_programmers(name: str, example: str, value: Any) -> str:
    if isinstance(value, SentObject | SentMember):
        return f" must be {name}, not {value.tag!r:.100}"
    return f" must be {name}, not {type(value).__name__}"


def _for_operators(name: str, example: str, value: Any) -> str:
    text = json.dumps(value, default=str, ensure_ascii=False, skipkeys=True)
    return f" takes {example}, not {text:.80}"


BUS = Rules(
    is_printed=False,
    parses_numbers=False,
    takes_subclasses=True,
    takes_seconds=True,
    bytes_from_text=from_base64,
    decodes_bytes_for_parsers=False,
    drops_unknown_keys=True,
    names_members_first=False,
    tried_last=((datetime,), (timedelta, bytes, bytearray)),  # a date has no time, and "GOOD" is also Base64
    wording=_for_programmers,
)
GATEWAY_JSON = BUS._replace(decodes_bytes_for_parsers=True)
SHELL = Rules(
    is_printed=True,
    parses_numbers=True,
    takes_subclasses=False,
    takes_seconds=False,
    bytes_from_text=partial(from_text, bytes),
    decodes_bytes_for_parsers=True,
    drops_unknown_keys=False,
    names_members_first=True,
    tried_last=((datetime, int, bool), (float,)),  # "5" is how a Decimal is printed
    wording=_for_operators,
)
