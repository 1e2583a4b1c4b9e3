"""Exceptions of remote functions: they are sent to the caller's node as text, never as objects.

    raise E ── remote_error ──> RemoteError(node, function, kind, text, trace, detail) ── restored ──> its ``error``

``detail`` has the name and fields of an error of this package, from which the caller's node creates it again. Of any
other exception the caller gets the name of its type, its message, and the text of its traceback.
"""

import traceback
from typing import Any

from zmqcluster import errors
from zmqcluster.core import encode
from zmqcluster.errors import CallRefused, ClusterError, RemoteError
from zmqcluster.native.error_copies import RefusedCopy

TRACE_CHARS_MAX = 10_000  # the end of a traceback, which is its most useful part
TEXT_CHARS_MAX = 10_000
DETAIL_BYTES_MAX = 64 * 1024


def remote_error(node: str, function: str, error: BaseException) -> RemoteError:
    """Return the RemoteError for the caller of ``function``, which raised ``error``."""
    frames = error.__traceback__.tb_next if error.__traceback__ else None  # without the frame of this package
    trace = "".join(traceback.format_exception(type(error), error, frames))
    text = _text(error)[:TEXT_CHARS_MAX]
    return RemoteError(node, function, type(error).__name__, text, _encodable(trace[-TRACE_CHARS_MAX:]), _detail(error))


def restored(error: RemoteError) -> RemoteError:
    """Return the received error with the exception of this package in its detail, if any, as ``error`` and cause."""
    match error.error:
        case (str() as name, tuple() as fields):
            cause = _create(name, fields)
        case _:
            cause = None
    result = RemoteError(*error.args[:-1], cause)
    result.__cause__ = cause
    if error.trace:
        result.add_note(f"on {error.node}:\n{error.trace.rstrip()}")
    return result


def portable_reason(reason: Any) -> Any:
    """Return the exit reason, or its repr if it cannot be encoded."""
    try:
        encode(reason)
    except Exception:
        return _encodable(repr(reason)[:TEXT_CHARS_MAX])
    return reason


def _detail(error: BaseException) -> tuple[str, tuple[Any, ...]] | None:
    if isinstance(error, RefusedCopy):
        error = CallRefused(error.server, type(error).__name__, str(error))
    name = type(error).__name__
    if not isinstance(error, ClusterError) or getattr(errors, name, None) is not type(error):
        return None
    try:
        return (name, error.args) if len(encode(error.args)) <= DETAIL_BYTES_MAX else None
    except Exception:
        return None


def _create(name: str, fields: tuple[Any, ...]) -> ClusterError | None:
    cls = getattr(errors, name, None)
    if not (isinstance(cls, type) and issubclass(cls, ClusterError)):
        return None
    try:
        return cls(*fields)
    except TypeError:
        return None


def _text(error: BaseException) -> str:
    try:
        return _encodable(str(error))
    except Exception as problem:
        return f"<its str raised {type(problem).__name__}>"


def _encodable(text: str) -> str:
    return text.encode("utf-8", "replace").decode()
