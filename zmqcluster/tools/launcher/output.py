"""The merged output of ``up``: each line of each program, after the program's name.

    program ──a pipe──┐
    program ──a pipe──┼──> a thread, which reads a little from each pipe in turn ──> stdout
    the launcher's notes

The thread reads only as fast as stdout takes the lines. A program that floods its output therefore waits for its pipe,
while the other programs get their turns, and the launcher never waits. A program keeps its pipe across restarts.
"""

import codecs
import itertools
import os
import re
import select
import selectors
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress

from zmqcluster.support.shown_text import printable
from zmqcluster.support.system.threads import Thread
from zmqcluster.tools.launcher.protocol.supervision import ProgramNote

OWN_NAME = "up"
TURN_BYTES = 4096
PIPE_BYTES_MAX = 1024 * 1024  # one read of this size empties a pipe
LINE_LENGTH_MAX = 64 * 1024  # a longer line is printed in parts
UNFINISHED_S = 0.5  # text without a line end, such as a progress bar, is printed after this time
NOTES_MAX = 10_000  # while stdout takes nothing, older notes are dropped

COLOURS = ("36", "33", "32", "35", "34", "96", "93", "92", "95", "94")  # red is for failures
BOLD, BOLD_RED, RESET = "\x1b[1m", "\x1b[1;31m", "\x1b[0m"
COLOUR_CODE = re.compile(r"\x1b\[[\d;]*m")
UNESCAPED = re.compile(rf"({COLOUR_CODE.pattern}|\t)")


class LineSplitter:
    """Turns the bytes of one program into lines that cannot move the cursor. A carriage return ends a line too."""

    def __init__(self) -> None:
        self._decoder = codecs.getincrementaldecoder("utf-8")("backslashreplace")
        self._is_printed = False  # a part of the current line has been returned, so its end is no empty line
        self.unfinished = ""

    def feed(self, data: bytes) -> list[str]:
        *ended, rest = (self.unfinished + self._decoder.decode(data)).split("\n")
        lines = []
        for line in ended:
            lines += [part for part in line.split("\r") if part] or ([] if self._is_printed else [""])
            self._is_printed = False
        *redrawn, self.unfinished = rest.split("\r")
        if any(redrawn):
            lines += [part for part in redrawn if part]
            self._is_printed = True
        is_too_long = len(self.unfinished) >= LINE_LENGTH_MAX
        return [*map(_escaped, lines), *(self.flush() if is_too_long else [])]

    def flush(self) -> list[str]:
        """Return the unfinished line, if there is one."""
        if not self.unfinished:
            return []
        line = self.unfinished
        self.unfinished = ""
        self._is_printed = True
        return [_escaped(line)]


def _escaped(line: str) -> str:
    if line.isprintable():
        return line
    return "".join(part if number % 2 else printable(part) for number, part in enumerate(UNESCAPED.split(line)))


class _Source:
    """The pipe of one program."""

    def __init__(self, prefix: str) -> None:
        self.prefix = prefix
        self.reader, self.writer = os.pipe()
        os.set_blocking(self.reader, False)
        self._splitter = LineSplitter()
        self.flush_s: float | None = None

    def read(self, size: int) -> list[str]:
        try:
            lines = self._splitter.feed(os.read(self.reader, size))
        except BlockingIOError:
            return []
        if not self._splitter.unfinished:
            self.flush_s = None
        elif lines or self.flush_s is None:
            self.flush_s = time.monotonic() + UNFINISHED_S
        return lines

    def flush(self) -> list[str]:
        self.flush_s = None
        return self._splitter.flush()


class MergedOutput:
    """The pipes of the programs ``names``, and the thread that prints them. The constructor may raise OSError."""

    def __init__(self, names: Sequence[str]) -> None:
        self._has_colour = sys.stdout.isatty() and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"
        self._width = max(map(len, [OWN_NAME, *names]))
        colours = dict(zip(names, itertools.cycle(COLOURS)))
        self._sources = {name: _Source(self._styled(f"\x1b[{colours[name]}m", self._label(name))) for name in names}
        self._notes: deque[ProgramNote | None] = deque(maxlen=NOTES_MAX)  # None ends the thread
        self._wake_reader, self._wake_writer = os.pipe()
        os.set_blocking(self._wake_writer, False)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._wake_reader, selectors.EVENT_READ)
        for source in self._sources.values():
            self._selector.register(source.reader, selectors.EVENT_READ, source)
        self._thread = Thread(target=self._run, name="zmqcluster-output", daemon=True)
        self._on_error: Callable[[], object] = lambda: None
        self.error: OSError | None = None  # after a failed write, all further output is discarded

    def descriptor_of(self, name: str) -> int:
        """Return the descriptor to which a program writes."""
        return self._sources[name].writer

    def start(self, on_error: Callable[[], object]) -> None:
        """Start the thread. It calls ``on_error`` if stdout can no longer be written."""
        self._on_error = on_error
        self._thread.start()

    def add_note(self, note: ProgramNote | None) -> None:
        self._notes.append(note)
        with suppress(BlockingIOError):  # the thread has enough to wake it
            os.write(self._wake_writer, b".")

    def finish(self, timeout_s: float | None) -> None:
        """Wait until all that the programs have written is printed. The descriptors stay open until the exit."""
        self.add_note(None)
        self._thread.join(timeout_s)

    def _run(self) -> None:
        while True:
            ready = self._selector.select(self._time_to_flush_s())
            now_s = time.monotonic()  # printing may take long, and the rest of a line may arrive meanwhile
            if any(key.data is None for key, _ in ready):
                os.read(self._wake_reader, PIPE_BYTES_MAX)
            while self._notes:
                note = self._notes.popleft()
                if note is None:
                    return
                self._print_note(note)
            readable = {key.data for key, _ in ready}
            for source in self._sources.values():
                if source in readable:
                    self._print(source.prefix, source.read(TURN_BYTES))
                elif source.flush_s is not None and source.flush_s <= now_s:
                    self._print(source.prefix, source.flush())

    def _time_to_flush_s(self) -> float | None:
        times_s = [source.flush_s for source in self._sources.values() if source.flush_s is not None]
        return min(times_s) - time.monotonic() if times_s else None

    def _print_note(self, note: ProgramNote) -> None:
        if note.is_end and note.name is not None:
            source = self._sources[note.name]
            self._print(source.prefix, [*source.read(PIPE_BYTES_MAX), *source.flush()])
        text = printable(note.text if note.name is None else f"{note.name} {note.text}")
        style = BOLD_RED if note.is_failure else BOLD
        self._print(self._styled(BOLD, self._label(OWN_NAME)), [self._styled(style, text)])

    def _print(self, prefix: str, lines: Sequence[str]) -> None:
        if self.error is not None or not lines:
            return
        text = "".join(f"{prefix} {self._with_own_colours(line)}\n" for line in lines)
        data = memoryview(text.encode(sys.stdout.encoding, "backslashreplace"))
        try:
            while data:
                try:
                    data = data[os.write(sys.stdout.fileno(), data) :]
                except BlockingIOError:  # another program has made the terminal non-blocking
                    select.select([], [sys.stdout], [])
        except OSError as error:
            self.error = error
            self._on_error()

    def _with_own_colours(self, line: str) -> str:
        """A program's colours end with its line, and are removed where ours are."""
        if "\x1b" not in line:
            return line
        return line + RESET if self._has_colour else COLOUR_CODE.sub("", line)

    def _label(self, name: str) -> str:
        return f"{name:<{self._width}} |"

    def _styled(self, style: str, text: str) -> str:
        return f"{style}{text}{RESET}" if self._has_colour else text
