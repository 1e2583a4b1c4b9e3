"""A *trial* measures the figures of one contender, on a new store. roles.py describes its programs."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import IO

from benchmarks.harness.contender import Figures, serve
from benchmarks.plan import STORES
from benchmarks.queues.roles import BACKLOG_COUNT, RECORD, TOGETHER_COUNT, TRICKLE_COUNT
from tests.support.process_usage import memory_bytes

BUSY_QUEUE = "busy"
IDLE_QUEUE = "idle"
CONSUMERS_COUNT = 3
WAIT_S_MAX = 120.0
SETTLE_S = 0.1 if os.environ.get("BENCH_QUICK") == "1" else 2.0  # for new programs to connect


@dataclass(frozen=True, slots=True)
class Consumers:
    """Running programs, and the file of their records."""

    programs: list[subprocess.Popen[bytes]]
    output: IO[bytes]

    def records(self, count: int) -> list[tuple[float, float]]:
        """Wait until all are ready, and have handled ``count`` messages. Return the records of those."""
        size = (len(self.programs) + count) * RECORD.size
        deadline_s = time.monotonic() + WAIT_S_MAX
        while os.fstat(self.output.fileno()).st_size < size:
            if time.monotonic() > deadline_s:
                raise RuntimeError(f"the consumers have not handled {count} messages in time")
            time.sleep(0.05)
            self.check_running()
        return sorted(RECORD.iter_unpack(os.pread(self.output.fileno(), size, 0)))[len(self.programs) :]

    def drain_rate(self, count: int) -> float:
        """The first tenth of the messages does not count, because the programs are still starting."""
        times_s = [handled_s for handled_s, _ in self.records(count)[count // 10 :]]
        return (len(times_s) - 1) / (times_s[-1] - times_s[0])

    def check_running(self) -> None:
        if any(program.poll() is not None for program in self.programs):
            raise RuntimeError("a consumer has ended")


class Trial:
    """It creates both queues. ``module`` has the programs, which find their store or server at ``address``."""

    def __init__(self, module: str, address: str) -> None:
        self.address = address
        self._program = [sys.executable, "-m", module]
        for queue in (BUSY_QUEUE, IDLE_QUEUE):
            self._run("declare", queue)

    def figures(self, *, with_memory: bool = False) -> Figures:
        figures = {"enqueue": self.printed_figure("enqueue")}
        with self.consumers("consume", BUSY_QUEUE) as consumers:
            figures["drain"] = consumers.drain_rate(BACKLOG_COUNT)
            if with_memory:
                figures["memory_mb"] = max(memory_bytes(each.pid) for each in consumers.programs) / 1e6
        with self.consumers("consume", IDLE_QUEUE) as consumers:
            time.sleep(SETTLE_S)
            self._run("trickle", IDLE_QUEUE)
            delays_s = [handled_s - sent_s for handled_s, sent_s in consumers.records(TRICKLE_COUNT)]
            figures["wake_us"] = statistics.median(delays_s) * 1e6
        figures["enqueue_100"] = self.printed_figure("enqueue_100")
        return figures

    def concurrent_drain_rate(self) -> float:
        self._run("enqueue_100", BUSY_QUEUE)
        with self.consumers("consume_10", BUSY_QUEUE) as consumers:
            return consumers.drain_rate(TOGETHER_COUNT)

    def printed_figure(self, job: str) -> float:
        return float(self._run(job, BUSY_QUEUE))

    @contextmanager
    def consumers(self, job: str, queue: str) -> Iterator[Consumers]:
        with ExitStack() as stack:
            consumers = Consumers([], stack.enter_context(tempfile.NamedTemporaryFile()))
            appended = stack.enter_context(open(consumers.output.name, "ab"))
            for _ in range(CONSUMERS_COUNT):
                program = subprocess.Popen(self._command(job, queue), stdin=subprocess.PIPE, stdout=appended)
                consumers.programs.append(stack.enter_context(program))
                stack.callback(program.kill)
            consumers.records(0)
            time.sleep(SETTLE_S)
            for program in consumers.programs:
                assert program.stdin is not None
                program.stdin.close()
            yield consumers
            consumers.check_running()

    def _run(self, job: str, queue: str) -> bytes:
        return subprocess.check_output(self._command(job, queue), stdin=subprocess.DEVNULL, timeout=WAIT_S_MAX)

    def _command(self, job: str, queue: str) -> list[str]:
        return [*self._program, job, self.address, queue]


def serve_trials(new_trial: Callable[[str], AbstractContextManager[Trial]]) -> None:
    """Be a contender. ``new_trial`` gets the name of our store, which a peer ignores."""
    loads: dict[str, Callable[[Trial], Figures]] = {  # by the end of the request
        "": Trial.figures,
        "_drain_10": lambda trial: {"drain_10": trial.concurrent_drain_rate()},
        "_enqueue_many": lambda trial: {"enqueue_many": trial.printed_figure("enqueue_many")},
        "_many_memory": lambda trial: {"many_memory": trial.printed_figure("many_memory")},
    }

    def measure(store: str, load: str) -> Figures:
        with new_trial(store) as trial:
            return {f"queues.{store}_{name}": value for name, value in loads[load](trial).items()}

    serve({f"queues.{store}{load}": partial(measure, store, load) for store in STORES for load in loads})
