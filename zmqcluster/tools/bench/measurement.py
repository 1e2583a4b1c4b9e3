"""Starts the programs of a measurement, and computes its figures from their reports.

    the sending end ── pipes ── sender ══ the measured messages ══> receivers ── pipes ── the receiving end

On one host, the command is both ends. ends.py connects the ends on two hosts.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import IO, NamedTuple

from zmqcluster.errors import UsageError
from zmqcluster.network.transport.run_directory import TEMPORARY_DIRECTORY
from zmqcluster.tools.bench import program
from zmqcluster.tools.bench.program import STORE_VARIABLE, BenchReport, BenchRole

WARM_UP_S = 0.5
FULL_SPEED_S = 2.0
PACED_S = 1.0
PAUSE_S_MIN = 0.002
PACED_SHARE = 0.25  # of the full speed, at most
LOG_LINES_MAX = 10

type Ask = Callable[[float, float], list[BenchReport]]  # gives an order to some programs: see program.py
type StartReceivers = Callable[[BenchRole], AbstractContextManager[Ask]]


class BenchFigures(NamedTuple):
    messages_count: int
    messages_per_s: float
    p50_us: float
    p99_us: float
    cpu_us: float


def measure(role: BenchRole, store: str | None, start_receivers: StartReceivers | None = None) -> BenchFigures:
    """Raises UsageError if a program fails, or if a receiver does not get exactly the messages that were sent."""
    with ExitStack() as stack:
        folder = stack.enter_context(new_run_directory())
        sender = stack.enter_context(running(replace(role, is_sender=True), folder, store))
        receivers = stack.enter_context(start_receivers(role) if start_receivers else running(role, folder, store))
        receivers(0, 0)  # which they answer when they are ready
        if role.workload in ("request", "stream"):
            _call(sender, receivers, WARM_UP_S)
            count, cpu_s, elapsed_s, latencies_s = _call(sender, receivers, FULL_SPEED_S)
        else:
            _send(sender, receivers, WARM_UP_S, 0)
            count, cpu_s, durations_s = _send(sender, receivers, FULL_SPEED_S, 0)
            elapsed_s = max(durations_s)
            *_, latencies_s = _send(sender, receivers, PACED_S, max(PAUSE_S_MIN, elapsed_s / count / PACED_SHARE))
    latencies_s.sort()
    p50_s, p99_s = (latencies_s[len(latencies_s) * percent // 100] for percent in (50, 99))
    return BenchFigures(count, count / elapsed_s, p50_s * 1e6, p99_s * 1e6, cpu_s / count * 1e6)


def _call(caller: Ask, server: Ask, duration_s: float) -> tuple[int, float, float, list[float]]:
    """Return the number of replies, the CPU time, the elapsed time and the latencies."""
    [called], [served] = caller(duration_s, 0), server(0, 0)
    return called.messages_count, called.cpu_s + served.cpu_s, called.times_s[0], called.latencies_s


def _send(sender: Ask, receivers: Ask, duration_s: float, pause_s: float) -> tuple[int, float, list[float]]:
    """Return the number of messages, the CPU time, and the latencies. At full speed, all messages count as one."""
    [sent] = sender(duration_s, pause_s)
    cpu_s, latencies_s = sent.cpu_s, list[float]()
    for received in receivers(sent.messages_count, len(sent.times_s)):
        if received.messages_count != sent.messages_count:
            raise UsageError(f"{sent.messages_count:,} messages were sent, but {received.messages_count:,} arrived")
        cpu_s += received.cpu_s
        latencies_s += [end_s - start_s for start_s, end_s in zip(sent.times_s, received.times_s, strict=True)]
    [since] = sender(0, 0)  # the CPU time of sending what it had buffered
    return sent.messages_count, cpu_s + since.cpu_s, latencies_s


def new_run_directory() -> AbstractContextManager[str]:
    parent = TEMPORARY_DIRECTORY if os.access(TEMPORARY_DIRECTORY, os.W_OK) else None  # $TMPDIR may be too long
    return tempfile.TemporaryDirectory(prefix="zmqcluster-bench-", dir=parent)


@contextmanager
def running(role: BenchRole, folder: str, store: str | None) -> Iterator[Ask]:
    """Run the sender or the receivers. They have their own process group, so Ctrl-C only reaches the command."""
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": folder, STORE_VARIABLE: store or ""}
    programs: list[tuple[subprocess.Popen[bytes], IO[bytes]]] = []

    def tell(order: object) -> None:
        for process, _ in programs:
            assert process.stdin is not None
            with suppress(BrokenPipeError):  # reading its report raises the error
                os.write(process.stdin.fileno(), f"{json.dumps(order)}\n".encode())

    def ask(first: float, second: float) -> list[BenchReport]:
        tell([first, second])
        return [_read_report(*each) for each in programs]

    with ExitStack() as stack:
        for _ in range(1 if role.is_sender else role.subscribers_count):
            log = stack.enter_context(tempfile.TemporaryFile())
            command, pipe = [sys.executable, "-m", program.__name__], subprocess.PIPE
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, env=environment, process_group=0)
            stack.enter_context(process)
            stack.callback(process.kill)
            programs.append((process, log))
        tell(vars(role))
        yield ask


def _read_report(process: subprocess.Popen[bytes], log: IO[bytes]) -> BenchReport:
    assert process.stdout is not None
    if line := process.stdout.readline():
        return BenchReport(*json.loads(line))
    log.seek(0)
    lines = log.read().decode(errors="replace").splitlines()[-LOG_LINES_MAX:]
    raise UsageError("\n".join([f"a program of the benchmark has ended with status {process.wait()}", *lines]))
