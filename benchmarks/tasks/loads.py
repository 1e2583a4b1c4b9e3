"""The loads of the rows ``tasks.*``: this process enqueues empty tasks, and a worker process runs ten at once.

Each task appends the times of its enqueue and of its start to a file, so no contender needs a way to report them.
"""

from __future__ import annotations

import os
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.harness.contender import Figures, scaled, serve

RUNNING = 10
BACKLOG_COUNT = 3_000
LONE_COUNT = 50
LONE_PAUSE_S = 0.05
WARM_UP_COUNT = 20
POLL_S = 0.05
FILE_VARIABLE = "BENCH_TASK_TIMES"
TIMES = struct.Struct("dd")  # of the enqueue and of the start, in Unix seconds


def note_start(enqueued_s: float) -> None:
    """Do the whole work of a task."""
    times = TIMES.pack(enqueued_s, time.time())
    with open(os.environ[FILE_VARIABLE], "ab", buffering=0) as file:
        file.write(times)


@dataclass(frozen=True, slots=True)
class Queue:
    """A contender.

    Args:
        enqueue: stores a task that calls ``note_start`` with this argument.
        worker: the arguments with which Python runs the worker.
    """

    enqueue: Callable[[float], object]
    worker: list[str]

    def serve(self) -> None:
        serve({"tasks.backlog": self._backlog_rate, "tasks.lone_ms": self._lone_delay_ms})

    def _backlog_rate(self) -> Figures:
        """The time runs from the first start to the last, so it has neither the enqueuing nor the worker's start."""
        count = scaled(BACKLOG_COUNT)
        with _new_times_file() as path:
            for _ in range(count):
                self.enqueue(time.time())
            with self._running_worker() as worker:
                starts_s = [started_s for _, started_s in _wait_for_times(path, count, worker)]
        return {"tasks.backlog": (count - 1) / (max(starts_s) - min(starts_s))}

    def _lone_delay_ms(self) -> Figures:
        with _new_times_file() as path, self._running_worker() as worker:
            for number in range(1, WARM_UP_COUNT + LONE_COUNT + 1):
                self.enqueue(time.time())
                time.sleep(LONE_PAUSE_S)
                times = _wait_for_times(path, number, worker)
        delays_s = [started_s - enqueued_s for enqueued_s, started_s in times[WARM_UP_COUNT:]]
        return {"tasks.lone_ms": statistics.median(delays_s) * 1000}

    @contextmanager
    def _running_worker(self) -> Iterator[subprocess.Popen[bytes]]:
        """All contenders finish their running tasks after SIGTERM, so none is repeated in the next round."""
        with subprocess.Popen([sys.executable, *self.worker], stdin=subprocess.DEVNULL, stdout=sys.stderr) as worker:
            try:
                yield worker
            finally:
                worker.terminate()


@contextmanager
def _new_times_file() -> Iterator[Path]:
    with tempfile.NamedTemporaryFile() as file:
        os.environ[FILE_VARIABLE] = file.name
        yield Path(file.name)


def _wait_for_times(path: Path, count: int, worker: subprocess.Popen[bytes]) -> list[tuple[float, float]]:
    """Return the times of ``count`` tasks. The runner of the benchmarks limits the wait."""
    while path.stat().st_size < count * TIMES.size:
        if worker.poll() is not None:
            raise RuntimeError(f"the worker has ended with exit code {worker.returncode}")
        time.sleep(POLL_S)
    times = list(TIMES.iter_unpack(path.read_bytes()))
    if len({enqueued_s for enqueued_s, _ in times}) != count or len(times) != count:
        raise RuntimeError(f"{count} tasks were enqueued, but not each of them has started exactly once")
    return times
