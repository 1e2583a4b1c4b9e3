"""Gives an async class the documentation of its blocking twin, so that each text is written once.

The docstring of an async method has its own first paragraph, its own remarks and its own example, and ends with a
paragraph such as "See ``Bus.publish``." At import, the description, arguments, result and errors of that method take
the place of this paragraph. ``help()`` and the API reference therefore show a complete text.
"""

from collections.abc import Callable
from inspect import cleandoc
from typing import Any

SECTIONS = ("Args:", "Attributes:", "Returns:", "Raises:")


def documented_like[C: type](twin: type) -> Callable[[C], C]:
    """Return a class decorator that completes each docstring that refers to ``twin`` or to one of its methods."""

    def decorate(cls: C) -> C:
        _complete(cls, twin)
        for name, method in vars(cls).items():
            if not name.startswith("_") and name in vars(twin):
                _complete(method, vars(twin)[name])
        return cls

    return decorate


def _complete(target: Any, source: Any) -> None:
    *own, last = cleandoc(target.__doc__ or "").split("\n\n")  # python -OO removes docstrings
    if last != f"See ``{source.__qualname__}``.":
        return
    _, *paragraphs = cleandoc(source.__doc__).split("\n\n")
    sections = [each for each in paragraphs if each.startswith(SECTIONS)]
    description = [each for each in paragraphs if not each.startswith((*SECTIONS, "Example::", "    "))]
    target.__doc__ = "\n\n".join([own[0], *description, *own[1:], *sections])
