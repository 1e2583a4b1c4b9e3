"""The runner of the benchmarks, on whichever Python and packages are here. No figure is judged.

The benchmarks run in processes of their own, because importing them fails on a development build.
"""

import asyncio
import os
import runpy
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.loops import eventually
from tests.support.repository import faulty_contender

ROOT = Path(__file__).parents[2]
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has subreapers")


def python(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "BENCH_QUICK": "1", **variables}
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, capture_output=True, text=True)


def run_with_fault(
    fault: str, folder: Path, name: str = "bare_loop", only: str = "local.burst"
) -> subprocess.CompletedProcess[str]:
    arguments = ("-m", faulty_contender.MODULE, name, "--rounds", "2", "--only", only)
    return python(*arguments, FAULT=fault, PIDS=str(folder / "pids"))


def survivors(folder: Path) -> list[str]:
    pids = (folder / "pids").read_text().split()
    assert pids
    return [pid for pid in pids if Path("/proc", pid).exists()]


def rows_of(ended: subprocess.CompletedProcess[str], name: str) -> list[str]:
    """Return the printed lines of a figure: ours, and one for each baseline."""
    return ended.stdout.partition(f"\n{name} (")[2].partition("\ntook ")[0].splitlines()[1:]


def test_one_row_then_it_is_printed_with_its_baselines_and_the_comparisons_are_summed_up() -> None:
    ended = python("-m", "benchmarks.run", "--only", "local.ping_pong", "--rounds", "1")
    assert ended.returncode == 0, ended.stderr
    rows = rows_of(ended, "local.ping_pong")
    assert "asyncio.Queue" in rows[1] and "the interpreter's limit" in rows[-1]
    assert f"Of {len(rows) - 2} comparisons with other products" in ended.stdout


@on_linux
@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("hang", "did not answer within 0.1 s"),
        ("exit", "ended with exit code 1\n    the peer is gone"),
        *((fault, "answered") for fault in faulty_contender.GARBAGE),
    ],
    ids=["hang", "exit", *faulty_contender.GARBAGE],
)
def test_baseline_that_fails_is_left_out_and_leaves_no_process(fault: str, reason: str, tmp_path: Path) -> None:
    """Its good round does not count either. A daemon that it has started holds its pipes."""
    ended = run_with_fault(fault, tmp_path)
    assert ended.returncode == 0, ended.stderr
    assert f"local.burst: bare_loop is left out: it {reason}" in ended.stdout
    assert [row.endswith("no baseline") for row in rows_of(ended, "local.burst")] == [True]
    assert "\nleft out, because the baseline failed\n  local.burst against bare_loop" in ended.stdout
    assert survivors(tmp_path) == []


@on_linux
def test_zmqcluster_fails_then_the_next_row_is_tried_and_the_run_fails(tmp_path: Path) -> None:
    ended = run_with_fault("exit", tmp_path, name="zmqcluster", only="local")
    assert (ended.returncode, ended.stderr) == (1, "")
    assert ended.stdout.endswith("zmqcluster FAILED in\n  local.burst\n  local.cast\n")
    assert len((tmp_path / "pids").read_text().splitlines()) == 2
    assert survivors(tmp_path) == []


@on_linux
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_interrupted_runner_ends_after_all_of_its_processes(name: str, tmp_path: Path) -> None:
    ended = run_with_fault(name, tmp_path)
    assert (ended.returncode, ended.stderr) == (130, "interrupted\n")
    assert survivors(tmp_path) == []


@on_linux
def test_killed_runner_leaves_no_process(tmp_path: Path) -> None:
    assert run_with_fault("SIGKILL", tmp_path).returncode == -signal.SIGKILL
    asyncio.run(eventually(lambda: not survivors(tmp_path), 60.0))


def test_erlang_that_does_not_compile_is_left_out(tmp_path: Path) -> None:
    for name in ("erl", "erlc"):
        (tmp_path / name).write_text("#!/bin/sh\necho too old\nexit 1\n")
        (tmp_path / name).chmod(0o755)
    ended = python("-m", "benchmarks.run", "--only", "local.spawn", "--rounds", "1", PATH=str(tmp_path))
    assert ended.returncode == 0, ended.stderr
    assert "the rows against beam are left out" in ended.stdout and "too old" in ended.stdout
    assert [row.split()[0] for row in rows_of(ended, "local.spawn")] == ["zmqcluster", "asyncio.Queue"]


LOST_ERLANG_PEER = """
import os, signal, sys
from pathlib import Path
from benchmarks.harness import beam
from benchmarks.harness.contender_process import ContenderProcess

folder, family, request = sys.argv[1:]
beam.prepare(Path(folder), 100.0)
contender = ContenderProcess([sys.executable, "-m", "benchmarks.harness.beam", family, folder], 100.0)
print(*contender.ask(request, [request]))

def children(pid):
    return Path(f"/proc/{pid}/task/{pid}/children").read_text().split()

(wrapper,) = children(contender._reaper.pid)
peer = next(pid for pid in children(wrapper) if "-noinput" in Path(f"/proc/{pid}/cmdline").read_text())
os.kill(int(peer), signal.SIGKILL)
print(contender.ask(request, [request]))
"""


