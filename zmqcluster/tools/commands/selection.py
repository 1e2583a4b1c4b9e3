"""Guards for the words that select states, jobs or mail. A slip of the shell must not select more than was meant.

    jobs orders $KEY --cancel --status failed        with KEY=--json, this would mean all workers
"""

import argparse
import re
from collections.abc import Sequence
from itertools import takewhile
from pathlib import Path
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.stores.store import Key, Store
from zmqcluster.tools.commands.command import Options
lazy from zmqcluster.stores.row_store import row_store_of

END_OF_OPTIONS = "--"
PLAIN = "\0"  # put before a word that argparse would misread. No argument of a process has this character
PLAIN_NEGATIVE = r"-\d+|-\d*\.\d+"  # argparse takes only these for numbers
NEGATIVE = r"-(\.?\d.*|Infinity)"
NEVER_EMPTY = ("kind", "store", "node")  # an empty one would stand for the default, or for all


def parse_words(parser: argparse.ArgumentParser, words: Sequence[str]) -> tuple[Options, list[str]]:
    """As ``parse_known_args``, but a value may be any negative number, and after ``--`` it may be ``--`` too."""
    end = words.index(END_OF_OPTIONS) if END_OF_OPTIONS in words else len(words)
    before = [PLAIN + word if _is_misread_number(word) else word for word in words[: end + 1]]
    after = [PLAIN + word if word == END_OF_OPTIONS else word for word in words[end + 1 :]]
    options, unknown = parser.parse_known_args([*before, *after])
    if hasattr(options, "words") and not any(map(_is_option, unknown)):
        options.words = [*options.words, *unknown]  # an option ends a list of arguments
        unknown = []
    vars(options).update({name: _restored(value) for name, value in vars(options).items()})
    for name in NEVER_EMPTY:
        if getattr(options, name, None) == "":
            parser.error(f"the {name} is empty: is a variable of the shell not set?")
    return options, _restored(unknown)


def _is_option(word: str) -> bool:
    return word.startswith("-") and re.fullmatch(PLAIN_NEGATIVE, word) is None


def _is_misread_number(word: str) -> bool:
    return re.fullmatch(NEGATIVE, word) is not None and re.fullmatch(PLAIN_NEGATIVE, word) is None


def _restored(value: Any) -> Any:
    if isinstance(value, list):
        return [_restored(each) for each in value]
    if isinstance(value, str | Path) and str(value).startswith(PLAIN):
        return type(value)(str(value).removeprefix(PLAIN))
    return value


def options_after(name: str, options: Options) -> list[str]:
    """Return the words after a positional argument that were read as options. Each may be meant as a further one."""
    words = list(takewhile(lambda word: word != END_OF_OPTIONS, options.command_line[1:]))
    later = words[words.index(name) + 1 :] if name in words else []
    return [word for word in later if word.startswith("-") and word.isprintable() and not re.fullmatch(NEGATIVE, word)]


async def check_selection(store: Store, options: Options, key: str | None, *, changes_all: bool = False) -> None:
    """Raise ConfigError if the command seems to have lost its key. ``changes_all``: it would change all workers."""
    if key is not None or options.kind is None:
        return
    if changes_all and options.command_line[-1] == END_OF_OPTIONS:
        raise ConfigError(f"no key follows {END_OF_OPTIONS}: is a variable of the shell empty?")
    for word in options_after(options.kind, options):
        if await _exists(store, Key(options.kind, word)):
            raise ConfigError(
                f"{word} is an option, and the key of a worker. For that worker, end the command with "
                f"-- {options.kind} {word}; for all workers, write the options before {options.kind}"
            )


async def _exists(store: Store, key: Key) -> bool:
    """Return whether a worker has a state or mail."""
    (saved,) = await store.load([key])
    if saved.state is not None:
        return True
    rows = await row_store_of(store)
    return rows is not None and await anext(rows.letters(*key), None) is not None
