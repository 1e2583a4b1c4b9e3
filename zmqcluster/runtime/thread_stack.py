"""The stack of another thread, read while that thread may be running. No other module reads one."""

from __future__ import annotations

import gc
import os
import sys
import threading
import traceback
from types import FrameType

__all__ = ["calls_of"]

_reading = threading.RLock()  # or the first of two readers would end the pause of the second
os.register_at_fork(before=_reading.acquire, after_in_parent=_reading.release, after_in_child=_reading.release)


def calls_of(thread: int) -> list[tuple[FrameType, int]]:
    """Return the frames of a thread with their line numbers, the innermost first; none if it has ended.

    Without the GIL only the innermost is returned: to follow ``f_back`` of a running thread crashes the interpreter.
    Python 3.11 may collect garbage while it creates a frame object. A finalizer can then let that thread run on, and
    free the frame that is being read, so the collector is paused.
    """
    with _reading:
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            frame = sys._current_frames().get(thread)
            if frame is None:
                return []
            has_gil = getattr(sys, "_is_gil_enabled", lambda: True)()
            return list(traceback.walk_stack(frame)) if has_gil else [(frame, frame.f_lineno)]
        finally:
            if was_enabled:
                gc.enable()
