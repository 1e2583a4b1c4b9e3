"""Output of the program of a run: what it prints, and the errors that it logs."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stdout
from io import TextIOBase

from zmqcluster.testing.virtual_loop import CELL
from zmqcluster.tools.lab.code_place import with_place
from zmqcluster.tools.lab.simulated_run import PrintedLine, SimulatedRun

__all__ = ["LINES_MAX", "collect_output"]

LINES_MAX = 200
MORE = f"… the lab shows the first {LINES_MAX} lines"
PID = re.compile(r" <(Process <)?[^<> ]+@[^<>]+>(?(1)>)")  # says nothing to a reader of the page


@contextmanager
def collect_output(run: SimulatedRun) -> Iterator[None]:
    """Add to ``run.lines`` during the block."""
    output = LabOutput(run)
    errors = ErrorLines(output)
    logging.getLogger().addHandler(errors)
    try:
        with redirect_stdout(output):
            yield
    finally:
        logging.getLogger().removeHandler(errors)


class LabOutput(TextIOBase):
    """Takes the place of ``sys.stdout``."""

    def __init__(self, run: SimulatedRun) -> None:
        self._run = run
        self._unfinished = ""
        self._lines_left = LINES_MAX

    def write(self, text: str) -> int:
        if self._lines_left:  # a program that prints endlessly is not slowed down
            *lines, self._unfinished = (self._unfinished + text).split("\n")
            for line in lines:
                self.add(line)
        return len(text)

    def add(self, text: str, *, is_error: bool = False) -> None:
        if self._lines_left:
            self._lines_left -= 1
            node = (CELL.get() or "").partition("@")[0]
            now_ms = self._run.now_ms
            line = PrintedLine(now_ms, node, text, is_error) if self._lines_left else PrintedLine(now_ms, "", MORE)
            self._run.lines.append(line)


class ErrorLines(logging.Handler):
    """Adds the first line of each error that is logged, and where the user's code has raised it."""

    def __init__(self, output: LabOutput) -> None:
        super().__init__(logging.ERROR)
        self._output = output

    def emit(self, record: logging.LogRecord) -> None:
        text = PID.sub("", record.getMessage().partition("\n")[0])
        self._output.add(with_place(text, record.exc_info[1] if record.exc_info else None), is_error=True)
