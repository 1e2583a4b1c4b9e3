"""Public class attributes without an annotation, such as ``balance = 0``. They look like fields, but are not saved.

Most are constants, and some stand for what ``init`` sets up, as ``client = None`` does. So such an attribute is an
error only when a handler gives it a value that could have been saved.
"""

from __future__ import annotations

from typing import Any

from zmqcluster.core import Call, encode
from zmqcluster.durable.state.fields import IMMUTABLE
from zmqcluster.errors import EncodeError, UsageError
from zmqcluster.ids import Pid, Ref

__all__ = ["UnannotatedAttributes"]

NOT_ASSIGNED = object()


class UnannotatedAttributes:
    """Those of one server whose ``init`` has returned. The core calls ``check`` before it settles the state."""

    __slots__ = ("_values",)

    def __init__(self, server: Any, names: tuple[str, ...]) -> None:
        self._values = {name: _value_of(server, name) for name in names}

    def check(self, server: Any) -> None:
        """Raise UsageError if one of the attributes has got a value that would be lost."""
        attributes = vars(server)
        for name in [name for name, before in self._values.items() if attributes.get(name, before) is not before]:
            before, value = self._values[name], attributes[name]
            if not (_looks_saved(before) and _looks_saved(value)):
                del self._values[name]  # it holds a client or the like, and may be None when that is closed
            elif before is not NOT_ASSIGNED and encode(value) == encode(before):
                self._values[name] = value
            else:
                cls = type(server).__qualname__
                raise UsageError(
                    f"{cls}.{name} was assigned, but has no annotation, so it would not be saved. To save it, write "
                    f"`{name}: {type(value).__name__} = ...` in the body of {cls}. If it should not be saved, name it "
                    f"_{name}, or set it in init instead of the body of the class"
                )


def _value_of(server: Any, name: str) -> object:
    """``self.items += [item]`` assigns the list of the class itself, so that list cannot stand for "unchanged"."""
    value = getattr(server, name)
    return value if name in vars(server) or type(value) in IMMUTABLE else NOT_ASSIGNED


def _looks_saved(value: object) -> bool:
    if isinstance(value, Call | Pid | Ref):  # these can be encoded, but mean nothing after a restart
        return False
    try:
        return value is NOT_ASSIGNED or bool(encode(value))
    except EncodeError:
        return False
