"""A run of the lab, with a thread that reports its progress and stops it at the limits.

    main thread    the program in its simulation ──────────────────────────> the answer
    watchdog       {"done_ms": 250, "at": ""}   {"done_ms": 250, "at": "shop.py, line 8, in main"} ...

A program that computes or waits without ``await`` blocks the simulation, and the thread reports where. At a limit it
sends the answer with what the run has shown until then, and ends the process.
"""

import json
import logging
import os
import re
import resource
import signal
import sys
import sysconfig
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stdout
from io import TextIOBase
from multiprocessing.connection import Connection
from pathlib import Path
from types import CodeType
from typing import Any

import zmqcluster
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.program.load import load
from zmqcluster.runtime.introspection import calls_of
from zmqcluster.support.system.threads import Thread
from zmqcluster.testing.virtual_loop import CELL
from zmqcluster.tools.lab.answer import answer
from zmqcluster.tools.lab.script import Script
from zmqcluster.tools.lab.simulated_run import START_MS, PrintedLine, SimulatedRun, run_script

CPU_S_MAX = 15
SECONDS_MAX = 60  # for a program that waits in real time; the processor may be busy with others too
LATE_S = 5  # the process ends itself at its limits, unless compiled code blocks it
REPORT_S = 0.25

LINES_MAX = 200
MORE = f"… the lab shows the first {LINES_MAX} lines"
PID = re.compile(r" <(Process <)?[^<> ]+@[^<>]+>(?(1)>)")  # says nothing to a reader of the page

INSTALLED = (str(Path(__file__).parents[2]), *(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")))
COMPILED = "zmqcluster/"  # a traceback names our compiled files by relative paths


@contextmanager
def collect_output(run: SimulatedRun) -> Iterator[None]:
    """During the block, add what the program prints and the errors that it logs to ``run.lines``."""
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


def run_watched(sender: Connection, path: str, script: Script) -> None:
    """Run the program ``path`` in this new process. Send pairs ``(is_last, JSON)``: its progress, then the answer."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C ends the server, and that ends this process
    seconds = CPU_S_MAX + LATE_S
    resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds + 1))  # first SIGXCPU, then SIGKILL
    run = SimulatedRun(script)
    watch = RunGuard(sender, path, run)
    watch.start()
    watch.finish(_run(run, path))


def _run(run: SimulatedRun, path: str) -> str:
    """Run to the end of the script. Return what went wrong, or an empty text."""
    try:
        with collect_output(run):
            run_script(run, load_program(path))
    except ConfigError as error:
        return str(error)
    except (Exception, SystemExit) as error:
        return described(error)
    return ""


class RunGuard(Thread):
    """The watchdog thread. Whoever sends the answer keeps the lock, so that nothing follows it."""

    def __init__(self, sender: Connection, path: str, run: SimulatedRun) -> None:
        super().__init__(daemon=True)
        self._sender = sender
        self._path = path
        self._run = run
        self._lock = threading.Lock()
        self._program_thread = threading.get_ident()

    def finish(self, problem: str) -> None:
        """Send the answer."""
        self._lock.acquire()
        self._send(True, answer(self._run, self._path, problem))

    def _send(self, is_last: bool, news: object) -> None:
        try:
            self._sender.send((is_last, json.dumps(news)))
        except BrokenPipeError:  # the server was killed
            os._exit(1)

    def run(self) -> None:
        end_s, done_ms = time.monotonic() + SECONDS_MAX, -1.0
        while True:
            time.sleep(REPORT_S)
            before_ms, done_ms = done_ms, self._run.now_ms + START_MS
            at = place_of_thread(self._program_thread) if done_ms == before_ms else ""
            if time.process_time() > CPU_S_MAX:
                self._end(f"{CPU_S_MAX} s of CPU time", at)
            if time.monotonic() > end_s:
                self._end(f"{SECONDS_MAX} s", at)
            with self._lock:
                self._send(False, {"done_ms": done_ms, "at": at})

    def _end(self, limit: str, at: str) -> None:
        where = f" The program blocks at {at}, without await." if at else ""
        self.finish(f"The run was stopped because it took more than {limit}.{where}")
        os._exit(0)


# --- loading the program, which never starts a real node: the lab alone starts nodes
#
# Many modules call ``zc.run`` at their end. While the module is imported, such a call does nothing.


def load_program(path: str) -> Any:
    """Return ``module:name``, in a process of its own.

    Raises:
        ConfigError: it cannot be imported; the message names the line.
    """
    stand_in = StandIn()
    setattr(zmqcluster, "run", stand_in)  # noqa: B010  type checkers refuse an assignment to a function
    try:
        return load(path)
    except ConfigError:
        raise
    except (Exception, SystemExit) as error:
        raise ConfigError(f"cannot import {path.partition(':')[0]}: {described(error)}") from error
    finally:
        stand_in.is_importing = False


class StandIn:
    """Takes the place of ``zc.run``."""

    def __init__(self) -> None:
        self.is_importing = True

    def __call__(self, main: Any, *arguments: Any, **options: Any) -> None:
        name = f"{getattr(main, '__module__', '?')}:{getattr(main, '__qualname__', '?')}"
        if not self.is_importing:
            raise UsageError(f"the lab starts the nodes itself. Give it what zc.run gets: lab {name}")
        caller = sys._getframe(1).f_lineno
        print(f'zc.run in line {caller} is skipped. Put it under: if __name__ == "__main__":')


# --- the place in the user's code where a program is, or has raised an error
#
#     shop.py, line 8, in main
#     KeyError('DATABASE_URL') (shop.py, line 2)
#
# It is the innermost line of a stack that is neither ours nor of an installed package.


def place_of_thread(thread: int) -> str:
    """Return where a thread is in the user's code; empty if it is not there."""
    return _innermost((frame.f_code, line) for frame, line in calls_of(thread))


def described(error: BaseException) -> str:
    """Return an error in a line, with the place that has raised it."""
    text = error.msg if isinstance(error, SyntaxError) else f"{type(error).__name__}: {error}"
    return with_place(text, error)


def with_place(text: str, error: BaseException | None) -> str:
    """Return ``text`` with the place where the user's code has raised ``error``, if it is known."""
    place = _place_of_error(error)
    return f"{text} ({place})" if place else text


def _place_of_error(error: BaseException | None) -> str:
    if isinstance(error, SyntaxError) and error.filename:
        return f"{Path(error.filename).name}, line {error.lineno}"
    calls: list[tuple[CodeType, int]] = []
    trace = error.__traceback__ if error else None
    while trace is not None:
        calls.insert(0, (trace.tb_frame.f_code, trace.tb_lineno))
        trace = trace.tb_next
    return _innermost(calls)


def _innermost(calls: Iterable[tuple[CodeType, int]]) -> str:
    for code, line in calls:
        if code.co_filename.endswith(".py") and not code.co_filename.startswith((*INSTALLED, COMPILED)):
            function = "" if code.co_name == "<module>" else f", in {code.co_name}"
            return f"{Path(code.co_filename).name}, line {line}{function}"
    return ""
