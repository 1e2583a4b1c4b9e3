"""The contender of each library: it starts the programs of a row, keeps them for all rounds, and measures them.

The driver takes no part in the traffic. It reads the CPU clocks of the programs, which needs Linux.
"""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import msgspec

from benchmarks.bus.roles import Role, Shape
from benchmarks.harness.contender import Figures, answer, percentile, scaled
from benchmarks.harness.peer import free_ports, running_peer
from benchmarks.messages.loads import ROUND_S, Requests, serve_rows
from tests.support.process_usage import cpu_time_s
from zmqcluster.tools.bench.with_bus import FEED

Program = subprocess.Popen[bytes]
ROOT = Path(__file__).parents[2]
IDLE_ROUND_S = 60 * ROUND_S  # half a minute, so that it includes the rarest check of a peer
SETTLING_S = 40 * ROUND_S  # for so long after their start, programs take more than when idle
AFTERMATH_S = 8 * ROUND_S  # what programs take in this time after the end of a script counts as its cost
SCRIPTS_COUNT = 3
PROXY_BYTES_PER_S = 125e6  # 1 Gbit/s
BURSTS = Shape("bursts", parts_count=2, bursts_count=15, burst_size=500, pause_s=0.01)
STEADY = Shape("steady", bursts_count=250, pause_s=0.002)
COMPUTING = Shape("computing", bursts_count=100, compute_s=0.003, pause_s=0.002, is_blocking=True)
FLOOD = Shape("flood", bursts_count=1, burst_size=scaled(100_000), is_blocking=True)  # fits into a default backlog
PIPELINE = Shape("flood", bursts_count=1, burst_size=scaled(200_000), payload_bytes=100, is_blocking=True)
FRAMES = Shape("frames", parts_count=2, bursts_count=4, pause_s=0.05)
REQUESTS = Shape("requests", callers_count=100)
STREAM = Shape("requests", items_count=1_000, is_blocking=True)
SHAPES = {
    "bursts": BURSTS,
    "bursts_bystanders": replace(BURSTS, bystanders_count=14),
    "bursts_blocking": replace(BURSTS, is_blocking=True),
    "bursts_queue": replace(BURSTS, is_queue=True),
    "bursts_latest": replace(BURSTS, is_latest=True),
    "steady": STEADY,
    "steady_bystanders": replace(STEADY, bystanders_count=14),
    "steady_blocking": replace(STEADY, is_blocking=True),
    "direct_steady": replace(STEADY, is_direct=True),
    "computing": COMPUTING,
    "computing_queue": replace(COMPUTING, is_queue=True),
    "computing_waiting": replace(COMPUTING, is_waiting=True),
    "frames": FRAMES,
    "frames_4": replace(FRAMES, subscribers_count=4),
    "views": replace(FRAMES, has_views=True),
    "views_4": replace(FRAMES, has_views=True, subscribers_count=4),
    "flood": FLOOD,
    "flood_dicts": replace(FLOOD, message="dict"),
    "flood_bytes": replace(FLOOD, message="bytes"),
    "pipeline": PIPELINE,
    "pipeline_queue": replace(PIPELINE, is_queue=True),
    "pipeline_slow": replace(PIPELINE, burst_size=scaled(100_000), work="spin"),
    "pipeline_large": replace(PIPELINE, burst_size=scaled(2_000), payload_bytes=200_000, work="checksum"),
    "pipeline_distant": replace(PIPELINE, is_encrypted=True, round_trip_s=0.05),
    "pipeline_distant_queue": replace(PIPELINE, is_encrypted=True, round_trip_s=0.05, is_queue=True),
    "pipeline_plain": replace(PIPELINE, burst_size=scaled(400_000), work="spin", is_plain=True),  # fills a backlog
    "request_100": REQUESTS,
    "request_100_servers": replace(REQUESTS, servers_count=3),
    "request": Shape("requests"),
    "request_thread": Shape("requests", is_blocking=True),
    "stream": STREAM,
    "stream_short": replace(STREAM, items_count=10),
    "stream_async": replace(STREAM, is_blocking=False),
    "stream_method": replace(STREAM, is_blocking=False, is_of_server=True),
    "stream_tokens": replace(REQUESTS, items_count=25, token_s=0.02),
    "stream_large": replace(STREAM, items_count=20, long_item="bytes"),
    "stream_frames": replace(STREAM, items_count=5, long_item="image"),
    "tcp_stream": replace(STREAM, is_encrypted=True),
    "tcp_stream_large": replace(STREAM, items_count=20, long_item="bytes", is_encrypted=True),
    "tcp_bursts": replace(BURSTS, is_encrypted=True),
    # These frames come less often, so that one core can encrypt each before the next.
    "tcp_frames": Shape("frames", bursts_count=5, pause_s=0.12, is_encrypted=True),
    "tcp_request_100": replace(REQUESTS, is_encrypted=True),
    "script": Shape("script"),
    "idle": Shape("idle", bystanders_count=14),
    "crowd": Shape("crowd", bursts_count=1, bystanders_count=62, starting_max=4, is_blocking=True),
}


