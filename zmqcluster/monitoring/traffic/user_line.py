"""Finds the innermost line of the user's code in a running call."""

from __future__ import annotations

import os

from zmqcluster import constants
from zmqcluster.runtime.thread_stack import calls_in, calls_of

__all__ = ["user_line"]

PACKAGE = os.path.dirname(constants.__file__) + os.sep
STANDARD_LIBRARY = (os.path.dirname(os.__file__) + os.sep, "<frozen ")
INSTALLED = {"site-packages", "dist-packages"}


def user_line(runner: object) -> str | None:
    """Return ``driver.py:12 in move`` for a coroutine or the ident of a thread, or None.

    A library's line stands in only if there is no other, because the program itself may be installed as a package.
    """
    calls = calls_of(runner) if isinstance(runner, int) else calls_in(runner)
    of_library = None
    for frame, number in calls:
        file = frame.f_code.co_filename
        if file.startswith(PACKAGE):
            continue
        line = f"{file}:{number} in {frame.f_code.co_name}"
        if not INSTALLED.isdisjoint(file.split(os.sep)):
            of_library = of_library or line
        elif not file.startswith(STANDARD_LIBRARY):
            return line
    return of_library
