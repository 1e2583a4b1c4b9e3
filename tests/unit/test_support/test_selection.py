"""The selections of tests: ``make test`` keeps its budget, and the sample of CI has tests of every other file."""

import os
import re
import subprocess
import sys
from collections import Counter
from functools import cache

import pytest

from tests.support.plugins.durations import ROOT, SLOW_S, file_of, function_of, recorded_durations_s, updated
from tests.support.plugins.selection import (
    ALWAYS_QUICK,
    BUDGET_S,
    LONG_S,
    LOOP,
    SAMPLE_STEP,
    sample_of,
    within_budget,
)

# A campaign and a long test of real processes, which have one name; a fast file, one of the core, and a real example
SOME_FILES = ("-o", "python_files=test_bank.py test_backoff.py test_heartbeat.py test_room.py")
BANK = "tests/simulation/durable/rows/test_bank.py"
CELLS = [f"table.py::test_cell[{number}]" for number in range(10 * SAMPLE_STEP)]
SEEDS = [f"table.py::test_seed[{number}]" for number in range(2 * SAMPLE_STEP)]


@cache
def collection(*arguments: str) -> str:
    command = [sys.executable, "-m", "pytest", "--collect-only", *SOME_FILES, *arguments]
    environment = {**os.environ, "PYTEST_ADDOPTS": "--verbosity=-1"}
    environment.pop("ZMQCLUSTER_SEED", None)
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=True).stdout


def collected(*arguments: str) -> set[str]:
    return {line for line in collection(*arguments).splitlines() if "::" in line}


def files_of(tests: set[str]) -> set[str]:
    return set(map(file_of, tests))


@pytest.mark.always
def test_ci_has_each_file_once_and_leaves_out_only_slow_tests() -> None:
    quick, sample = collected("--selection=quick"), collected("--selection=sample")
    assert quick and sample
    assert not files_of(quick) & files_of(sample)
    assert files_of(collected()) - files_of(quick | sample) <= {"tests/cluster/durable/test_bank.py"}  # the long one
    assert "tests/cluster/examples/test_room.py::test_the_python_is_short" in sample
    left_out = collected() - quick - sample
    assert left_out and set(map(function_of, left_out)) <= recorded_durations_s().keys()
    assert [test for test in left_out if "planted_bug" in test or "known seeds" in test] == []


def test_the_printed_key_repeats_a_sample_and_another_key_changes_it() -> None:
    key = re.search(r"--sample-key=\w+", collection("--selection=sample"))[0]
    assert collected("--selection=sample", key) == collected("--selection=sample")
    assert collected("--selection=sample", "--sample-key=a") != collected("--selection=sample", "--sample-key=b")


def test_the_run_without_uvloop_has_only_what_depends_on_the_loop() -> None:
    assert files_of(collected("--selection=loop")) == {"tests/unit/native/test_heartbeat.py"}


def test_a_named_path_runs_completely() -> None:
    assert collected("--selection=sample", BANK) == {test for test in collected() if file_of(test) == BANK}


def test_only_a_selection_says_what_it_left_out() -> None:
    assert "Left out: " in collection("--selection=quick") and "Left out: " in collection("--selection=sample")
    assert "Left out" not in collection("--selection=sample", BANK) + collection()


@pytest.mark.parametrize("key", "abcde")
def test_each_function_gets_its_share_of_a_sample_in_any_order(key: str) -> None:
    sample = sample_of(dict.fromkeys([*CELLS, *SEEDS], 1.0), key, needs_one=False)
    assert Counter(map(function_of, sample)) == {"table.py::test_cell": 10, "table.py::test_seed": 2}
    assert sample_of(dict.fromkeys([*SEEDS, *reversed(CELLS)], 1.0), key, needs_one=False) == sample


def samples_of(tests_s: dict[str, float], *, needs_one: bool) -> Counter[tuple[str, ...]]:
    return Counter(tuple(sample_of(tests_s, str(key), needs_one=needs_one)) for key in range(20 * SAMPLE_STEP))


def test_each_slow_test_gets_its_turn() -> None:
    tests = [*CELLS, *(f"table.py::test_{number}" for number in range(5))]
    assert set().union(*samples_of(dict.fromkeys(tests, LONG_S), needs_one=False)) == set(tests)


def test_a_file_that_needs_one_test_keeps_its_cheapest_in_half_of_the_samples() -> None:
    cheap, long = "real.py::test_cheap", "real.py::test_long"
    samples = samples_of({long: LONG_S, cheap: 2.0}, needs_one=True)
    assert samples.keys() == {(cheap,), (long,), ()} and 0.4 < samples[cheap,] / samples.total() < 0.6
    assert samples_of({cheap: 2.0}, needs_one=False).keys() == {(), (cheap,)}
    assert samples_of({long: LONG_S}, needs_one=True).keys() == {(), (long,)}


def test_recording_replaces_the_lines_of_the_files_that_have_run() -> None:
    other = ALWAYS_QUICK[0]
    recorded_s = {BANK: 9.0, f"{BANK}::test_old": 9.0, other: 5.0, f"{other}::test_one": 5.0, "tests/test_gone.py": 1.0}
    half_s = SLOW_S / 2
    measured_s = [(f"{BANK}::test_slow[1]", half_s), (f"{BANK}::test_slow[2]", half_s), (f"{BANK}::test_fast", half_s)]
    expected_s = {BANK: 3 * half_s, f"{BANK}::test_slow": SLOW_S, other: 5.0, f"{other}::test_one": 5.0}
    assert updated(recorded_s, measured_s) == expected_s


def test_a_new_file_is_quick_unless_it_may_take_long() -> None:
    names = [f"tests/{each}/test_new.py" for each in ("unit", "conformance", "simulation", "cluster", "netlab")]
    assert within_budget(names, {}) == {*ALWAYS_QUICK, *names[:2]}


def test_more_files_displace_the_slowest_and_keep_the_budget() -> None:
    today = {name: seconds for name, seconds in recorded_durations_s().items() if name == file_of(name)}
    later = today | {f"tests/unit/test_{number}.py": 0.5 for number in range(5_000)}
    for durations_s in (today, later):
        chosen = within_budget(durations_s, durations_s)
        assert BUDGET_S / 2 < sum(durations_s[name] for name in chosen) <= BUDGET_S
        assert chosen >= set(ALWAYS_QUICK)
    assert max(later[name] for name in chosen - set(ALWAYS_QUICK)) == 0.5


def test_the_files_that_the_selections_name_exist() -> None:
    names = [path.relative_to(ROOT).as_posix() for path in (ROOT / "tests").rglob("test_*.py")]
    assert [each for each in (*ALWAYS_QUICK, *LOOP) if not any(name.startswith(each) for name in names)] == []


def test_make_help_lists_every_target_and_the_everyday_ones_first() -> None:
    targets = set(re.findall(r"^([a-z][a-z0-9-]*):(?!=)", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE))
    output = subprocess.check_output(["make", "help"], cwd=ROOT, env=os.environ | {"MAKEFLAGS": ""}, text=True)
    listed = re.findall(r"^  make (\S+)", output, re.MULTILINE)
    assert sorted(listed) == sorted(targets)
    assert listed[:4] == ["help", "demo", "test", "lint"]
