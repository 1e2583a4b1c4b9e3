"""Values that people type on the command line, for the commands that send them.

``call`` and ``spawn`` send their arguments as text, and the node converts them by the annotations of the function.

``pub`` and ``request`` read a value themselves: as JSON, as a literal of Python, or else as text. Nothing is evaluated.
A word that begins like a list or a dict must be one, so that a typing error does not arrive as text.
"""

import json
import re
from contextlib import suppress
from typing import Any

from zmqcluster.errors import ConfigError, NoProcessError, UsageError
from zmqcluster.native.json_number import sendable_number
from zmqcluster.native.notes import Undecoded
from zmqcluster.tools.commands.command import json_or_text, print_remark
from zmqcluster.tools.monitoring import inspect
from zmqcluster.values.text_forms import from_repr

KEYWORD = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)

Arguments = tuple[tuple[Any, ...], dict[str, Any]]  # the positional and the keyword arguments

# Python would also take 1,5 for a tuple, and +4712345678 or 1_000 for a number.
LITERAL = re.compile(r"True|False|None|-?\.\d+|b?['\"].*['\"]|[\[{].*[\]}]|\(.*,.*\)|[\w.]+\(.*\)", re.DOTALL)


# --- call and spawn


def split_arguments(words: list[str]) -> Arguments:
    """Return the texts of the positional and the keyword arguments. Raises ConfigError."""
    positional, keywords = [], dict[str, str]()
    for word in words:
        if (found := KEYWORD.fullmatch(word)) is None:
            positional.append(word)
        elif found[1] in keywords:
            raise ConfigError(f"the argument {found[1]} is given twice")
        else:
            keywords[found[1]] = found[2]
    return tuple(positional), keywords


def _unconverted(name: str, texts: Arguments) -> Arguments:
    """Return the arguments as JSON, for a node that cannot convert them, and say so."""
    positional = tuple(map(json_or_text, texts[0]))
    keywords = {key: json_or_text(text) for key, text in texts[1].items()}
    types = ", ".join(type(each).__name__ for each in (*positional, *keywords.values()))
    remark = f"{name} runs no inspector, so the arguments are not converted or checked. They are: {types}"
    print_remark(f"zmqcluster: {remark}")
    return positional, keywords


async def arguments_for(name: str, server: str | None, function: str, texts: Arguments, timeout_s: float) -> Arguments:
    """Return the arguments for a method of a server of the node ``name``, or for a function that it exports."""
    if not any(texts):
        return texts
    try:
        answer = checked(await inspect.ask_for_arguments(name, (server, function, *texts), timeout_s))
    except NoProcessError:
        return _unconverted(name, texts)
    keywords = {key: Undecoded(encoded) for key, encoded in answer["keywords"].items()}
    return tuple(map(Undecoded, answer["arguments"])), keywords


def checked(answer: dict[str, Any]) -> dict[str, Any]:
    """Print the remarks in a node's answer, and return it. Raises ConfigError for a misfit, else UsageError."""
    for remark in answer.get("remarks", ()):
        print_remark(f"zmqcluster: {remark}")
    if "problem" in answer:
        raise (ConfigError if answer.get("is_misfit") else UsageError)(answer["problem"])
    return answer


# --- pub and request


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


# This decoder raises ConfigError where ``json.loads`` would silently lose a part of the text.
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
