"""The stack of another thread, read while that thread may be running. No other module reads one."""

import os
import sys
import traceback
from collections.abc import Iterable
from types import FrameType
from typing import Any

from zmqcluster import errors
from zmqcluster.runtime.introspection import frames_of, running_frame

PACKAGE = os.path.dirname(errors.__file__) + os.sep
STANDARD_LIBRARY = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
INSTALLED = {"site-packages", "dist-packages"}


def calls_of(thread: int) -> list[tuple[FrameType, int]]:
    """Return the frames of a thread with their line numbers, the innermost first; none if it has ended.

    Without the GIL only the innermost is returned: to follow ``f_back`` of a running thread crashes the interpreter.
    """
    frame = sys._current_frames().get(thread)
    if frame is None:
        return []
    return list(traceback.walk_stack(frame)) if sys._is_gil_enabled() else [(frame, frame.f_lineno)]


def calls_in(coroutine: Any) -> list[tuple[FrameType, int]]:
    """As ``calls_of``, for a coroutine of any thread and all that it awaits. If it blocks its loop, for that thread.

    Without the GIL there are none, because another thread may resume it meanwhile.
    """
    if not sys._is_gil_enabled():
        return []
    running = running_frame(coroutine)
    if running is not None:
        stacks = map(calls_of, sys._current_frames())
        return next((calls for calls in stacks if running in dict(calls)), [])
    return [(frame, frame.f_lineno) for frame in frames_of(coroutine)][::-1]


def user_line(runner: object) -> str | None:
    """Return ``driver.py:12 in move`` for a coroutine or the ident of a thread, or None."""
    calls = calls_of(runner) if isinstance(runner, int) else calls_in(runner)
    return line_among((frame.f_code.co_filename, number, frame.f_code.co_name) for frame, number in calls)


def line_among(calls: Iterable[tuple[str, int, str]]) -> str | None:
    """The same for calls, the innermost first, each a file, a line and a function.

    A library's line stands in only if there is no other, because the program itself may be installed as a package.
    """
    of_library = None
    for file, number, function in calls:
        if file.startswith(PACKAGE):
            continue
        line = f"{file}:{number} in {function}"
        if not INSTALLED.isdisjoint(file.split(os.sep)):
            of_library = of_library or line
        elif not file.startswith(STANDARD_LIBRARY):
            return line
    return of_library