@on_linux
@pytest.mark.skipif(shutil.which("erl") is None, reason="no Erlang is installed")
@pytest.mark.parametrize(("family", "name"), [("link", "link.call_100"), ("strong", "strong.register_p50_ms")])
@pytest.mark.always
def test_erlang_gives_no_figure_after_it_has_lost_a_peer(family: str, name: str, tmp_path: Path) -> None:
    ended = python("-c", LOST_ERLANG_PEER, str(tmp_path), family, name)
    assert ended.stdout == f"{name}\n", ended.stderr
    assert "ContenderError: ended with exit code 1" in ended.stderr


LOST_PEER = """
from benchmarks.harness import contender, peer

with peer.running_peer("platform"):
    peer._needed[0].wait()
    contender.answer({"copies.change": 1.0})
"""


def test_contender_gives_no_figure_after_it_has_lost_a_peer() -> None:
    ended = python("-c", LOST_PEER)
    assert ended.stdout == "" and "RuntimeError: a peer has ended" in ended.stderr


LOSSY_PUBLISHER = """
from benchmarks.messages import ours

def requests():
    yield "pubsub.broadcast"
    del ours.BATCH[500]
    yield "pubsub.broadcast"

ours.row(ours.broadcasts, "topic")(requests())
"""


def test_pubsub_row_gives_no_figure_once_a_message_is_missing(tmp_path: Path) -> None:
    ended = python("-c", LOSSY_PUBLISHER, TMPDIR=str(tmp_path))
    assert ended.stdout.count("pubsub.broadcast ") == 1, ended.stderr
    assert ended.returncode != 0 and "a batch has 1000 messages, but 999 came" in ended.stderr


ROUNDS_OF_A_SHAPE = """
import sys
from benchmarks.plan import MEASURES
from benchmarks.bus import driver, bus_ours

planned = {each.request: each.figures() for each in MEASURES if each.request.startswith("bus.")}
assert planned.keys() == {f"bus.{name}" for name in driver.SHAPES}
request = f"bus.{sys.argv[1]}"
shape = driver.replace(driver.SHAPES[sys.argv[1]], bursts_count=2)
with driver.running_system(bus_ours.LIBRARY, shape) as system:
    rounds = driver.ROUNDS[shape.load](system)
    for _ in range(2):
        assert tuple(f"{request}_{name}" for name in next(rounds)) == planned[request]
    print(len(system.programs), "programs")
    system.programs[0].kill()
    system.programs[0].wait()
    print(next(rounds))
"""


@on_linux
@pytest.mark.parametrize("name", ["bursts", "tcp_request_100"])
def test_shape_keeps_its_programs_for_all_rounds_and_has_no_figure_without_one(name: str) -> None:
    ended = python("-c", ROUNDS_OF_A_SHAPE, name)
    assert ended.stdout == "2 programs\n", ended.stderr
    assert "RuntimeError: a program has ended" in ended.stderr


COUNTED_BURSTS = """
import sys
from benchmarks.bus import roles

shape = roles.Shape("bursts", bursts_count=2, burst_size=3, is_latest=sys.argv[1] == "latest")
source = roles.endless_bursts(shape)
take = roles.new_counter(shape)
for value in [*next(source), *next(source), *next(source)[:1]][int(sys.argv[2]) :]:
    take(value)
"""


@pytest.mark.parametrize(
    ("mode", "lost_count", "is_reported"),
    [("all", 0, True), ("all", 1, False), ("latest", 5, True), ("latest", 6, False)],
)
def test_shape_reports_its_bursts_only_if_the_due_messages_came(mode: str, lost_count: int, is_reported: bool) -> None:
    ended = python("-c", COUNTED_BURSTS, mode, str(lost_count))
    assert ended.stdout.count("\n") == is_reported, ended.stderr


def test_baselines_without_their_programs_are_named_and_left_out(tmp_path: Path) -> None:
    program = """
from benchmarks.plan import TIME, Measure
from benchmarks.run import Pace, measure_run

measure = Measure("codec.payment_us", TIME, "us", ("redis", "msgspec", "beam_tls"))
rows, summary = measure_run([measure], Pace(1, 0.0, is_careful=False), 60.0)
print([row["baseline_name"] for row in rows], summary.left_out)
"""
    ended = python("-c", program, PATH=str(tmp_path))
    assert ended.stdout.endswith("['msgspec'] []\n"), ended.stdout + ended.stderr
    for name in ("redis", "beam_tls"):
        assert f"not installed: the rows against {name} are left out" in ended.stdout


