"""The marks between which callgrind counts. A mark is a function of libc that nothing else here calls."""

import os

__all__ = ["MARK", "mark"]

MARK = "getpgid"


def mark() -> None:
    """Let callgrind write what it has counted, and reset its counters."""
    os.getpgid(0)
