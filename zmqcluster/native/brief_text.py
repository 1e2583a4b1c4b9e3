"""Short text of a request or a value, for errors and logs: ``deposit(int, note=str)``.

An error's text has types in place of values, because it travels on to logs, stores and other programs.

Rule: the cost does not grow with the request, and the repr of a user's object is not called.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum
from reprlib import Repr
from typing import Any

from zmqcluster.native.ids import Pid, Ref

__all__ = ["brief_call", "brief_value", "outline"]

CHARS_MAX = 120
BYTES_MAX = 12
ITEMS_MAX = 6  # of a tuple whose types are listed
SHOWN = (type(None), bool, float, Enum, Pid, Ref)  # besides what Repr knows: str, int and containers


class _BriefRepr(Repr):
    def __init__(self) -> None:
        super().__init__()
        self.maxlevel = 2
        self.maxdict = self.maxlist = self.maxtuple = self.maxset = 4

    def repr_instance(self, x: Any, level: int) -> str:
        if isinstance(x, SHOWN):
            return repr(x)
        if isinstance(x, str):  # a subclass, such as NodeName
            return self.repr_str(str(x), level)
        if isinstance(x, bytes) and len(x) <= BYTES_MAX:
            return repr(x)
        return f"{type(x).__name__}(...)"


brief_value = _BriefRepr().repr


def outline(value: object) -> str:
    """Return the type of ``value``, or the types in a short tuple. None, a pid and a ref are shown as they are."""
    if type(value) is tuple and len(value) <= ITEMS_MAX:
        return f"({', '.join(map(_type_of, value))}{',' * (len(value) == 1)})"
    return _type_of(value)


def _type_of(value: object) -> str:
    return repr(value) if value is None or isinstance(value, Pid | Ref) else type(value).__name__


def brief_call(
    method: str | None, request: Any, keywords: Mapping[str, Any] | None, text_of: Callable[[Any], str] = outline
) -> str:
    """Return the call of a typed method, or a request to ``handle_call``. ``text_of`` shows each argument."""
    try:
        if method == "@once":
            method, request = request[0], request[2:]
            keywords = {name: value for name, value in (keywords or {}).items() if not name.startswith("@")}
        if method is None:
            text = text_of(request)
        else:
            method = method.removeprefix("@handle directly ")  # a Bus has sent it: see otp/server/handler_calls.py
            named = [f"{name}={text_of(value)}" for name, value in (keywords or {}).items()]
            text = f"{method}({', '.join([*map(text_of, request), *named])})"
    except Exception:  # such as a number with too many digits
        return "a request" if method is None else f"{method}(...)"
    return text if len(text) <= CHARS_MAX else f"{text[:CHARS_MAX]}..."
