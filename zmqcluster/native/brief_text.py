"""Short text of a request, for error messages: ``deposit(5, note='thanks')``.

Rule: the cost does not grow with the request, and the repr of a user's object is not called.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum
from reprlib import Repr
from typing import Any

from zmqcluster.native.ids import Pid, Ref

__all__ = ["brief_call"]

CHARS_MAX = 120
BYTES_MAX = 12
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


_brief = _BriefRepr()


def brief_call(method: str | None, request: Any, keywords: Mapping[str, Any] | None) -> str:
    """Return the call of a typed method as its client wrote it, or a request to ``handle_call``."""
    try:
        if method == "@once":
            method, request = request[0], request[2:]
            keywords = {name: value for name, value in (keywords or {}).items() if not name.startswith("@")}
        if method is None:
            text = _brief.repr(request)
        else:
            method = method.removeprefix("@handle directly ")  # a Bus has sent it: see otp/server/handler_calls.py
            named = [f"{name}={_brief.repr(value)}" for name, value in (keywords or {}).items()]
            text = f"{method}({', '.join([*map(_brief.repr, request), *named])})"
    except Exception:  # such as a number with too many digits
        return "a request" if method is None else f"{method}(...)"
    return text if len(text) <= CHARS_MAX else f"{text[:CHARS_MAX]}..."
