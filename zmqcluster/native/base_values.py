"""Subclasses of ``str``, ``dict`` and ``list``, which a Bus sends as their base. An example is Django's SafeString.

The encoder comes here only for a class that it has no other way to send.
Rule: only the class is left behind. A value that holds more than its base would is refused.
"""

from operator import is_
from typing import Any


def as_base(value: object) -> object | None:
    """Return a plain str, dict or list with all the content of ``value``; None if there is none."""
    if not issubclass(type(value), str | dict | list) or lost_content(value):
        return None
    if isinstance(value, str):
        return str.__str__(value)  # ``str(value)`` may return the subclass
    if isinstance(value, dict):
        return dict(value.items())
    assert isinstance(value, list)
    return list(value)


def lost_content(value: object) -> str | None:
    """Return what the base of ``value`` would lack, for an error; None if that is nothing, or it has no such base."""
    if not issubclass(type(value), str | dict | list):
        return None
    if not _shows_what_it_stores(value):
        return "it stores other content than it shows"
    names = _own_attributes(value)
    if names and not _is_pickled_as_base(value):
        return f"its attribute {names[0]!r:.100} would be lost"
    return None


def _shows_what_it_stores(value: Any) -> bool:
    """A QueryDict, for example, stores a list for each key, and shows the last element."""
    if isinstance(value, str):
        return str.__eq__(value, str(value))
    if isinstance(value, dict):
        stored = dict(dict.items(value))
        items = list(value.items())
        return len(items) == len(stored) and all(key in stored and stored[key] is part for key, part in items)
    elements = list(value)
    return len(elements) == list.__len__(value) and all(map(is_, elements, list.__iter__(value), strict=True))


def _own_attributes(value: object) -> list[str]:
    """Return their names, except those that only repeat an item, and the type arguments of a generic class."""
    state: Any = object.__getstate__(value)
    in_dict, in_slots = state if type(state) is tuple else (state, None)
    attributes = {**(in_dict or {}), **(in_slots or {})}
    attributes.pop("__orig_class__", None)
    items = value if isinstance(value, dict) else {}
    return [name for name, part in attributes.items() if name not in items or items[name] is not part]


def _is_pickled_as_base(value: object) -> bool:
    """Such a class says that its attributes are no content, as ``serializer.data`` of Django REST framework does."""
    if type(value).__reduce__ is object.__reduce__:
        return False
    try:
        return value.__reduce__()[0] in (str, dict, list)
    except Exception:  # it refuses to be pickled
        return False
