"""Finds the innermost line of the user's code in a running call."""

from __future__ import annotations

import os
from collections.abc import Iterable

from zmqcluster import errors
from zmqcluster.runtime.thread_stack import calls_in, calls_of

__all__ = ["line_among", "user_line"]

PACKAGE = os.path.dirname(errors.__file__) + os.sep
STANDARD_LIBRARY = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
INSTALLED = {"site-packages", "dist-packages"}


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
