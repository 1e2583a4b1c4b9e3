"""Programs of one host start at the same moment: ``python -m benchmarks.scale.crowd_start [COUNT] [SHAPE ...]``.

Each program serves one name, and a script that starts with them calls every name. Three seconds after the last answer,
this prints what a program has used on average. ``ratio`` is its CPU time relative to that of a program that starts
alone. Exits with status 1 if a program did not answer. Linux only.

    services   the programs do nothing else
    pool       all programs are also in one queue group
    plant      each program also exchanges messages with eight partners, and sends one to a common log collector
    listener   as ``services``, beside a listening Bus
    apart      as ``services``, but each program has its own run directory, and there is no script. This is the control:
               its ratio is what sharing the cores and their caches costs
    nats       as ``services``, with nats-py; ``make bench-peers`` installs it. The server's CPU time is included
"""

from __future__ import annotations

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from benchmarks.harness.fleet import cpu_s
from benchmarks.harness.peer import free_ports

SHAPES = ("services", "pool", "plant", "listener", "apart", "nats")
COUNT = 96
LATE_S = 3.0  # connections that are opened late count too

# The programs are text, so that they import nothing but what they use. Their arguments: shape, number, count, port.
MEMBER = """
import sys, zmqcluster as zc
shape, number, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
with zc.Bus("plant") as bus:
    if shape == "pool":
        bus.on("work", lambda value: None, queue="workers")
    if shape == "plant":
        bus.on(f"unit.{number}", lambda value: None)
        for step in range(1, 5):
            bus.publish(f"unit.{(number + step) % count}", number)
        bus.publish(f"log.{number}", "started")
    bus.serve(f"member{number}", lambda: 1)
    print(flush=True)
    bus.wait()
"""
SCRIPT = """
import sys, time, zmqcluster as zc
left = list(range(int(sys.argv[3])))
deadline_s = time.monotonic() + 30 + len(left) / 2
with zc.Bus("plant") as bus:
    while left and time.monotonic() < deadline_s:
        try:
            bus.request(f"member{left[-1]}")
            left.pop()
        except zc.ClusterError:
            pass
    print(len(left), flush=True)
    bus.wait()
"""
COLLECTOR = """
import zmqcluster as zc
with zc.Bus("plant") as bus:
    bus.on("log.>", lambda value: None)
    bus.wait()
"""
LISTENER = """
import sys, zmqcluster as zc
with zc.Bus("plant", name=f"hub@127.0.0.1:{sys.argv[4]}") as bus:
    bus.wait()
"""
NATS_MEMBER = """
import asyncio, sys, nats
async def answer(message):
    await message.respond(b"1")
async def main():
    client = await nats.connect(f"nats://127.0.0.1:{sys.argv[4]}", connect_timeout=60)
    await client.subscribe(f"member{sys.argv[2]}", cb=answer)
    print(flush=True)
    await asyncio.Event().wait()
asyncio.run(main())
"""
NATS_SCRIPT = """
import asyncio, sys, time, nats
async def main():
    client = await nats.connect(f"nats://127.0.0.1:{sys.argv[4]}", connect_timeout=60)
    left = list(range(int(sys.argv[3])))
    deadline_s = time.monotonic() + 30 + len(left) / 2
    while left and time.monotonic() < deadline_s:
        try:
            await client.request(f"member{left[-1]}", timeout=5)
            left.pop()
        except nats.errors.Error:
            await asyncio.sleep(0.05)
    print(len(left), flush=True)
    await asyncio.Event().wait()
asyncio.run(main())
"""
NEIGHBOURS = {"plant": COLLECTOR, "listener": LISTENER}


class Crowd:
    """The processes of one run, with a home directory and a log of their own."""

    def __init__(self, stack: ExitStack, shape: str, count: int) -> None:
        self._stack = stack
        self._shape = shape
        self._count = count
        self._home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.log = stack.enter_context(open(self._home / "log", "a+"))  # noqa: SIM115  the stack closes it
        (self.port,) = free_ports(1)
        self._processes: list[subprocess.Popen[str]] = []
        stack.callback(self._kill_all)

    def start_program(self, source: str, number: int = 0) -> subprocess.Popen[str]:
        arguments = [self._shape, str(number), str(self._count), str(self.port)]
        return self.start([sys.executable, "-c", source, *arguments], number if self._shape == "apart" else 0)

    def start(self, command: list[str], directory_number: int = 0) -> subprocess.Popen[str]:
        run_dir = self._home / f"run{directory_number}"
        environment = {**os.environ, "HOME": str(self._home), "ZMQCLUSTER_RUN_DIR": str(run_dir)}
        process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=self.log, text=True)
        self._processes.append(process)
        return process

    def _kill_all(self) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.communicate()


def next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    if not (line := process.stdout.readline()):
        raise RuntimeError(f"a program has exited with status {process.wait()}")
    return line


def proportional_memory_mb(pid: int) -> float:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def descriptors_count(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def measure(shape: str, count: int) -> dict[str, float]:
    with ExitStack() as stack:
        crowd = Crowd(stack, shape, count)
        servers = []
        if shape == "nats":
            program = shutil.which("nats-server") or str(Path(sys.executable).with_name("nats-server"))
            servers.append(crowd.start([program, "-a", "127.0.0.1", "-p", str(crowd.port), "-l", os.devnull]))
            time.sleep(1)
        began_s = time.monotonic()
        if shape in NEIGHBOURS:
            crowd.start_program(NEIGHBOURS[shape])
        members = [crowd.start_program(NATS_MEMBER if shape == "nats" else MEMBER, number) for number in range(count)]
        script = None if shape == "apart" else crowd.start_program(NATS_SCRIPT if shape == "nats" else SCRIPT)
        try:
            for member in members:
                next_line(member)
            silent_count = 0 if script is None else int(next_line(script))
            took_s = time.monotonic() - began_s
            time.sleep(LATE_S)
        finally:
            crowd.log.seek(0)
            sys.stderr.writelines(log_lines := crowd.log.readlines())
        return {
            "answered": count - silent_count,
            "seconds": round(took_s, 1),
            "cpu_s_each": round(sum(cpu_s(each.pid) for each in members + servers) / count, 3),
            "memory_mb_each": round(statistics.mean(proportional_memory_mb(each.pid) for each in members), 1),
            "descriptors_each": round(statistics.mean(descriptors_count(each.pid) for each in members)),
            "descriptors_of_script": 0 if script is None else descriptors_count(script.pid),
            "log_lines": len(log_lines),
        }


def main() -> int:
    count = int(sys.argv[1]) if sys.argv[1:] else COUNT
    shapes = sys.argv[2:] or SHAPES
    if unknown := set(shapes) - set(SHAPES):
        sys.exit(f"unknown shape {min(unknown)!r}; the shapes are {', '.join(SHAPES)}")
    is_complete = True
    for shape in shapes:
        alone_s = statistics.median(measure(shape, 1)["cpu_s_each"] for _ in range(3))
        figures = measure(shape, count)
        print(json.dumps({"shape": shape, **figures, "ratio": round(figures["cpu_s_each"] / alone_s, 2)}), flush=True)
        is_complete = is_complete and figures["answered"] == count
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
