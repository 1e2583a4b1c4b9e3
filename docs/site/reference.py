"""Pages of the reference: for each public name a directive of autodoc."""

from __future__ import annotations

from types import ModuleType
from typing import get_origin

from signatures import stub_signature
from topics import TOPICS

import zmqcluster

__all__ = ["write_page"]


def write_page(title: str) -> str:
    """Return the page in reStructuredText, which autodoc reads."""
    names = TOPICS[title].split()
    return "\n".join([title, "=" * len(title), "", ".. currentmodule:: zmqcluster", "", *map(_directive, names)])


def _directive(name: str) -> str:
    if "." in name:  # an adapter, whose methods only its library calls
        return f".. autoclass:: zmqcluster.{name}\n"
    thing = getattr(zmqcluster, name) if name in zmqcluster.__all__ else None
    if thing is None or isinstance(thing, ModuleType):
        return f".. automodule:: zmqcluster.{name}\n   :members:\n"
    if isinstance(thing, type):
        arguments, _ = stub_signature(thing) or (_fields(thing), None)
        return f".. autoclass:: zmqcluster.{name}{arguments}\n   :members:\n"
    is_function = callable(thing) and get_origin(thing) is None  # a type such as Literal can be called too
    return f".. auto{'function' if is_function else 'data'}:: zmqcluster.{name}\n"


def _fields(thing: type) -> str:
    """Return the fields of an error as arguments; its class takes any number."""
    fields = getattr(thing, "FIELDS", ())
    return f"({', '.join(fields)})" if fields else ""
