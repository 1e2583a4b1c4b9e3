"""Short text of a request or a value, for errors and logs: ``deposit(int, note=str)``.

An error's text has types in place of values, because it travels on to logs, stores and other programs.

Rule: the cost does not grow with the request, and the repr of a user's object is not called.
"""

from collections.abc import Mapping
from typing import Any

from zmqcluster.native.ids import Pid, Ref

CHARS_MAX = 120
ITEMS_MAX = 6  # of a tuple whose types are listed


def outline(value: object) -> str:
    """Return the type of ``value``, or the types in a short tuple. None, a pid and a ref are shown as they are."""
    if type(value) is tuple and len(value) <= ITEMS_MAX:
        return f"({', '.join(map(_type_of, value))}{',' * (len(value) == 1)})"
    return _type_of(value)


def _type_of(value: object) -> str:
    return repr(value) if value is None or isinstance(value, Pid | Ref) else type(value).__name__


def brief_call(method: str | None, request: Any, keywords: Mapping[str, Any] | None) -> str:
    """Return the call of a typed method, or a request to ``handle_call``."""
    try:
        if method == "@once":
            method, request = request[0], request[2:]
            keywords = {name: value for name, value in (keywords or {}).items() if not name.startswith("@")}
        if method is None:
            text = outline(request)
        else:
            method = method.removeprefix("@handle directly ")  # a Bus has sent it: see otp/server/handler_calls.py
            named = [f"{name}={outline(value)}" for name, value in (keywords or {}).items()]
            text = f"{method}({', '.join([*map(outline, request), *named])})"
    except Exception:  # a peer has sent a malformed request
        return "a request" if method is None else f"{method}(...)"
    return text if len(text) <= CHARS_MAX else f"{text[:CHARS_MAX]}..."