@dataclass(frozen=True)
class Library:
    """A contender.

    Args:
        module: runs a program, given its role.
        prepare: makes what the programs of a row need, such as keys or a broker.
        script: the source of a script that makes one request. Its arguments are the port and the folder.
    """

    module: str
    prepare: Callable[[System], None]
    script: str = ""

    def serve(self) -> None:
        os.environ["OPENBLAS_NUM_THREADS"] = "1"  # its idle threads would count as CPU time
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        serve_rows({f"bus.{name}": partial(self._answer, shape) for name, shape in SHAPES.items()})

    def _answer(self, shape: Shape, requests: Requests) -> None:
        if os.environ.get("BENCH_QUICK") == "1":
            shape = replace(shape, bursts_count=2)
        with running_system(self, shape) as system:
            rounds = ROUNDS[shape.load](system)
            for request in requests:
                answer({f"{request}_{name}": value for name, value in next(rounds).items()})


class System:
    """The processes of a row. They end with ``stack``."""

    def __init__(self, library: Library, shape: Shape, stack: ExitStack) -> None:
        self.library = library
        self.shape = shape
        self.stack = stack
        self.folder = stack.enter_context(tempfile.TemporaryDirectory())
        self.port, self.dialled_port = free_ports(2)
        if shape.round_trip_s:
            arguments = map(str, (self.dialled_port, self.port, PROXY_BYTES_PER_S, shape.round_trip_s / 2))
            stack.enter_context(running_peer("benchmarks.routing.slow_link", *arguments))
        else:
            self.dialled_port = self.port
        self.programs: list[Program] = []
        for package in ("benchmarks", "tests"):  # in ROOT, another release would import this one
            Path(self.folder, package).symlink_to(ROOT / package)

    def start(self, job: str, topic: str = FEED) -> Program:
        role = Role(job, topic, len(self.programs), self.shape, self.folder, self.port, self.dialled_port)
        command = [sys.executable, "-m", self.library.module, msgspec.json.encode(role).decode()]
        program = subprocess.Popen(command, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.stack.enter_context(program)
        self.stack.callback(program.kill)
        self.programs.append(program)
        return program

    def stop(self, program: Program) -> None:
        """End the input of a publisher or a caller, and wait for its exit."""
        self.programs.remove(program)
        program.communicate()
        if program.returncode:
            raise RuntimeError("a program has failed")

    def cpu_s(self) -> float:
        """Return the CPU time of all processes so far. Raises RuntimeError if one has ended."""
        if any(program.poll() is not None for program in self.programs):
            raise RuntimeError("a program has ended")
        return sum(cpu_time_s(program.pid) for program in self.programs)

    def make_certificate(self) -> None:
        """Write key.pem and certificate.pem, for TLS on 127.0.0.1."""
        command = [
            *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"),
            *("-subj", "/CN=benchmark", "-keyout", "key.pem", "-out", "certificate.pem"),
            *("-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"),
        ]
        subprocess.run(command, cwd=self.folder, check=True)


@contextmanager
def running_system(library: Library, shape: Shape) -> Iterator[System]:
    with ExitStack() as stack:
        system = System(library, shape, stack)
        library.prepare(system)
        yield system


class Stopwatch:
    """The time since its creation, and the CPU time of a system."""

    def __init__(self, system: System) -> None:
        self._system = system
        self._start_cpu_s = system.cpu_s()
        self._start_s = time.monotonic()

    def elapsed_s(self) -> float:
        return time.monotonic() - self._start_s

    def cpu_s(self) -> float:
        return self._system.cpu_s() - self._start_cpu_s

    def cores_after(self, duration_s: float) -> float:
        """Wait until it has run for ``duration_s``, and return the share of a core that the system has used."""
        time.sleep(max(0.0, duration_s - self.elapsed_s()))
        return self.cpu_s() / self.elapsed_s()


def begin_part(program: Program) -> None:
    assert program.stdin is not None
    os.write(program.stdin.fileno(), b"\n")


def read_report(program: Program) -> list[float]:
    assert program.stdout is not None
    line = program.stdout.readline()
    if not line:
        raise RuntimeError("a program has ended")
    return msgspec.json.decode(line, type=list[float])


def start_topic(system: System) -> tuple[Program, list[Program]]:
    """Return the publisher and its subscribers, when they and the bystanders are ready."""
    publisher = system.start("publish")
    read_report(publisher)
    shape = system.shape
    topics = [FEED] * shape.subscribers_count + ["other"] * shape.bystanders_count
    programs = []
    for first in range(0, len(topics), shape.starting_max):
        programs += [system.start("subscribe", topic) for topic in topics[first : first + shape.starting_max]]
        for program in programs[first:]:
            read_report(program)
    return publisher, programs[: shape.subscribers_count]


def publish_part(publisher: Program, subscribers: list[Program]) -> list[float]:
    """Return the latency of each burst to each subscriber."""
    begin_part(publisher)
    starts_s = read_report(publisher)
    latencies_s = []
    for subscriber in subscribers:
        latencies_s += [end_s - start_s for start_s, end_s in zip(starts_s, read_report(subscriber), strict=True)]
    return latencies_s


def figures_of(cpu_s: float, latencies_s: list[float]) -> Figures:
    return {
        "cpu_us": cpu_s * 1e6,
        "p50_us": percentile(latencies_s, 50) * 1e6,
        "p99_us": percentile(latencies_s, 99) * 1e6,
    }


def message_rounds(system: System) -> Iterator[Figures]:
    """The CPU time is without that of idle programs, which is measured while the other contenders have their turn."""
    shape = system.shape
    messages_count = shape.parts_count * shape.bursts_count * shape.burst_size
    publisher, subscribers = start_topic(system)
    publish_part(publisher, subscribers)  # warms up
    idle_cores = []
    pause = Stopwatch(system)
    while True:
        idle_cores.append(pause.cores_after(ROUND_S))
        load = Stopwatch(system)
        latencies_s = []
        for _ in range(shape.parts_count):
            latencies_s += publish_part(publisher, subscribers)
        cpu_s = load.cpu_s() - statistics.median_low(idle_cores) * load.elapsed_s()
        pause = Stopwatch(system)
        if cpu_s > 0:  # otherwise the programs were not idle yet, and the round is repeated
            yield figures_of(cpu_s / messages_count, latencies_s)


def computing_rounds(system: System) -> Iterator[Figures]:
    """Only the latencies, because nearly all CPU time is the publisher's own computing."""
    publisher, subscribers = start_topic(system)
    publish_part(publisher, subscribers)  # warms up
    while True:
        latencies_s = publish_part(publisher, subscribers)
        yield {f"p{rank}_us": percentile(latencies_s, rank) * 1e6 for rank in (50, 99)}


def flood_rounds(system: System) -> Iterator[Figures]:
    """The time is from the first ``publish`` until the subscriber has decoded the last message."""
    publisher, subscribers = start_topic(system)
    publish_part(publisher, subscribers)  # warms up
    while True:
        latencies_s = publish_part(publisher, subscribers)
        yield {"rate": system.shape.burst_size / statistics.median(latencies_s)}


def request_rounds(system: System) -> Iterator[Figures]:
    for _ in range(system.shape.servers_count):
        read_report(system.start("serve"))
    caller = system.start("call")
    read_report(caller)
    while True:
        load = Stopwatch(system)
        begin_part(caller)
        latencies_s = read_report(caller)
        rate = len(latencies_s) / load.elapsed_s()
        figures = figures_of(load.cpu_s() / len(latencies_s), latencies_s)
        if system.shape.token_s:  # the pauses decide the other figures
            figures = {"cpu_us": figures["cpu_us"] / system.shape.items_count}
        elif system.shape.callers_count > 1:
            figures = {"rate": rate, **figures}
        yield figures


def script_rounds(system: System) -> Iterator[Figures]:
    read_report(system.start("serve"))
    while True:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        start_s = time.monotonic()
        command = [sys.executable, "-c", system.library.script, str(system.port), system.folder]
        subprocess.run(command, stdin=subprocess.DEVNULL, check=True)
        elapsed_s = time.monotonic() - start_s
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        cpu_s = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        yield {"cpu_ms": cpu_s * 1000, "elapsed_ms": elapsed_s * 1000}


def idle_rounds(system: System) -> Iterator[Figures]:
    start_topic(system)
    time.sleep(SETTLING_S)
    while True:
        yield {"cpu": Stopwatch(system).cores_after(IDLE_ROUND_S) * 100}


def crowd_rounds(system: System) -> Iterator[Figures]:
    """The CPU time of idle programs, and how much more they take for a script that publishes once."""
    _, subscribers = start_topic(system)
    while True:
        time.sleep(SETTLING_S)
        idle_cores = Stopwatch(system).cores_after(IDLE_ROUND_S)
        load = Stopwatch(system)
        for _ in range(SCRIPTS_COUNT):
            script = system.start("publish")
            read_report(script)
            publish_part(script, subscribers)
            system.stop(script)
            time.sleep(AFTERMATH_S)
        cpu_s = load.cpu_s() - idle_cores * load.elapsed_s()
        yield {"idle_cpu": idle_cores * 100, "script_cpu_ms": cpu_s / SCRIPTS_COUNT * 1000}


ROUNDS = {
    **dict.fromkeys(("bursts", "steady", "frames"), message_rounds),
    "computing": computing_rounds,
    "flood": flood_rounds,
    "requests": request_rounds,
    "script": script_rounds,
    "idle": idle_rounds,
    "crowd": crowd_rounds,
}