PLAN = """
from benchmarks.goals import FIXED_GOALS, MACHINE_GOALS
from benchmarks.plan import FLOORS, GOALS, HEADLINES, MEASURES

units = {(name, baseline): each.unit for each in MEASURES for name in each.figures() for baseline in each.baselines}
assert FLOORS.keys() <= units.keys(), FLOORS.keys() - units.keys()
assert GOALS.keys() <= units.keys(), GOALS.keys() - units.keys()
assert set(HEADLINES) <= {each.request for each in MEASURES}
assert {pair for pair in units if pair[1] == "queue_calls"} <= FLOORS.keys() | GOALS.keys()
assert {name for name, baseline in units if baseline == "goal"} == FIXED_GOALS.keys()
timeless = ("x", "leases", "grants", "MB")
portable = FIXED_GOALS.keys() - MACHINE_GOALS.keys()
print(*sorted(f"{name} {units[name, 'goal']}" for name in portable if units[name, "goal"] not in timeless))
"""


def test_only_the_goals_for_one_machine_are_absolute_speeds() -> None:
    """How often an idle node sends depends on its timers alone, and its CPU is far below the goal.

    The goals of routing are stated for a link of a fixed rate or delay.
    """
    ended = python("-c", PLAN)
    exceptions = (
        "jobs.waiting_cpu % of a core names.idle_bytes bytes/s "
        "routing.age_later_ms ms routing.age_ms ms routing.listeners round trips "
        "strong.idle_messages messages/s\n"
    )
    assert ended.stdout == exceptions, ended.stderr


@on_linux
def test_part_of_the_scale_benchmark_prints_its_goals_and_writes_nothing() -> None:
    ended = python("-m", "benchmarks.scale", "--only", "worker", "--workers", "1000")
    assert ended.returncode == 0, ended.stderr
    [row] = [line for line in ended.stdout.splitlines() if line.startswith("worker.bytes_on_its_node ")]
    assert "at most 1,500" in row
    assert "of 2 goals hold" in ended.stdout and "written to" not in ended.stdout


def test_slow_row_gets_more_rounds_for_a_while_if_it_misses_its_floor() -> None:
    program = """
import time
from benchmarks.plan import FLOORS, KINDS, RATE, Measure
from benchmarks.run import OURS, Pace

FLOORS["row", "goal"] = 1
KINDS["row"] = RATE
for value, taken_s in [(0.9, 10), (1.1, 10), (0.9, 100)]:
    found = {OURS: {"row": [value]}, "goal": {"row": [1]}}
    print(Pace(5, 4).wants_more(Measure("row", RATE, "x", ("goal",)), found, time.monotonic() - taken_s))
"""
    ended = python("-c", program)
    assert ended.stdout.split() == ["True", "False", "False"], ended.stderr


def test_a_misspelt_row_beside_a_known_one_is_refused() -> None:
    ended = python("-m", "benchmarks.run", "--only", "local.call", "lnik")
    assert ended.returncode == 2 and "no row begins with lnik" in ended.stderr


def test_lower_rates_and_longer_times_than_those_of_a_release_are_listed(tmp_path: Path) -> None:
    program = """
import json, pathlib, sys
from benchmarks.figures import release_table
from benchmarks.harness.releases import record_costs

path = pathlib.Path(sys.argv[1])
path.write_text("{}")
for name, ratio in [("local.call", 0.8), ("local.cast", 2), ("start.import_ms", 1.1)]:
    record_costs("0.2.0", [{"name": name, "ratio": ratio, "runs": 5, "versions": {"zmqcluster": "0.3.0"}}], path)
print(release_table(json.loads(path.read_text())))
"""
    ended = python("-c", program, str(tmp_path / "releases.json"))
    assert "| 0.3.0 | 0.2.0 | 3 | 1.10 | `local.call` 1.25, `start.import_ms` 1.10 |" in ended.stdout, ended.stderr


def test_outcome_of_a_cut_counts_each_fault_and_waits_for_the_last_straggler() -> None:
    """Of one message a second, 3 and 4 are lost, 2 comes twice, and 5 only after the first fresh one, which is 7."""
    module = runpy.run_path(str(ROOT / "benchmarks/cuts/outcome.py"))
    logged = [(1, 1.0), (2, 6.5), (2, 6.5), (6, 6.5), (7, 7.0), (5, 7.5), (8, 8.0)]
    arrivals = [module["Arrival"](*each) for each in logged]
    outcome = module["outcome_of"](arrivals, notices=[0, 2], rate=1, began_s=1.5, healed_s=5.5)
    assert outcome._asdict() == {
        "lasted_s": 4.0,
        "lost_count": 2,
        "notices_count": 2,
        "told_count": 2,
        "duplicates_count": 1,
        "reordered_count": 1,
        "catch_up_s": 2.0,
    }
