"""Floors, goals and recording of the benchmarks. Nothing is timed: scripted contenders answer, in a copy."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
CHART = "docs/images/bus-comparison.svg"
SCRIPTED = ("-m", "tests.support.repository.scripted_benchmarks")


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    shutil.copytree(ROOT / "benchmarks", tmp_path / "benchmarks", ignore=shutil.ignore_patterns("__pycache__", "local"))
    shutil.copy(ROOT / "README.md", tmp_path)
    (tmp_path / CHART).parent.mkdir(parents=True)
    shutil.copy(ROOT / CHART, tmp_path / CHART)
    return tmp_path


@pytest.fixture
def release(tmp_path_factory: pytest.TempPathFactory) -> str:
    """A checkout that says it is 0.3.0, and has three rows and two modules."""
    folder = tmp_path_factory.mktemp("release")
    program = folder / ".venv/bin/python"
    program.parent.mkdir(parents=True)
    program.write_text("#!/bin/sh\necho 0.3.0 local.call detect.kill9_ms jobs.repair\n")
    program.chmod(0o755)
    (folder / "benchmarks/node").mkdir(parents=True)
    for name in ("local_ours", "local_queue"):
        (folder / f"benchmarks/node/{name}.py").touch()
    return str(folder)


def python(copy: Path, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "BENCH_QUICK": "0", **variables}
    return subprocess.run([sys.executable, *arguments], cwd=copy, env=environment, capture_output=True, text=True)


def changed_files(copy: Path) -> set[str]:
    files = [path.relative_to(copy) for path in copy.rglob("*") if path.is_file() and path.suffix != ".pyc"]
    return {str(path) for path in files if (copy / path).read_bytes() != (ROOT / path).read_bytes()}


def floors_in(folder: Path) -> dict[tuple[str, str], float]:
    entries = json.loads((folder / "benchmarks/floors.json").read_text(encoding="utf-8"))
    return {(each["name"], each["baseline"]): each["floor"] for each in entries}


def test_healthy_build_holds_all_floors_while_it_misses_goals_and_writes_nothing(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", "--all", "--check")
    count = len(floors_in(copy))
    assert (ended.returncode, ended.stderr) == (0, "")
    assert ended.stdout.endswith(f"\n{count} of {count} floors hold\n")
    assert "goals are met, but not\n" in ended.stdout
    assert changed_files(copy) == set()


@pytest.mark.always
def test_planted_slowdown_misses_the_floors_of_rates_times_and_sizes(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", "--all", "--check", SLOWDOWN="2.4")
    assert (ended.returncode, ended.stderr) == (1, "")
    assert f"\n0 of {len(floors_in(copy))} floors hold, but not\n" in ended.stdout


@pytest.mark.parametrize(
    ("arguments", "variables", "exit_code", "is_missed"),
    [
        pytest.param(["--check"], {"SLOWDOWN": "1.5"}, 1, True, id="slower"),
        pytest.param([], {"SLOWDOWN": "1.5"}, 0, False, id="slower_without_check"),
        pytest.param(["--check"], {"SLOWDOWN": "0.1"}, 0, False, id="faster"),
        pytest.param(["--check"], {"SLOWDOWN": "3", "SLOW_ANSWERS": "6"}, 0, False, id="slow_moment"),
    ],
)
def test_only_a_lasting_slowdown_fails_the_check(
    copy: Path, arguments: list[str], variables: dict[str, str], exit_code: int, is_missed: bool
) -> None:
    ended = python(copy, *SCRIPTED, "run", *arguments, **variables)
    assert (ended.returncode, ended.stderr) == (exit_code, "")
    assert ("floors hold, but not" in ended.stdout) == is_missed


def test_headline_rows_show_progress_and_name_the_baselines_that_are_absent(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", ABSENT="beam nats zenoh restate initdb")
    assert (ended.returncode, ended.stderr) == (0, "")
    steps = re.findall(r"(?m)^\[(\d+)/(\d+),", ended.stdout)
    assert 8 <= len(steps) <= 12
    assert steps == [(str(number + 1), str(len(steps))) for number in range(len(steps))]
    assert "The Bus: " in re.findall(r"(?m)^\[1/.*", ended.stdout)[0]
    assert "the rows against nats are left out" in ended.stdout
    assert "the rows against zenoh are left out (make bench-peers)" in ended.stdout
    assert "restate" not in ended.stdout and "initdb" not in ended.stdout
    assert changed_files(copy) == set()


def test_each_main_shape_is_compared_with_pyzmq_without_the_optional_peers(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", "--only", "main_bus", ABSENT="nats zenoh")
    rows = re.split(r"(?m)^\[\d+/\d+,", ended.stdout)[1:]
    assert [" pyzmq " in row for row in rows] == [True] * 15, ended.stdout + ended.stderr


@pytest.mark.parametrize(("slowdown", "side", "score"), [("100", "worse", "loses 2"), ("0.01", "better", "wins 2")])
def test_run_says_which_side_is_better_for_rates_and_sizes(copy: Path, slowdown: str, side: str, score: str) -> None:
    rows = ("local.spawn", "local.memory_server", "mesh", "routing.listeners")
    ended = python(copy, *SCRIPTED, "run", "--only", *rows, ABSENT="beam", SLOWDOWN=slowdown)
    assert re.findall(r"(?m)^  asyncio.Queue .* zmqcluster is \S+x (\w+)", ended.stdout) == [side, side]
    assert re.search(r"mesh.20_ms \(lower is better\)\n  zmqcluster +\S+ ms  no baseline\n", ended.stdout)
    assert score in ended.stdout
    assert not re.search("floor|goal", ended.stdout, re.IGNORECASE)


def test_record_writes_the_measured_rows_and_their_tables_and_keeps_the_others(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", "--only", "genserver.call_100", "--record", SLOWDOWN="100")
    assert (ended.returncode, ended.stderr) == (0, "")
    assert changed_files(copy) == {"README.md", "benchmarks/RESULTS.md", "benchmarks/latest.json"}
    before, after = (json.loads((folder / "benchmarks/latest.json").read_text()) for folder in (ROOT, copy))
    assert [new["name"] for old, new in zip(before, after, strict=True) if old != new] == ["genserver.call_100"]
    floor = floors_in(copy)["genserver.call_100", "beam_tls"]
    table = (copy / "benchmarks/RESULTS.md").read_text(encoding="utf-8")
    assert f"| floor: at least {floor:g} |" in table
    assert re.search(r"`genserver.call_100`\) \| \S+ calls/s ↑ \| \S+ \(\*\*we are \d+x worse\*\*\)", table)


def test_list_describes_the_selected_rows_and_measures_nothing(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", "--list", "--only", "bus.flood")
    assert re.findall(r"(?m)^\S+", ended.stdout) == ["bus.flood", "bus.flood_dicts", "bus.flood_bytes"]
    assert "The Bus: Dicts at full speed" in ended.stdout


def test_quick_run_is_not_recorded(copy: Path) -> None:
    ended = python(copy, *SCRIPTED, "run", "--record", BENCH_QUICK="1")
    assert ended.returncode == 2 and "Traceback" not in ended.stderr
    assert changed_files(copy) == set()


def test_whole_run_replaces_all_figures_and_shows_those_that_have_failed(copy: Path) -> None:
    variables = {"FAILING": "bus.steady", "ABSENT": "casty", "SLOWDOWN": "0.9"}
    ended = python(copy, *SCRIPTED, "run", "--all", "--check", "--record", **variables)
    assert (ended.returncode, ended.stderr) == (1, "")
    assert "The run took" in ended.stdout and "zmqcluster FAILED in\n  bus.steady\n" in ended.stdout
    assert changed_files(copy) == {"README.md", CHART, "benchmarks/RESULTS.md", "benchmarks/latest.json"}
    results = (copy / "benchmarks/RESULTS.md").read_text(encoding="utf-8")
    assert re.search(r"\n\n(\d+) of the \1 recorded ratios .* took [\d.]+ minutes\.\n\n", results)
    failed = set(re.findall(r"`(\S+)`\) \| \*\*no figure", results)) - {"workers.call_task"}  # whose only peer is casty
    assert failed == {"bus.steady_cpu_us", "bus.steady_p50_us", "bus.steady_p99_us"}
    assert re.search(r"`local.call`\) \| \d.* \*\*no figure", results)
    assert "Steady single messages" in (copy / CHART).read_text(encoding="utf-8").partition("Not measured")[2]


def test_check_names_a_chart_that_is_out_of_date(copy: Path) -> None:
    (copy / CHART).write_text("<svg/>")
    ended = python(copy, "benchmarks/figures.py", "--check")
    assert ended.returncode == 1 and ended.stderr.startswith(f"{CHART}: not the recorded figures")


def test_floors_are_set_anew_for_the_rows_of_a_release_only_with_record(copy: Path, release: str) -> None:
    ended = python(copy, *SCRIPTED, "floors", release, SLOWDOWN="10")
    assert "floor of local.call against beam" in ended.stdout, ended.stderr
    assert changed_files(copy) == set()

    ended = python(copy, *SCRIPTED, "floors", release, "--record", SLOWDOWN="10")
    assert changed_files(copy) - {"benchmarks/RESULTS.md"} == {"benchmarks/floors.json"}, ended.stderr
    before = floors_in(ROOT)
    changed = {name for (name, baseline), floor in floors_in(copy).items() if floor != before[name, baseline]}
    assert changed == {"local.call", "detect.kill9_ms", "jobs.repair"}
    assert python(copy, "benchmarks/figures.py", "--check").returncode == 0


def test_one_run_gives_new_rows_their_figures_and_floors_also_if_another_row_fails(copy: Path) -> None:
    """The first round that counts is 1.2 times as slow as the others."""
    program = copy / ".venv/bin/python"
    program.parent.mkdir(parents=True)
    program.write_text("#!/bin/sh\necho 0.4.0 bus.request_100 bus.idle\n")
    program.chmod(0o755)
    for name in ("floors", "latest"):
        (copy / f"benchmarks/{name}.json").write_text("[]")
    arguments = ("floors", ".", "--new", "--record", "--only", "bus")
    ended = python(copy, *SCRIPTED, *arguments, ABSENT="zenoh", FAILING="bus.idle", SLOWDOWN="1.2", SLOW_ANSWERS="2")
    assert (ended.returncode, ended.stderr) == (1, "")
    table = (copy / "benchmarks/RESULTS.md").read_text(encoding="utf-8")
    recorded = re.findall(r"(?m)`bus.request_100_(\w+)`\) \| 1 .* \| 5 \|$", table)
    assert recorded == ["rate", "cpu_us", "p50_us", "p99_us"]
    assert {name: floor for (name, baseline), floor in floors_in(copy).items() if baseline == "nats"} == {
        "bus.request_100_rate": 0.625,
        "bus.request_100_cpu_us": 1.6,
        "bus.request_100_p50_us": 1.6,
    }


def test_new_rows_of_another_checkout_are_refused(copy: Path, release: str) -> None:
    ended = python(copy, *SCRIPTED, "floors", release, "--new", "--record", "--only", "local")
    assert ended.returncode == 2 and "rows of this checkout" in ended.stderr


def test_floors_from_the_history_count_each_run_of_the_range_once(copy: Path) -> None:
    def git(*arguments: str) -> None:
        identity = ("-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
        subprocess.run(["git", *identity, *arguments], cwd=copy, check=True, capture_output=True)

    def record(ratios: dict[str, float]) -> None:
        rows = [{**row, "baseline_name": baseline, "ratio": ratio} for baseline, ratio in ratios.items()]
        unplanned = {**row, "baseline_name": "a deleted baseline", "ratio": 4}
        latest.write_text(json.dumps([*rows, unplanned]))
        git("add", str(latest))
        git("commit", "-m", "Record a run")

    latest = copy / "benchmarks/latest.json"
    row = next(each for each in json.loads(latest.read_text()) if each["name"] == "local.call")
    git("init")
    record({"beam": 1})  # before the range
    record({"beam": 8, "casty": 1})
    record({"beam": 8, "asyncio_queue": 40})
    record({"beam": 12, "asyncio_queue": 40})
    record({"beam": 2})  # after it
    ended = python(copy, "-m", "benchmarks.floors", "--history", "HEAD~3", "HEAD~1", "--record")
    assert (ended.returncode, ended.stderr) == (0, "")
    before, after = (json.loads((folder / "benchmarks/floors.json").read_text()) for folder in (ROOT, copy))
    assert [each for each in after if each not in before] == [
        {"name": "local.call", "baseline": "asyncio_queue", "floor": 30, "ratios": [40]},
        {"name": "local.call", "baseline": "beam", "floor": 6, "ratios": [8, 12]},
    ]

    ended = python(copy, "-m", "benchmarks.floors", "--history", "absent", "HEAD")
    assert ended.returncode == 2 and "needs two commits of this clone" in ended.stderr


RULE = """
from benchmarks.floors import floor_of

