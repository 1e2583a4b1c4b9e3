"""``GeneratorReader``: reads a subscription that a served, plain generator has opened.

Such a generator is closed at its next ``yield``, which never comes while it waits for a quiet topic. So once its stream
is abandoned, that wait raises GeneratorExit, as the ``yield`` would. A wait with a timeout first gets all of its time,
because it may be part of the generator's cleanup.
"""

from __future__ import annotations

import threading
from math import inf
from typing import Any, Self

from zmqcluster.core import ThreadReader

__all__ = ["GENERATOR_THREAD", "GeneratorReader", "new_thread_reader"]

CHECK_S = 0.5


class GeneratorThread(threading.local):
    """``abandoned`` is set when nobody wants the step that this thread runs. It is None outside of a step."""

    abandoned: threading.Event | None = None

    def begin_step(self, abandoned: threading.Event) -> None:
        self.abandoned = abandoned

    def end_step(self) -> None:
        self.abandoned = None


GENERATOR_THREAD = GeneratorThread()


def new_thread_reader(*arguments: Any) -> ThreadReader | GeneratorReader:
    reader = ThreadReader(*arguments)
    return reader if GENERATOR_THREAD.abandoned is None else GeneratorReader(reader)


class GeneratorReader:
    """It has the methods of ``ThreadReader``."""

    def __init__(self, reader: ThreadReader) -> None:
        self.block = reader.block
        self.end = reader.end
        self._reader = reader

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        return self.read(inf)

    def read(self, timeout_s: float) -> Any:
        if timeout_s < inf:
            try:
                return self._reader.read(timeout_s)
            except TimeoutError:
                _exit_if_abandoned()
                raise
        while True:
            _exit_if_abandoned()
            try:
                return self._reader.read(CHECK_S)
            except TimeoutError as error:
                if error.args != self.block.timeout(CHECK_S).args:  # ``on_lagged`` has raised it
                    raise


def _exit_if_abandoned() -> None:
    """Only once, so that the generator's ``finally`` may read again."""
    abandoned = GENERATOR_THREAD.abandoned
    if abandoned is not None and abandoned.is_set():
        GENERATOR_THREAD.abandoned = None
        raise GeneratorExit
