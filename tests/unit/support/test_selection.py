"""``make test`` and ``make test-rest`` divide the tests: none is in both, and none in neither."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import cache

from tests.support.plugins.ci_part import ROOT, recorded_durations_s
from tests.support.plugins.selection import ALWAYS_QUICK, BUDGET_S, within_budget

# A campaign and a real cluster, which have one name, and a fast file
SAMPLE = ("-o", "python_files=test_bank.py test_backoff.py")
BANK = "tests/simulation/durable/rows/test_bank.py"


@cache
def collection(part: str, *arguments: str) -> str:
    command = [sys.executable, "-m", "pytest", "--collect-only", *SAMPLE, *arguments]
    environment = {**os.environ, "ZMQCLUSTER_PART": part, "PYTEST_ADDOPTS": "--verbosity=-1"}
    environment.pop("ZMQCLUSTER_SEED", None)
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True).stdout


def collected(*arguments: str, part: str = "1/1") -> list[str]:
    return [line for line in collection(part, *arguments).splitlines() if "::" in line]


def test_each_test_is_in_exactly_one_selection() -> None:
    quick = collected("--selection=quick")
    rest = collected("--selection=rest", part="1/2") + collected("--selection=rest", part="2/2")
    assert quick and rest
    assert sorted(quick + rest) == sorted(collected())


def test_a_named_path_runs_completely() -> None:
    assert collected("--selection=quick", BANK) == [each for each in collected() if each.startswith(BANK)]


def test_only_the_quick_selection_says_what_it_left_out() -> None:
    assert "Left out: " in collection("1/1", "--selection=quick")
    assert "Left out" not in collection("1/1", "--selection=quick", BANK) + collection("1/1")


def test_a_new_file_is_quick_unless_it_may_take_long() -> None:
    names = [f"tests/{each}/test_new.py" for each in ("unit", "conformance", "simulation", "cluster", "netlab")]
    assert within_budget(names, {}) == {*ALWAYS_QUICK, *names[:2]}


def test_more_files_displace_the_slowest_and_keep_the_budget() -> None:
    today = recorded_durations_s()
    later = today | {f"tests/unit/test_{number}.py": 0.5 for number in range(5_000)}
    for durations_s in (today, later):
        chosen = within_budget(durations_s, durations_s)
        assert BUDGET_S / 2 < sum(durations_s[name] for name in chosen) <= BUDGET_S
        assert chosen >= set(ALWAYS_QUICK)
    assert max(later[name] for name in chosen - set(ALWAYS_QUICK)) == 0.5


def test_the_files_that_are_always_quick_exist() -> None:
    assert [name for name in ALWAYS_QUICK if not (ROOT / name).exists()] == []
