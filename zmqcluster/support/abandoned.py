"""Abandoned messages: how a program tells the launcher ``up`` that it has given up on some.

Such a program logs the loss, but may still exit with 0. ``up`` names a file in the environment of its programs, and
exits with 1 if a program has written its name there.
"""

from __future__ import annotations

import os
from contextlib import suppress

__all__ = ["ABANDONED_VARIABLE", "is_under_up", "name_under_up", "report_abandoned"]

ABANDONED_VARIABLE = "_ZMQCLUSTER_ABANDONED"  # the program's name, a colon, and the path of the file

_is_reported = False


def is_under_up() -> bool:
    """Return whether ``up`` has started this process, or one of its ancestors."""
    return ABANDONED_VARIABLE in os.environ


def name_under_up() -> str | None:
    """Return the name, such as ``work.3``, under which ``up`` has started this process or one of its ancestors."""
    return os.environ.get(ABANDONED_VARIABLE, "").partition(":")[0] or None


def report_abandoned() -> None:
    """Call it where the loss is logged. Only the first call in a process that ``up`` has started has an effect."""
    global _is_reported
    name, _, path = os.environ.get(ABANDONED_VARIABLE, "").partition(":")
    if path and not _is_reported:
        _is_reported = True
        with suppress(OSError), open(path, "ab", opener=_open_existing) as file:  # the launcher may be gone
            file.write(f"{name}\n".encode())


def _open_existing(path: str, flags: int) -> int:
    return os.open(path, flags & ~os.O_CREAT)