print(floor_of("local.call", [8, 12, 10]))  # a rate: a quarter below the lowest
print(floor_of("detect.kill9_ms", [3, 2, 2.5]))  # a time: a third above the highest
print(floor_of("local.call", [1, 10]))  # at most twice the time of the newest run
"""


def test_floor_is_the_worst_run_less_the_noise(copy: Path) -> None:
    ended = python(copy, "-c", RULE)
    assert ended.stdout.split() == ["6.0", "4.0", "5.0"], ended.stderr


COMMANDS = """
import pathlib, sys
from benchmarks import run

run.ContenderProcess = lambda command, timeout_s, folder=None: print(command[-1], folder == release)
release = pathlib.Path(sys.argv[1])
against = run.Baselines(pathlib.Path(), other=release, missing=(), timeout_s=1, subject=None)
for name in (run.OURS, run.OTHER):
    against.start("local", name)
in_our_place = run.Baselines(pathlib.Path(), other=None, missing=(), timeout_s=1, subject=release)
for name in (run.OURS, "asyncio_queue", "bare_loop"):
    in_our_place.start("local", name)
"""


def test_release_runs_the_modules_that_it_has(copy: Path, release: str) -> None:
    ended = python(copy, "-c", COMMANDS, release)
    assert ended.stdout.splitlines() == [
        "benchmarks.node.local_ours False",
        "benchmarks.node.local_ours True",
        "benchmarks.node.local_ours True",
        "benchmarks.node.local_queue True",
        "benchmarks.node.local_bare False",
    ], ended.stderr
