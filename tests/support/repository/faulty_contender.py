"""A contender of the benchmarks that answers twice and then fails, and a runner in which it stands in for another.

    python -m tests.support.repository.faulty_contender NAME ARGUMENTS...      the runner, with this contender as NAME

$FAULT says how it fails. It appends its pid and those of its descendants to the file $PIDS.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Collection
from itertools import count

MODULE = "tests.support.repository.faulty_contender"
GOOD_ANSWERS_COUNT = 2  # the round that warms up, and one that counts
GARBAGE = {
    "words": b"\xff init terminating in do_boot\n",
    "other_figure": b"local.other 1.0\n",
    "twice": b"REQUEST 1.0\nREQUEST 1.0\n",
    "nan": b"REQUEST nan\n",
    "zero": b"REQUEST 0\n",
    "no_newline": b"x" * 10_000,
}


def start_daemon(fault: str) -> None:
    """Start an orphan in a session of its own, as pg_ctl does, which keeps the pipes open."""
    if (child := os.fork()) == 0:
        os.setsid()
        if fault == "hang":
            signal.signal(signal.SIGTERM, signal.SIG_IGN)
        if (daemon := os.fork()) == 0:
            time.sleep(300)
        else:
            with open(os.environ["PIDS"], "a") as pids:
                print(os.getppid(), daemon, file=pids)
        os._exit(0)
    os.waitpid(child, 0)


def contend(fault: str) -> None:
    start_daemon(fault)
    for number, line in enumerate(sys.stdin.buffer):
        if number < GOOD_ANSWERS_COUNT:
            os.write(1, line.strip() + b" 1.0\n")
        elif fault == "exit":
            sys.exit("the peer is gone")
        elif fault in GARBAGE:
            os.write(1, GARBAGE[fault].replace(b"REQUEST", line.strip()))
        elif fault == "hang":
            time.sleep(300)
        else:
            os.kill(int(os.environ["RUNNER"]), signal.Signals[fault])
            time.sleep(300)


def run_with_it(name: str, arguments: list[str]) -> int:
    from benchmarks import run  # slow, and the contender does not need it

    class Impatient(run.ContenderProcess):
        """Has a short timeout only for the answer that never comes, so that a slow machine changes nothing."""

        def __init__(self, command: list[str], timeout_s: float) -> None:
            super().__init__(command, timeout_s)
            self._hangs, self._numbers = MODULE in command and os.environ["FAULT"] == "hang", count()

        def ask(self, request: str, names: Collection[str]) -> dict[str, float]:
            if self._hangs and next(self._numbers) == GOOD_ANSWERS_COUNT:
                self._timeout_s = 0.1
            return super().ask(request, names)

    os.environ["RUNNER"] = str(os.getpid())
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell ignores it in a background job
    run.ContenderProcess = Impatient
    run.MODULES["local", name] = MODULE
    run.MEASURES[:] = [run.Measure(each, "rate", "1/s", ("bare_loop",)) for each in ("local.burst", "local.cast")]
    return run.until_interrupted(run.main, arguments)


if __name__ == "__main__":
    if sys.argv[1:]:
        sys.exit(run_with_it(sys.argv[1], sys.argv[2:]))
    contend(os.environ["FAULT"])
