"""Measure everything and write benchmarks/latest.json: ``make bench``, or ``python -m benchmarks.run [--only link]``.

Each measure is asked of zmqcluster and of its baselines in turn, round after round in one run, after one round to warm
up; so a slow phase of the machine slows all of them. The median of the rounds counts; quote the ratios. A row
that takes longer than ``ROW_S`` has fewer rounds, down to one, so that all rows take 8 minutes on a quiet machine.
With ``--against FOLDER`` the only baseline is another checkout of this project: was a change slower or faster?
BENCH_QUICK=1 shows in a minute that everything works, not how fast it is, and writes nothing.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.metadata
import importlib.util
import json
import math
import os
import platform
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import zmqcluster as zc
from benchmarks import beam
from benchmarks.plan import MEASURES, Measure, holds
from tests.support.postgres_server import postgres_program

OURS = "zmqcluster"
OTHER = "other_checkout"
ROUNDS_COUNT = 5
ROW_S = 4.0
ANSWER_S_MAX = 60.0
OUTPUT = Path(__file__).parent / "latest.json"
LOG_LINES = 20
PACKAGES = ("pyzmq", "msgpack", "uvloop")
CASTY_PYTHON = Path(__file__).parents[1] / ".venv-casty/bin/python"  # it needs Python 3.12
MODULES = {
    ("local", OURS): "benchmarks.local_ours",
    ("local", "asyncio_queue"): "benchmarks.local_queue",
    ("local", "bare_loop"): "benchmarks.local_bare",
    ("local", "casty"): "benchmarks.local_casty",
    ("link", OURS): "benchmarks.link_ours",
    ("tcp", OURS): "benchmarks.tcp_ours",
    ("tcp", "plain"): "benchmarks.tcp_plain",
    ("uvloop", OURS): "benchmarks.uvloop_ours",
    ("uvloop", "asyncio"): "benchmarks.uvloop_asyncio",
    ("polling", OURS): "benchmarks.polling_ours",
    ("polling", "sleeping"): "benchmarks.polling_sleeping",
    ("start", OURS): "benchmarks.start_ours",
    ("start", "goal"): "benchmarks.cluster_goals",
    ("link", "nats"): "benchmarks.link_nats",
    ("link", "zmq_asyncio"): "benchmarks.link_zmq_asyncio",
    ("link", "zmq_blocking"): "benchmarks.link_blocking",
    ("link", "zmq_blocking_batched"): "benchmarks.link_blocking",
    ("link", "raw_echo"): "benchmarks.link_blocking",
    ("link", "epoll_echo"): "benchmarks.link_epoll",
    ("direct", OURS): "benchmarks.direct_ours",
    ("direct", "zmq_blocking"): "benchmarks.link_blocking",
    ("direct", "epoll_echo"): "benchmarks.link_epoll",
    ("remote", OURS): "benchmarks.remote_ours",
    ("remote", "epoll_echo"): "benchmarks.link_epoll",
    ("otp", OURS): "benchmarks.otp_ours",
    ("otp", "goal"): "benchmarks.otp_goals",
    ("groups", OURS): "benchmarks.groups_ours",
    ("names", OURS): "benchmarks.names_ours",
    ("strong", OURS): "benchmarks.strong_ours",
    ("children", OURS): "benchmarks.children_ours",
    ("detect", OURS): "benchmarks.detect_ours",
    ("durable", OURS): "benchmarks.durable_ours",
    ("durable", "plain"): "benchmarks.durable_plain",
    ("copies", OURS): "benchmarks.copies_ours",
    ("copies", "link_calls"): "benchmarks.copies_link",
    ("mesh", OURS): "benchmarks.mesh_ours",
    ("join", OURS): "benchmarks.join_ours",
    ("processes", OURS): "benchmarks.processes_ours",
    ("processes", "plain_loops"): "benchmarks.processes_plain",
    ("simulation", OURS): "benchmarks.simulation_ours",
    ("simulation", "goal"): "benchmarks.cluster_goals",
    ("link", "goal"): "benchmarks.cluster_goals",
    ("detect", "goal"): "benchmarks.cluster_goals",
    ("mesh", "goal"): "benchmarks.cluster_goals",
    ("join", "goal"): "benchmarks.cluster_goals",
    ("names", "goal"): "benchmarks.cluster_goals",
    ("strong", "goal"): "benchmarks.cluster_goals",
    ("children", "goal"): "benchmarks.cluster_goals",
}
PEERS = {  # optional baselines: the interpreter of each, and a file that is there where it is installed
    "casty": (CASTY_PYTHON, CASTY_PYTHON),
    "nats": (Path(sys.executable), Path(sys.executable).with_name("nats-server")),
}
NEEDS: dict[str, tuple[Callable[[str], object], str]] = {  # of some rows: what finds it, and how to get it
    "initdb": (postgres_program, "on Debian: apt-get install postgresql"),
    "uvloop": (importlib.util.find_spec, "pip install uvloop"),
}
Row = dict[str, Any]
Rounds = dict[str, dict[str, list[float]]]  # contender -> figure -> one value per round


class Contender:
    """One process that measures on request; see benchmarks/contender.py."""

    def __init__(self, name: str, command: list[str], folder: Path | None = None) -> None:
        self.name, self._command = name, command
        self._log = tempfile.TemporaryFile("a+", errors="replace")  # noqa: SIM115  on the terminal it would stand between rows
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self._log, text=True, cwd=folder
        )

    def ask(self, request: str) -> dict[str, float]:
        """Return the figures of one measure, by name.

        Raises:
            RuntimeError: the contender ended, or took too long and was killed; with the end of its log.
        """
        assert self._process.stdin is not None and self._process.stdout is not None
        timer = threading.Timer(ANSWER_S_MAX, self._process.kill)
        timer.start()
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write(f"{request}\n")
            self._process.stdin.flush()
        words = self._process.stdout.readline().split()
        timer.cancel()
        if not words:
            raise RuntimeError(f"{self.name} did not answer {request}: {' '.join(self._command)}\n{self._last_lines()}")
        try:
            return {name: float(value) for name, value in zip(words[::2], words[1::2], strict=True)}
        except ValueError:
            raise RuntimeError(f"{self.name} answers {request} with {' '.join(words)[:200]}") from None

    def _last_lines(self) -> str:
        self._log.seek(0)
        return "".join(self._log.readlines()[-LOG_LINES:])

    def close(self) -> None:
        assert self._process.stdin is not None and self._process.stdout is not None
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.close()
        try:
            self._process.wait(10)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process.stdout.close()
        self._log.close()


@dataclass(frozen=True, slots=True)
class Baselines:
    """Where the baselines are that are not Python modules of this checkout."""

    beam_folder: Path | None  # compiled Erlang; None: there is no Erlang here
    other: Path | None  # another checkout, which is then the only baseline
    missing: Collection[str]  # baselines that are not installed

    def names_of(self, measure: Measure) -> list[str]:
        if self.other is not None:
            return [OTHER]
        return [name for name in measure.baselines if name not in self.missing]

    def start(self, family: str, name: str) -> Contender:
        if name == OTHER:
            assert self.other is not None
            return Contender(name, [str(self.other / ".venv/bin/python"), "-m", MODULES[family, OURS]], self.other)
        if name == "beam":
            assert self.beam_folder is not None
            nodes = [sys.executable, "-m", "benchmarks.beam", family, str(self.beam_folder)]
            return Contender(name, nodes if family in beam.RUNS else beam.local_command(self.beam_folder))
        python = PEERS[name][0] if name in PEERS else sys.executable
        return Contender(name, [str(python), "-m", MODULES[family, name]])


def request_of(measure: Measure, name: str) -> str:
    if name in (OURS, OTHER):
        return measure.request
    request = measure.figure_of_baseline(measure.request)
    return f"{request} batched" if name == "zmq_blocking_batched" else request


@contextlib.contextmanager
def contenders_of(family: str, names: list[str], baselines: Baselines) -> Iterator[dict[str, Contender]]:
    with contextlib.ExitStack() as stack:
        running: dict[str, Contender] = {}
        for name in names:
            running[name] = baselines.start(family, name)
            stack.callback(running[name].close)
        yield running


@dataclass(frozen=True, slots=True)
class Pace:
    """How often a row is measured: ``rounds_count`` times, or until it has taken ``row_s``."""

    rounds_count: int
    row_s: float

    def rounds(self) -> Iterator[None]:
        began_s = time.monotonic()
        for _ in range(self.rounds_count):
            yield
            if time.monotonic() - began_s > self.row_s:
                return


def measure_rounds(measure: Measure, running: dict[str, Contender], pace: Pace) -> Rounds:
    """Ask the contenders in turn. A baseline that fails is left out.

    The first round warms up and does not count, unless the row is so slow that it is the only one.
    """
    began_s = time.monotonic()
    found = ask_all(measure, running, no_rounds(measure, running))
    if time.monotonic() - began_s > pace.row_s:
        return found
    found = no_rounds(measure, running)
    for _ in pace.rounds():
        ask_all(measure, running, found)
    return found


def measure_fresh(measure: Measure, names: list[str], baselines: Baselines, pace: Pace) -> Rounds:
    """As ``measure_rounds`` with new processes in each round, in which nothing needs to warm up."""
    found = no_rounds(measure, names)
    for _ in pace.rounds():
        with contenders_of(measure.request.split(".")[0], list(found), baselines) as running:
            ask_all(measure, running, found)
    return found


def no_rounds(measure: Measure, names: Iterable[str]) -> Rounds:
    return {name: {figure: [] for figure in measure.figures()} for name in names}


def ask_all(measure: Measure, running: dict[str, Contender], found: Rounds) -> Rounds:
    """Ask the contenders in turn, and add their figures to ``found``. A baseline that fails leaves both dicts."""
    for name, contender in list(running.items()):
        try:
            figures = contender.ask(request_of(measure, name))
        except RuntimeError as problem:
            if name == OURS:
                raise
            print(f"{measure.request}: left out {problem}", flush=True)
            del running[name], found[name]
            continue
        for figure in measure.figures():
            found[name][figure].append(figures[figure if name in (OURS, OTHER) else measure.figure_of_baseline(figure)])
    return found


def rows_of(measure: Measure, rounds: Rounds, versions: dict[str, str]) -> list[Row]:
    """Return a row per figure and baseline."""
    rows = []
    for figure in measure.figures():
        value = statistics.median(rounds[OURS][figure])
        for name in rounds.keys() - {OURS}:
            baseline = statistics.median(rounds[name][figure])
            rows.append(
                {
                    "name": figure,
                    "value": value,
                    "unit": measure.unit,
                    "baseline_name": name,
                    "baseline": baseline,
                    "ratio": value / baseline if baseline else None,
                    "runs": len(rounds[OURS][figure]),
                    "python": platform.python_version(),
                    "versions": versions,
                }
            )
    order = [OURS, OTHER, *measure.baselines]
    return sorted(rows, key=lambda row: (measure.figures().index(row["name"]), order.index(row["baseline_name"])))


@dataclass(slots=True)
class Floors:
    """Which floors hold."""

    held_count: int = 0
    missed: list[str] = field(default_factory=list)

    def add(self, row: Row, kind: str) -> str:
        """Return the mark of a row."""
        verdict = holds(row["name"], kind, row["value"], row["baseline_name"], row["baseline"])
        if verdict is None:
            return ""
        if verdict:
            self.held_count += 1
            return "ok"
        self.missed.append(f"{row['name']} against {row['baseline_name']}: {row['ratio']:.3g}")
        return "BELOW ITS FLOOR"

    def __str__(self) -> str:
        all_count = self.held_count + len(self.missed)
        return "\n  ".join(
            [f"{self.held_count} of {all_count} floors hold{', but not' if self.missed else ''}", *self.missed]
        )


def print_row(row: Row, mark: str) -> None:
    figures = f"{row['value']:>14,.5g}{row['unit']:>15}{row['baseline']:>14,.5g}  {row['baseline_name']:21}"
    print(f"{row['name']:32}{figures}{row['ratio']:>8.3g} {mark}".rstrip(), flush=True)


def versions_here() -> dict[str, str]:
    installed = {each.name: each.version for each in importlib.metadata.distributions()}
    versions = {"zmqcluster": zc.__version__, **{name: installed[name] for name in PACKAGES if name in installed}}
    if shutil.which("erl"):
        release = ["erl", "-noshell", "-eval", 'io:format("~s", [erlang:system_info(otp_release)]), halt().']
        versions["otp"] = subprocess.run(release, capture_output=True, text=True, check=True).stdout
    return versions


def measure_family(family: str, measures: list[Measure], baselines: Baselines, pace: Pace, floors: Floors) -> list[Row]:
    """Measure the local or the link figures, with one set of processes for all that need no fresh ones."""
    rows, versions = [], versions_here()
    names = list(dict.fromkeys(name for measure in measures for name in (OURS, *baselines.names_of(measure))))
    with contenders_of(family, names, baselines) as running:
        for measure in measures:
            own = [OURS, *baselines.names_of(measure)]
            row_pace = Pace(pace.rounds_count, max(pace.row_s, measure.row_s))
            if measure.fresh:
                rounds = measure_fresh(measure, own, baselines, row_pace)
            else:
                rounds = measure_rounds(measure, {name: running[name] for name in own}, row_pace)
            for row in rows_of(measure, rounds, versions):
                print_row(row, floors.add(row, measure.kind))
                rows.append(row)
    return rows


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.run", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", default="", help="measure only what begins with this; nothing is written")
    parser.add_argument("--rounds", type=int, help=f"of each row; by default {ROUNDS_COUNT}, of slow rows fewer")
    parser.add_argument("--check", action="store_true", help="exit 1 where a floor does not hold")
    parser.add_argument("--against", type=Path, metavar="FOLDER", help="compare with another, built checkout alone")
    options = parser.parse_args(arguments)
    if options.against is not None and not (options.against / ".venv/bin/python").exists():
        parser.error(f"{options.against} is no checkout that was built: run `make build` there")
    has_beam = options.against is None and shutil.which("erl") is not None
    if options.against is None and not has_beam:
        print("no erl on the PATH: the rows against beam are left out (on Debian: apt-get install erlang-base)")
    missing = [name for name, (_, program) in PEERS.items() if not program.exists()]
    if options.against is None and missing:
        print(f"not installed: the rows against {' and '.join(missing)} are left out (make bench-peers installs them)")
    with tempfile.TemporaryDirectory() as folder:
        if has_beam:
            beam.compile_sources(Path(folder))
        missing += [] if has_beam else ["beam"]
        return measure_all(options, Baselines(Path(folder) if has_beam else None, options.against, missing))


def measure_all(options: argparse.Namespace, baselines: Baselines) -> int:
    """Print all rows, write them to the results file unless only a part was measured, and return the exit code."""
    print(f"{'':32}{'zmqcluster':>14}{'':15}{'baseline':>14}{'':23}{'ratio':>8}  (rates: more is better, else less)")
    missing = [name for name, (find, _) in NEEDS.items() if find(name) is None]
    for name in missing:
        print(f"no {name} here: the rows that need it are left out ({NEEDS[name][1]})")
    pace = Pace(ROUNDS_COUNT, ROW_S) if options.rounds is None else Pace(options.rounds, math.inf)
    rows: list[Row] = []
    floors = Floors()
    for family in dict.fromkeys(each.request.split(".")[0] for each in MEASURES):
        wanted = [each for each in MEASURES if each.request.startswith(options.only) and each.needs not in missing]
        measures = [each for each in wanted if each.request.startswith(f"{family}.")]
        if measures:
            rows += measure_family(family, measures, baselines, pace, floors)
    print(floors)
    if os.environ.get("BENCH_QUICK") != "1" and not options.only and options.against is None:
        OUTPUT.write_text(json.dumps(rows, indent=1) + "\n", encoding="utf-8")
        print(f"written to {OUTPUT.relative_to(Path.cwd()) if OUTPUT.is_relative_to(Path.cwd()) else OUTPUT}")
    return 1 if options.check and floors.missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
