"""The types that an earlier release cannot encode. Some values are still encoded without them.

*Buffers* are numpy's types, a memoryview, and a bytearray that no annotation declares: release 0.3.0 lacks them.
*Field classes* are declared only through the fields of a class with ``@message``, or by a Bus. Classes of attrs and
msgspec, and those with an ``encode`` function, always count as such. Release 0.4.0 lacks them.

- The arguments of a step are encoded without both, so that a job finds the same fingerprints after an upgrade or a
  rollback. A second fingerprint includes them.
- The arguments of a call with ``once`` are hashed without field classes, for the same reason, and again with them.
- Release 0.9.0 lacks the scalars of pandas, and the buffers in attributes that may be left out. So do all fingerprints.
- Release 0.10.0 lacks ``frozendict``. So do all fingerprints of steps.
"""

import threading
from collections.abc import Callable

from zmqcluster.errors import EncodeError


class _Mode(threading.local):
    refuses_buffers = False
    refuses_field_classes = False
    is_fingerprinting = False


_mode = _Mode()
# An element for each running call of ``without_x``, in any thread. While it is empty, the encoder skips its checks,
# because to read the mode of its thread is slow.
REFUSING_CALLS: list[None] = []


def without_buffers[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call ``function``. Until it returns, the encoder raises EncodeError for a buffer in this thread."""
    before = _mode.refuses_buffers
    _mode.refuses_buffers = True
    REFUSING_CALLS.append(None)
    try:
        return function(*arguments)
    finally:
        _mode.refuses_buffers = before
        REFUSING_CALLS.pop()


def without_newer_types[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """As ``without_buffers``, and the encoder refuses field classes too."""
    before = _mode.refuses_buffers, _mode.refuses_field_classes, _mode.is_fingerprinting
    _mode.refuses_buffers = _mode.refuses_field_classes = _mode.is_fingerprinting = True
    REFUSING_CALLS.append(None)
    try:
        return function(*arguments)
    finally:
        _mode.refuses_buffers, _mode.refuses_field_classes, _mode.is_fingerprinting = before
        REFUSING_CALLS.pop()


def without_field_classes[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call ``function``. Until it returns, the encoder raises EncodeError for a field class in this thread."""
    before = _mode.refuses_field_classes
    _mode.refuses_field_classes = True
    try:
        return fingerprinting(function, *arguments)
    finally:
        _mode.refuses_field_classes = before


def fingerprinting[*Arguments, T](function: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call ``function``. Until it returns, the encoder writes only what release 0.9.0 does in this thread."""
    before = _mode.is_fingerprinting
    _mode.is_fingerprinting = True
    REFUSING_CALLS.append(None)
    try:
        return function(*arguments)
    finally:
        _mode.is_fingerprinting = before
        REFUSING_CALLS.pop()


def is_fingerprinting() -> bool:
    """Whether this thread is within ``fingerprinting``."""
    return _mode.is_fingerprinting


def refuses_field_classes() -> bool:
    """Whether this thread is within ``without_field_classes``."""
    return _mode.refuses_field_classes


def check_newer_type(value: object) -> None:
    """Raise EncodeError within ``without_buffers``. Called before the buffer ``value`` is encoded."""
    if _mode.refuses_buffers:
        raise EncodeError(type(value).__name__, "a buffer is left out of this fingerprint")
