"""What a program under callgrind says about its count: where a row begins and ends, and how fast its clock runs.

A mark is a function of libc that nothing else here calls. The blocks need the library of ``marks.c`` preloaded.
"""

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

__all__ = ["LIBRARY_SOURCE", "MARK", "counting", "mark", "slow_clock"]

LIBRARY_SOURCE = Path(__file__).with_suffix(".c")
MARK = "getpgid"
SLOWNESS = 10_000  # callgrind makes a program about 50 times slower, and a busy host 20 times more
SKIPPED_S = 2  # a node that has seen a slow handler times all of them for up to 1.25 s

preloaded = ctypes.PyDLL(None)


def mark() -> None:
    """Let callgrind write what it has counted, and reset its counters."""
    os.getpgid(0)


@contextmanager
def counting() -> Iterator[None]:
    """Marks must be in this block. Outside of it, a program runs several times faster."""
    preloaded.start_counting()
    try:
        yield
    finally:
        preloaded.stop_counting()


@contextmanager
def slow_clock() -> Iterator[None]:
    """Let the monotonic clock nearly stand still, so that no timer or time limit is due because the host is busy.

    It first skips ahead, so that no state remains from the time in which the program seemed slow.
    """
    preloaded.switch_clock(SKIPPED_S, SLOWNESS)
    try:
        yield
    finally:
        preloaded.switch_clock(0, 1)
