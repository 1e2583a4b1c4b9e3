"""Arguments of ``call`` and ``spawn``. They are sent as text, and the node converts them by the annotations."""

import re
from typing import Any

from zmqcluster.errors import ConfigError, NoProcessError, UsageError
from zmqcluster.native.notes import Undecoded
from zmqcluster.tools.commands.command import json_or_text, print_remark
from zmqcluster.tools.monitoring import inspect

KEYWORD = re.compile(r"([A-Za-z_]\w*)=(.*)", re.DOTALL)

Arguments = tuple[tuple[Any, ...], dict[str, Any]]  # the positional and the keyword arguments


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
