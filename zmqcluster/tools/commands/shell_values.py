"""Values as people type them for ``pub`` and ``request``: JSON, a literal of Python, or else text.

Nothing is evaluated. A word that begins like a list or a dict must be one, so that a slip does not arrive as text.
"""

import json
import re
from contextlib import suppress
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.native.json_number import sendable_number
from zmqcluster.values.text_forms import from_repr

# Python would also take 1,5 for a tuple, and +4712345678 or 1_000 for a number.
LITERAL = re.compile(r"True|False|None|-?\.\d+|b?['\"].*['\"]|[\[{].*[\]}]|\(.*,.*\)|[\w.]+\(.*\)", re.DOTALL)


def _number(text: str) -> float:
    try:
        return sendable_number(text)
    except ValueError as error:
        raise ConfigError(str(error)) from None


def _whole_number(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ConfigError(f"the number {text:.20}... has too many digits") from None


def _dict_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = {}
    for key, value in pairs:
        if key in found:
            raise ConfigError(f"the key {key!r:.80} is given twice")
        found[key] = value
    return found


# It raises ConfigError where ``json.loads`` would silently lose a part of the text.
STRICT_JSON = json.JSONDecoder(parse_float=_number, parse_int=_whole_number, object_pairs_hook=_dict_of)


def typed_value(word: str, *, is_text: bool = False) -> Any:
    """Return the value that a word of the command line stands for. Raises ConfigError."""
    if is_text:
        return word
    try:
        json.loads(word, parse_int=str)  # a text such as the hash 1e999abc only begins like JSON
        return STRICT_JSON.decode(word)
    except json.JSONDecodeError as error:
        problem = f"{error.msg}: character {error.pos + 1}"
    except RecursionError:
        raise ConfigError("the value is nested too deeply") from None
    bare = word.strip()
    if LITERAL.fullmatch(bare):
        with suppress(ValueError, MemoryError):  # the parser raises the latter if its stack overflows
            return from_repr(bare)
    if bare.startswith(("{", "[")):
        raise ConfigError(
            f"{word!r:.80} is not valid JSON ({problem}). "
            """Quote it for the shell, as in '{"unit": "kg"}', or add --text if it is a text"""
        )
    return word
