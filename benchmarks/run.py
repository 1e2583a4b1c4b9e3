"""Measure zmqcluster and its baselines: the headline rows with ``make bench``, and all rows with ``make bench-all``.

Each measure is asked of zmqcluster and of its baselines in turn, round after round in one run, after one round to warm
up; so a slow phase of the machine slows all of them. The median of the rounds counts; quote the ratios. ``Pace``
decides how many rounds a row gets. No file is written without ``--record``.
With ``--against FOLDER`` the only baseline is another checkout of this project: was a change slower or faster?
A baseline that fails is left out of its row, with a line. If zmqcluster fails, its row is left out, and the exit code
is 1. In both cases the other rows are measured and recorded.
BENCH_QUICK=1 shows that everything works, not how fast it is.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.metadata
import importlib.util
import itertools
import json
import math
import os
import platform
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Generator, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import zmqcluster as zc
from benchmarks.figures import (
    QUOTED,
    baseline_title,
    comparison,
    figure_title,
    heading,
    is_rate,
    rounded,
    shown_baseline,
    totals_text,
    write_pages,
)
from benchmarks.harness import beam, releases
from benchmarks.harness.contender_process import ContenderError, ContenderProcess
from benchmarks.plan import BROKERS, FLOORS, GOALS, GROUPS, HEADLINES, MEASURES, QUEUE_LIBRARIES, Measure, Pair, holds
from tests.support.postgres_server import postgres_program
from zmqcluster.support.system.busy_host import busy_host_warning

OURS = "zmqcluster"
OTHER = "other_checkout"
ROUNDS_COUNT = 3
QUOTED_ROUNDS_COUNT = 5
ROW_S = 4.0
CONFIRMING_ROW_S = 20.0
CONFIRMING_ROUNDS_COUNT = 15
ANSWER_S_MAX = 60.0
# For slow answers
TIMEOUT_FACTORS = {"bus": 5, "collector": 5, "index": 5, "jobs": 5, "limits": 10, "queues": 5, "routing": 3, "tasks": 3}
TIMEOUT_FACTORS["growth"] = TIMEOUT_FACTORS["queues"]
OUTPUT = Path(__file__).parent / "latest.json"
PACKAGES = (
    *("pyzmq", "msgpack", "uvloop", "msgspec", "pydantic"),
    *("nats-py", "redis", "hiredis", "eclipse-zenoh", "iceoryx2"),
)
CASTY_PYTHON = Path(__file__).parents[1] / ".venv-casty/bin/python"
DBOS_PYTHON = Path(__file__).parents[1] / ".venv-dbos/bin/python"  # its dependencies stay out of our tests
RESTATE_PYTHON = Path(__file__).parents[1] / ".venv-restate/bin/python"
QUEUES_PYTHON = Path(__file__).parents[1] / ".venv-queues/bin/python"
MODULES = {
    ("local", OURS): "benchmarks.node.local_ours",
    ("local", "asyncio_queue"): "benchmarks.node.local_queue",
    ("local", "bare_loop"): "benchmarks.node.local_bare",
    ("local", "casty"): "benchmarks.node.local_casty",
    ("link", OURS): "benchmarks.links.link_ours",
    ("tcp", OURS): "benchmarks.links.tcp_ours",
    ("tcp", "plain"): "benchmarks.links.tcp_plain",
    ("pubsub", OURS): "benchmarks.messages.ours",
    **{("pubsub", name): "benchmarks.messages.references" for name in ("casts", "plain_topic")},
    **{("pubsub", name): f"benchmarks.messages.with_{name}" for name in ("nats", "redis", "pyzmq")},
    ("genserver", OURS): "benchmarks.messages.ours",
    **{("genserver", name): "benchmarks.messages.references" for name in ("pid", "bytes")},
    ("genserver", "beam_tls"): "benchmarks.messages.with_erlang",
    ("codec", OURS): "benchmarks.messages.ours",
    **{("codec", name): "benchmarks.messages.codec" for name in ("msgspec", "pydantic")},
    ("codec", "bytes"): "benchmarks.messages.references",
    ("bus", OURS): "benchmarks.bus.bus_ours",
    **{("bus", name): f"benchmarks.bus.bus_{name}" for name in ("zenoh", "pyzmq", "nats", "iceoryx2", "direct_ipc")},
    ("bus", "pyzmq_loop"): "benchmarks.bus.bus_pyzmq_loop",
    ("bus", "no_bus"): "benchmarks.bus.no_bus",
    ("queues", OURS): "benchmarks.queues.queues_ours",
    **{("queues", name): f"benchmarks.queues.queues_{name}" for name in (*BROKERS, *QUEUE_LIBRARIES)},
    ("growth", OURS): "benchmarks.queues.growth_ours",
    ("growth", "empty_store"): "benchmarks.queues.growth_empty",
    ("channels", OURS): "benchmarks.channels.channels_ours",
    ("channels", "redis"): "benchmarks.channels.channels_redis",
    ("handlers", OURS): "benchmarks.bus.handlers_ours",
    ("crashes", OURS): "benchmarks.bus.crashes_ours",
    ("pacing", OURS): "benchmarks.bus.pacing_ours",
    ("routing", OURS): "benchmarks.routing.routing_ours",
    ("balancing", OURS): "benchmarks.balancing.balancing_ours",
    ("balancing", "pyzmq"): "benchmarks.balancing.balancing_pyzmq",
    ("gateway", OURS): "benchmarks.gateway.gateway_ours",
    ("gateway", "pyzmq"): "benchmarks.gateway.gateway_pyzmq",
    ("events", OURS): "benchmarks.events.events_ours",
    ("events", "plain_response"): "benchmarks.events.events_plain",
    ("client", OURS): "benchmarks.links.client_ours",
    ("client", "dial_back"): "benchmarks.links.client_dial_back",
    ("uvloop", OURS): "benchmarks.links.uvloop_ours",
    ("uvloop", "asyncio"): "benchmarks.links.uvloop_asyncio",
    ("polling", OURS): "benchmarks.links.polling_ours",
    ("polling", "sleeping"): "benchmarks.links.polling_sleeping",
    ("start", OURS): "benchmarks.node.start_ours",
    ("link", "nats"): "benchmarks.links.link_nats",
    ("link", "zmq_asyncio"): "benchmarks.links.link_zmq_asyncio",
    ("link", "zmq_blocking"): "benchmarks.links.link_blocking",
    ("link", "zmq_blocking_batched"): "benchmarks.links.link_blocking",
    ("link", "raw_echo"): "benchmarks.links.link_blocking",
    ("direct", OURS): "benchmarks.links.direct_ours",
    ("direct", "zmq_blocking"): "benchmarks.links.link_blocking",
    ("remote", OURS): "benchmarks.links.remote_ours",
    ("otp", OURS): "benchmarks.node.otp_ours",
    ("groups", OURS): "benchmarks.cluster.groups_ours",
    ("names", OURS): "benchmarks.cluster.names_ours",
    ("strong", OURS): "benchmarks.cluster.strong_ours",
    ("children", OURS): "benchmarks.cluster.children_ours",
    ("detect", OURS): "benchmarks.cluster.detect_ours",
    ("durable", OURS): "benchmarks.workers.durable_ours",
    ("durable", "plain"): "benchmarks.workers.durable_plain",
    ("workers", OURS): "benchmarks.workers.workers_ours",
    ("workers", "casty"): "benchmarks.node.local_casty",
    ("commit", OURS): "benchmarks.commits.commit_ours",
    ("commit", "plain"): "benchmarks.commits.commit_plain",
    ("commit", "changes"): "benchmarks.commits.commit_changes",
    ("commit", "dbos"): "benchmarks.commits.commit_dbos",
    ("using", OURS): "benchmarks.commits.using_ours",
    ("using", "dbos"): "benchmarks.commits.using_dbos",
    ("index", OURS): "benchmarks.indexes.index_ours",
    ("jobs", OURS): "benchmarks.jobs.jobs_ours",
    ("jobs", "dbos"): "benchmarks.jobs.jobs_dbos",
    ("jobs", "durable"): "benchmarks.workers.durable_ours",
    ("limits", OURS): "benchmarks.jobs.limits_ours",
    ("limits", "dbos"): "benchmarks.jobs.limits_dbos",
    ("limits", "no_limit"): "benchmarks.jobs.limits_no_limit",
    ("limits", "store_alone"): "benchmarks.jobs.limits_store_alone",
    ("served", OURS): "benchmarks.served.served_ours",
    ("served", "restate"): "benchmarks.served.served_restate",
    ("served", "dbos"): "benchmarks.served.served_dbos",
    ("tasks", OURS): "benchmarks.tasks.tasks_ours",
    ("tasks", "celery"): "benchmarks.tasks.tasks_celery",
    ("tasks", "procrastinate"): "benchmarks.tasks.tasks_procrastinate",
    ("collector", OURS): "benchmarks.node.collector_ours",
    ("follow", OURS): "benchmarks.workers.follow_ours",
    ("copies", OURS): "benchmarks.workers.copies_ours",
    ("copies", "link_calls"): "benchmarks.workers.copies_link",
    ("mesh", OURS): "benchmarks.cluster.mesh_ours",
    ("join", OURS): "benchmarks.cluster.join_ours",
    ("processes", OURS): "benchmarks.cluster.processes_ours",
    ("processes", "plain_loops"): "benchmarks.cluster.processes_plain",
    ("overload", OURS): "benchmarks.node.overload_ours",
    ("simulation", OURS): "benchmarks.node.simulation_ours",
}
SHARED_MODULES = {  # baselines of several families
    "epoll_echo": "benchmarks.links.link_epoll",
    "queue_calls": "benchmarks.harness.queue_calls",
    "goal": "benchmarks.goals",
}
PEERS = {  # optional baselines: the interpreter of each, and a file that is there where it is installed
    "casty": (CASTY_PYTHON, CASTY_PYTHON),
    "dbos": (DBOS_PYTHON, DBOS_PYTHON.with_name("dbos")),
    "restate": (RESTATE_PYTHON, RESTATE_PYTHON.parents[1] / "node_modules/@restatedev"),
    "celery": (QUEUES_PYTHON, QUEUES_PYTHON.with_name("celery")),
    "procrastinate": (QUEUES_PYTHON, QUEUES_PYTHON.with_name("procrastinate")),
    "huey": (QUEUES_PYTHON, QUEUES_PYTHON.with_name("huey_consumer")),
    "dramatiq": (QUEUES_PYTHON, QUEUES_PYTHON.with_name("dramatiq")),
    "pgqueuer": (QUEUES_PYTHON, QUEUES_PYTHON.with_name("pgq")),
    "nats": (Path(sys.executable), Path(sys.executable).with_name("nats-server")),
}
PEERS |= dict.fromkeys(("jetstream", "jetstream_default"), PEERS["nats"])
NEEDS: dict[str, tuple[Callable[[str], object], str]] = {  # of some rows: what finds it, and how to get it
    "initdb": (postgres_program, "on Debian: apt-get install postgresql"),
    "uvloop": (importlib.util.find_spec, "pip install uvloop"),
    "Linux": (lambda name: platform.system() == name, "they read the CPU clocks of other processes"),
}
SYSTEM_PEERS: dict[str, tuple[Callable[[], object], str]] = {  # likewise, of baselines that no file shows
    "zenoh": (lambda: importlib.util.find_spec("zenoh"), "make bench-peers"),
    "iceoryx2": (lambda: importlib.util.find_spec("iceoryx2"), "make bench-peers"),
    "redis": (
        lambda: shutil.which("redis-server") and importlib.util.find_spec("hiredis"),
        "make bench-peers, and on Debian: apt-get install redis-server",
    ),
    "celery": (lambda: shutil.which("redis-server"), "on Debian: apt-get install redis-server"),
    "beam_tls": (
        lambda: shutil.which("openssl") and beam.has_tls(ANSWER_S_MAX),
        "on Debian: apt-get install erlang-ssl openssl",
    ),
}
SYSTEM_PEERS["redis_default"] = SYSTEM_PEERS["redis"]
SYSTEM_PEERS["dramatiq"] = SYSTEM_PEERS["celery"]
Row = dict[str, Any]
Rounds = dict[str, dict[str, list[float]]]  # contender -> figure -> one value per round


@dataclass(frozen=True, slots=True)
class Baselines:
    """Where the baselines are that are not Python modules of this checkout."""

    beam_folder: Path  # compiled Erlang
    other: Path | None  # another checkout, which is then the only baseline
    missing: Collection[str]  # baselines that are not installed
    timeout_s: float  # for each answer
    subject: Path | None  # another checkout that is measured in place of this one

    def names_of(self, measure: Measure) -> list[str]:
        if self.other is not None:
            return [OTHER]
        return [name for name in measure.baselines if name not in self.missing]

    def start(self, family: str, name: str) -> ContenderProcess:
        timeout_s = self.timeout_s * TIMEOUT_FACTORS.get(family, 1)
        if name == "beam":
            command = [sys.executable, "-m", "benchmarks.harness.beam", family, str(self.beam_folder)]
            return ContenderProcess(command, timeout_s)
        module = SHARED_MODULES.get(name) or MODULES[family, OURS if name == OTHER else name]
        if name in PEERS:
            return ContenderProcess([str(PEERS[name][0]), "-m", module], timeout_s)
        checkout = self.other if name == OTHER else self.subject
        if checkout is None or name in SHARED_MODULES:
            return ContenderProcess([sys.executable, "-m", module], timeout_s)
        # The subject also runs the baselines of its family, since many are zmqcluster with other settings.
        command = releases.command_in(checkout, module)
        if command is not None:
            return ContenderProcess(command, timeout_s, checkout)
        if name in (OURS, OTHER):
            raise SystemExit(f"{checkout} has no module {module}")
        return ContenderProcess([sys.executable, "-m", module], timeout_s)


def request_of(measure: Measure, name: str) -> str:
    if name in (OURS, OTHER):
        return measure.request
    request = measure.figure_of_baseline(measure.request)
    return f"{request} batched" if name == "zmq_blocking_batched" else request


class Contenders:
    """The running contenders of a family. One that fails is ended at once, and the next row starts another."""

    def __init__(self, family: str, baselines: Baselines) -> None:
        self._family, self._baselines = family, baselines
        self._running: dict[str, ContenderProcess] = {}

    def __enter__(self) -> Contenders:
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        with contextlib.ExitStack() as stack:
            for contender in self._running.values():
                stack.callback(contender.close, is_graceful=error is None)

    def start(self, names: Iterable[str]) -> None:
        for name in names:
            if name not in self._running:
                self._running[name] = self._baselines.start(self._family, name)

    def ask(self, measure: Measure, name: str) -> dict[str, float] | None:
        """Return the figures by their names in ``measure``; of a contender that fails None, and print why."""
        own = {each: each if name in (OURS, OTHER) else measure.figure_of_baseline(each) for each in measure.figures()}
        contender = self._running[name]
        try:
            figures = contender.ask(request_of(measure, name), own.values())
            if name != OURS and min(figures.values()) <= 0:
                raise ContenderError(f"answered {min(figures.values())}, which gives no ratio")
        except ContenderError as problem:
            line = f"{measure.request}: {name} {'FAILED' if name == OURS else 'is left out'}: it {problem}"
            print(line, *contender.last_lines(), sep="\n    ", flush=True)
            self._running.pop(name).close(is_graceful=False)
            return None
        return {figure: figures[own[figure]] for figure in own}


@dataclass(frozen=True, slots=True)
class Pace:
    """How often a row is measured: ``rounds_count`` times, or until it has taken ``row_s``.

    A careful pace gives slow rows the time that the plan asks for, and more rounds to those that the README quotes.
    It also goes on for up to CONFIRMING_ROW_S with a row that misses a floor, so that a slow moment is no regression.
    """

    rounds_count: int
    row_s: float
    is_careful: bool = True

    def rounds_for(self, measure: Measure) -> int:
        is_quoted = not QUOTED.isdisjoint(measure.figures())
        return QUOTED_ROUNDS_COUNT if self.is_careful and is_quoted else self.rounds_count

    def seconds_for(self, measure: Measure) -> float:
        return max(self.row_s, measure.row_s) if self.is_careful else self.row_s

    def wants_more(self, measure: Measure, found: Rounds, began_s: float) -> bool:
        if not found:
            return False
        count = len(found[OURS][measure.figures()[0]])
        taken_s = time.monotonic() - began_s
        if count == 0 or (count < self.rounds_for(measure) and taken_s <= self.seconds_for(measure)):
            return True
        if not self.is_careful or taken_s > CONFIRMING_ROW_S or count >= CONFIRMING_ROUNDS_COUNT:
            return False
        return any(verdict(FLOORS, row) is False for row in rows_of(measure, found, {}))


GLANCE = Pace(rounds_count=3, row_s=3.0, is_careful=False)  # for headline rows that are neither recorded nor judged


def verdict(limits: dict[Pair, float], row: Row) -> bool | None:
    return holds(limits, row["name"], row["baseline_name"], row["ratio"])


def measure_rounds(measure: Measure, names: list[str], contenders: Contenders, pace: Pace) -> Rounds:
    """Ask the contenders in turn; return the rounds of those that never failed.

    The first round warms up and does not count, unless it takes all the time of the row.
    """
    contenders.start(names)
    began_s = time.monotonic()
    found = ask_all(measure, contenders, no_rounds(measure, names))
    if time.monotonic() - began_s <= pace.seconds_for(measure):
        found, began_s = no_rounds(measure, found), time.monotonic()
    while pace.wants_more(measure, found, began_s):
        ask_all(measure, contenders, found)
    return found


def measure_fresh(measure: Measure, names: list[str], baselines: Baselines, pace: Pace) -> Rounds:
    """As ``measure_rounds`` with new processes in each round, in which nothing needs to warm up."""
    found, began_s = no_rounds(measure, names), time.monotonic()
    while pace.wants_more(measure, found, began_s):
        with Contenders(measure.request.split(".")[0], baselines) as contenders:
            contenders.start(found)
            ask_all(measure, contenders, found)
    return found


def no_rounds(measure: Measure, names: Iterable[str]) -> Rounds:
    return {name: {figure: [] for figure in measure.figures()} for name in names}


def ask_all(measure: Measure, contenders: Contenders, found: Rounds) -> Rounds:
    """Add a round to ``found``. A baseline that fails leaves it with its earlier rounds; with zmqcluster all do."""
    for name in list(found):
        figures = contenders.ask(measure, name)
        if figures is not None:
            for figure, value in figures.items():
                found[name][figure].append(value)
        elif name == OURS:
            found.clear()
            break
        else:
            del found[name]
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
                    "unit": measure.unit_of(figure),
                    "baseline_name": name,
                    "baseline": baseline,
                    "ratio": value / baseline,
                    "runs": len(rounds[OURS][figure]),
                    "python": platform.python_version(),
                    "versions": versions,
                }
            )
    order = [OURS, OTHER, *measure.baselines]
    return sorted(rows, key=lambda row: (measure.figures().index(row["name"]), order.index(row["baseline_name"])))


@dataclass(slots=True)
class Tally:
    """How the rows did against their floors, or against their goals."""

    limits: dict[Pair, float]
    held_count: int = 0
    missed: list[str] = field(default_factory=list)

    def add(self, row: Row) -> None:
        is_held = verdict(self.limits, row)
        if is_held:
            self.held_count += 1
        elif is_held is not None:
            limit = self.limits[row["name"], row["baseline_name"]]
            self.missed.append(f"{row['name']} against {row['baseline_name']}: {row['ratio']:.3g}, not {limit:.3g}")

    def lines(self, claim: str) -> list[str]:
        all_count = self.held_count + len(self.missed)
        return [f"{self.held_count} of {all_count} {claim}{', but not' if self.missed else ''}", *self.missed]


@dataclass(slots=True)
class Summary:
    """Which floors hold, which goals are met, and what could not be measured."""

    floors: Tally = field(default_factory=lambda: Tally(FLOORS))
    goals: Tally = field(default_factory=lambda: Tally(GOALS))
    left_out: list[str] = field(default_factory=list)  # baselines that failed, with their rows
    failed: list[str] = field(default_factory=list)  # rows in which zmqcluster did
    round_ratios: dict[Pair, list[float]] = field(default_factory=dict)

    def add(self, row: Row, rounds: Rounds) -> None:
        self.floors.add(row)
        self.goals.add(row)
        figure = row["name"]
        baseline = row["baseline_name"]
        values = zip(rounds[OURS][figure], rounds[baseline][figure], strict=True)
        self.round_ratios[figure, baseline] = [ours / theirs for ours, theirs in values]

    def text(self, *, with_limits: bool) -> str:
        parts = [self.goals.lines("goals are met"), self.floors.lines("floors hold")] if with_limits else []
        parts += [["left out, because the baseline failed", *self.left_out]] if self.left_out else []
        parts += [["zmqcluster FAILED in", *self.failed]] if self.failed else []
        return "\n".join(map("\n  ".join, parts))


def print_figure(name: str, value: float, unit: str, rows: list[Row]) -> None:
    """Print our figure, and below it that of each baseline, with the side that is better."""
    direction = f"{'higher' if is_rate(name) else 'lower'} is better"
    print(f"{name} ({', '.join(filter(None, [figure_title(name), direction]))})")
    print(f"  {OURS:33}{rounded(value):>11} {unit}{'' if rows else '  no baseline'}")
    for row in rows:
        baseline = row["baseline_name"]
        if baseline == "goal":
            continue
        line = f"  {baseline_title(name, baseline):33}{shown_baseline(row):>11}"
        if baseline != "queue_calls":  # which does other work, so neither side is better
            line += f" {unit}  zmqcluster is {comparison(row)} (ratio {row['ratio']:.3g})"
        print(line)


def versions_here() -> dict[str, str]:
    installed = {each.name: each.version for each in importlib.metadata.distributions()}
    return {"zmqcluster": zc.__version__, **{name: installed[name] for name in PACKAGES if name in installed}}


def prepare_beam(folder: Path, timeout_s: float) -> str | None:
    """Return the release of OTP; None, with a line, where there is no Erlang that works."""
    if shutil.which("erl") is None:
        print("no erl on the PATH: the rows against beam are left out (on Debian: apt-get install erlang-base)")
        return None
    try:
        return beam.prepare(folder, timeout_s)
    except subprocess.SubprocessError as problem:
        print(f"the rows against beam are left out: {problem}", *(problem.output or "").splitlines(), sep="\n    ")
        return None


def built_checkout(text: str) -> Path:
    if not Path(text, ".venv/bin/python").exists():
        raise argparse.ArgumentTypeError(f"{text} is no checkout that was built: run `make build` there")
    return Path(text).resolve()


def positive_count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return int(text)


def seconds(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return float(text)


def add_timeout(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--timeout", type=seconds, default=ANSWER_S_MAX, help="seconds for each answer (%(default)g)")


def refuse_quick_record(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    if options.record and os.environ.get("BENCH_QUICK") == "1":
        parser.error("the figures of BENCH_QUICK=1 say nothing about speed, so --record does not write them")


def selects(word: str, measure: Measure) -> bool:
    """A word of ``--only`` is the name of a group, or the beginning of a request."""
    return measure.request in GROUPS[word] if word in GROUPS else measure.request.startswith(word)


def chosen_measures(
    parser: argparse.ArgumentParser, words: list[str] | None, requests_of_other: Collection[str] | None
) -> list[Measure]:
    """Return the measures that one of ``words`` selects, or all; with another checkout, only those that it has."""
    known = [each for each in MEASURES if requests_of_other is None or each.request in requests_of_other]
    for word in words or ():
        if not any(selects(word, each) for each in known):
            where = "" if requests_of_other is None else " in both checkouts"
            parser.error(f"no row{where} begins with {word}: --list shows them")
    return [each for each in known if not words or any(selects(word, each) for word in words)]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.run", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--all", action="store_true", help="measure the whole plan, not only the headline rows")
    parser.add_argument("--only", nargs="+", help="measure the rows that begin with one of these, or main_bus")
    parser.add_argument("--list", action="store_true", help="list all rows, or those of --only, and measure nothing")
    parser.add_argument("--record", action="store_true", help="write the measured rows, and the tables that quote them")
    parser.add_argument("--rounds", type=positive_count, help="of each row; by default 3 or 5")
    parser.add_argument("--check", action="store_true", help="list missed goals and floors; exit 1 for a floor")
    parser.add_argument("--against", type=built_checkout, metavar="FOLDER", help="compare with another checkout alone")
    add_timeout(parser)
    options = parser.parse_args(arguments)
    refuse_quick_record(parser, options)
    release, requests = releases.describe(options.against) if options.against else ("", None)
    measures = chosen_measures(parser, options.only, requests)
    if options.list:
        print(*(f"{each.request:34}{heading(each.request)}" for each in measures), sep="\n")
        return 0
    is_headlines = not options.all and not options.only
    if is_headlines:
        measures = [each for request in HEADLINES for each in measures if each.request == request]

    rows, summary = measure_run(measures, pace_of(options, is_headlines), options.timeout, other=options.against)
    if is_headlines:
        print("\nThese are the headline rows. `make bench-all` measures all, and benchmarks/README.md explains them.")
    if options.against is None:
        print(totals_text(rows))
    print(summary.text(with_limits=options.check))
    if options.check and summary.floors.missed:
        print("A busy machine misses floors too. To be sure, compare these rows with a release: see --against.")
    if options.record:
        if options.against is None:
            record(measures, rows)
        else:
            releases.record_costs(release, rows)
        write_pages()
    return 1 if summary.failed or (options.check and summary.floors.missed) else 0


def pace_of(options: argparse.Namespace, is_headlines: bool) -> Pace:
    if options.rounds is not None:
        return Pace(options.rounds, math.inf, is_careful=False)
    if is_headlines and not (options.record or options.check or options.against):
        return GLANCE
    return Pace(ROUNDS_COUNT, ROW_S, is_careful=os.environ.get("BENCH_QUICK") != "1")


def record(measures: list[Measure], rows: list[Row]) -> None:
    """Replace all recorded rows of ``measures`` with ``rows``, so that no old figure hides one that has failed."""
    measured = {name for each in measures for name in each.figures()}
    rows = rows + [row for row in json.loads(OUTPUT.read_text(encoding="utf-8")) if row["name"] not in measured]
    ordered = [row for each in MEASURES for name in each.figures() for row in rows if row["name"] == name]
    write_records(OUTPUT, ordered)


def write_records(path: Path, records: list[Row]) -> None:
    """Write a JSON array with one record on each line."""
    path.write_text("[\n" + ",\n".join(map(json.dumps, records)) + "\n]\n", encoding="utf-8")
    print(f"written to {path.relative_to(path.parents[1])}")


def runnable(measures: list[Measure]) -> list[Measure]:
    """Return the measures that have what they need on this machine, and print what the others lack."""
    needs = {each.needs for each in measures}
    missing = [name for name, (find, _) in NEEDS.items() if name in needs and not find(name)]
    for name in missing:
        print(f"no {name} here: the rows that need it are left out ({NEEDS[name][1]})")
    return [each for each in measures if each.needs not in missing]


def measure_run(
    measures: list[Measure], pace: Pace, timeout_s: float, *, other: Path | None = None, subject: Path | None = None
) -> tuple[list[Row], Summary]:
    """Name the baselines that are not installed, then measure and print the rows against all others."""
    if warning := busy_host_warning():
        print(warning)
    measures = runnable(measures)
    wanted = {name for each in measures for name in each.baselines} if other is None else set()
    missing = [name for name, (_, program) in PEERS.items() if name in wanted and not program.exists()]
    if missing:
        print(f"not installed: the rows against {', '.join(missing)} are left out (make bench-peers installs them)")
    for name, (find, remedy) in SYSTEM_PEERS.items():
        if name in wanted and not find():
            missing.append(name)
            print(f"not installed: the rows against {name} are left out ({remedy})")
    versions = versions_here()
    with tempfile.TemporaryDirectory() as beam_folder:
        if "beam" in wanted and (release := prepare_beam(Path(beam_folder), timeout_s)) is not None:
            versions["otp"] = release
        else:
            missing.append("beam")
        return measure_all(measures, Baselines(Path(beam_folder), other, missing, timeout_s, subject), pace, versions)


def measure_each(
    measures: list[Measure], baselines: Baselines, pace: Pace
) -> Generator[tuple[Measure, Rounds]]:
    """Announce and measure the rows. Those of a family share one set of processes, unless they need fresh ones."""
    numbers = itertools.count(1)
    began_s = time.monotonic()
    for family in dict.fromkeys(each.request.split(".")[0] for each in measures):
        own = [each for each in measures if each.request.startswith(f"{family}.")]
        with Contenders(family, baselines) as contenders:
            contenders.start(name for each in own if not each.fresh for name in (OURS, *baselines.names_of(each)))
            for measure in own:
                title = heading(measure.request)
                print(f"\n[{next(numbers)}/{len(measures)}, {time.monotonic() - began_s:.0f} s] {title}", flush=True)
                names = [OURS, *baselines.names_of(measure)]
                if measure.fresh:
                    yield measure, measure_fresh(measure, names, baselines, pace)
                else:
                    yield measure, measure_rounds(measure, names, contenders, pace)


def measure_all(
    measures: list[Measure], baselines: Baselines, pace: Pace, versions: dict[str, str]
) -> tuple[list[Row], Summary]:
    """Measure and print the rows. Each gets the time that its measure took, with the set-up, and that of the run."""
    print("Each ratio is zmqcluster's figure divided by the other figure.")
    rows: list[Row] = []
    summary = Summary()
    began = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime())
    began_s = row_began_s = time.monotonic()
    with contextlib.closing(measure_each(measures, baselines, pace)) as measured:
        for measure, rounds in measured:
            took_s = round(time.monotonic() - row_began_s, 1)
            row_began_s = time.monotonic()
            if rounds:
                absent = [name for name in baselines.names_of(measure) if name not in rounds]
                summary.left_out += [f"{measure.request} against {name}" for name in absent]
                rows += [{**row, "took_s": took_s} for row in reported_rows(measure, rounds, versions, summary)]
            else:
                summary.failed.append(measure.request)
            print(f"took {took_s:.0f} s", flush=True)
    run = {"began": began, "took_s": round(time.monotonic() - began_s), "cores": os.cpu_count()}
    print(f"\nThe run took {run['took_s'] / 60:.1f} minutes.")
    return [{**row, "run": run} for row in rows], summary


def reported_rows(measure: Measure, rounds: Rounds, versions: dict[str, str], summary: Summary) -> list[Row]:
    """Print and judge the rows. A figure without any baseline is printed, but has no ratio to judge or to record."""
    rows = rows_of(measure, rounds, versions)
    for figure, values in rounds[OURS].items():
        own = [row for row in rows if row["name"] == figure]
        print_figure(figure, statistics.median(values), measure.unit_of(figure), own)
    for row in rows:
        summary.add(row, rounds)
    return rows


def until_interrupted(command: Callable[[list[str]], int], arguments: list[str]) -> int:
    """Return the exit code of a command. SIGTERM ends it as Ctrl-C does, so that its contenders end first."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        return command(arguments)
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
        return 130


if __name__ == "__main__":
    sys.exit(until_interrupted(main, sys.argv[1:]))
