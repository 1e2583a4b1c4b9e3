"""Types of options: numbers, flags and lists mean the same with or without quotes.

    Multicast(port: int, broadcast: bool, ...)  <──  {port = "45892", broadcast = "no"}

In the environment all values are strings, and in a file many people quote them too.
"""

import re
from collections.abc import Callable, Mapping
from types import UnionType
from typing import Any, get_args, get_origin

from zmqcluster.errors import ConfigError

FLAGS = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
SEPARATORS = re.compile(r"[,;\s]+")


def flag(value: Any, source: str) -> bool:
    """Return the flag that ``value`` means. Raises ConfigError."""
    found = value if isinstance(value, bool) else FLAGS.get(str(value).strip().casefold())
    if found is None:
        raise ConfigError(f"{source} is true or false, not {value!r}")
    return found


def list_of_texts(value: Any, source: str) -> list[str]:
    """Return the texts in a list, or in a text with commas. Raises ConfigError."""
    values = SEPARATORS.split(value) if isinstance(value, str) else value
    if not isinstance(values, list) or not all(isinstance(each, str) for each in values):
        raise ConfigError(f"{source} is a list of texts, not {value!r}")
    return [each.strip() for each in values if each.strip()]


def _number(value: str, source: str) -> float:
    for kind in (int, float):
        try:
            return kind(value)
        except ValueError:
            continue
    raise ConfigError(f"{source} is a number, not {value!r}")


READERS: dict[str, Callable[[Any, str], Any]] = {
    "bool": flag,
    "int": _number,
    "float": _number,
    **dict.fromkeys(("Iterable[str]", "Sequence[str]", "list[str]"), list_of_texts),
}


def with_types(options: Mapping[str, Any], annotations: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with the types of their annotations, where they are text. Raises ConfigError."""
    found = dict(options)
    for name, value in options.items():
        reader = READERS.get(_first_type(annotations.get(name)))
        if reader is not None and isinstance(value, str):
            found[name] = reader(value, name)
    return found


def _first_type(annotation: Any) -> str:
    """Return ``int`` for an annotation such as ``int | None``, whether it is a type, its text or a ForwardRef."""
    text = getattr(annotation, "__forward_arg__", annotation)
    if isinstance(text, str):
        return text.partition(" |")[0]
    if get_origin(annotation) is UnionType:
        return _first_type(get_args(annotation)[0])
    name: str = getattr(annotation, "__name__", "")
    return f"{name}[str]" if get_args(annotation) == (str,) else name
