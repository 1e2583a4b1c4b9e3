"""The stack of the callback that an event loop runs, and the file in which a blocked node leaves it for the tools."""

import asyncio
import contextlib
import json
import os
import sys
import traceback
from collections.abc import Sequence
from itertools import pairwise, takewhile
from pathlib import Path

from zmqcluster.runtime.thread_stack import calls_of
from zmqcluster.support.system.files import write_private

LOOP_FILES = (asyncio.events.__file__, asyncio.base_events.__file__, asyncio.runners.__file__)  # uvloop: only runners
OWN_PACKAGES = {"zmqcluster", "zmq", "uvloop", *sys.stdlib_module_names}


def _is_own_import(outer: tuple[str, int, str, str], inner: tuple[str, int, str, str]) -> bool:
    """Whether these are the calls of one of our import statements. A user's module is loaded by ``import_module``."""
    return outer[3] == "zmqcluster" and inner[0] == "<frozen importlib._bootstrap>"


def _is_of_user(call: tuple[str, int, str, str]) -> bool:
    """Generated code, such as the constructor of a ``NamedTuple``, has no module, so its caller decides."""
    file, _, _, package = call
    is_generated = file == "<string>" and (package == "None" or package.startswith("namedtuple_"))
    return package not in OWN_PACKAGES and not is_generated


class Stack:
    """Calls, the outermost first: file, line, function and top-level package. It keeps no frame alive."""

    def __init__(self, calls: tuple[tuple[str, int, str, str], ...] = ()) -> None:
        self.calls = calls
        self.functions = tuple((file, function) for file, _, function, _ in calls)
        self.is_own_import = any(_is_own_import(outer, inner) for outer, inner in pairwise(calls))
        self.has_user_code = not self.is_own_import and any(map(_is_of_user, calls))

    @classmethod
    def of_callback(cls, thread: int) -> Stack:
        """Return the calls inside the callback that the loop of ``thread`` runs."""
        calls = []
        for frame, line in takewhile(lambda call: call[0].f_code.co_filename not in LOOP_FILES, calls_of(thread)):
            package = str(frame.f_globals.get("__name__")).partition(".")[0]
            calls.append((frame.f_code.co_filename, line, frame.f_code.co_name, package))
        return cls(tuple(reversed(calls)))

    def shared_with(self, other: Stack) -> Stack:
        """Return the outer calls that are of the same functions in both."""
        same = takewhile(lambda pair: pair[0] == pair[1], zip(self.functions, other.functions, strict=False))
        return Stack(self.calls[: len(list(same))])

    def __str__(self) -> str:
        lines = traceback.format_list([(file, line, function, None) for file, line, function, _ in self.calls])
        return "".join(lines).rstrip()


class BlockFile:
    """Tells the tools of this host where the user's code blocks the loop, because the node cannot answer them.

    It is JSON: the ``pid``, ``since_s`` by the monotonic clock, and ``calls``, each a file, a line and a function.
    tools/monitoring/traffic/blocked_loop.py reads it. If it cannot be written, the log still has the same.
    """

    def __init__(self, paths: Sequence[Path]) -> None:
        self._paths = paths
        self._text = ""  # as it was written

    def write(self, since_s: float, stack: Stack) -> None:
        text = json.dumps({"pid": os.getpid(), "since_s": since_s, "calls": [call[:3] for call in stack.calls]})
        if text != self._text:
            self._text = text
            for path in self._paths:
                with contextlib.suppress(OSError):
                    write_private(path, text)

    def remove(self) -> None:
        if self._text:
            self._text = ""
            for path in self._paths:
                with contextlib.suppress(OSError):
                    path.unlink()
