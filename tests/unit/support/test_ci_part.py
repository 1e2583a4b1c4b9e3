"""The parts of CI: together they run every test, with all seeds and both layouts."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.support.plugins.ci_part import IN_EACH_PART, ROOT, distribute, files_of_part

FILES = frozenset((ROOT / "tests").rglob("test_*.py"))


def test_the_parts_together_have_every_file() -> None:
    assert files_of_part(1, 2) | files_of_part(2, 2) == files_of_part(1, 1) == FILES


def test_only_what_depends_on_the_interpreter_is_in_both_parts() -> None:
    both = {path.relative_to(ROOT).as_posix() for path in files_of_part(1, 2) & files_of_part(2, 2)}
    assert [prefix for prefix in IN_EACH_PART if not any(name.startswith(prefix) for name in both)] == []
    assert {"tests/unit/native/test_codec.py", "tests/unit/durable/server/test_fields.py"} <= both
    assert not {"tests/simulation/durable/rows/test_bank.py", "tests/unit/otp/test_supervisor.py"} & both


def test_files_are_distributed_by_their_durations_and_networks_stay_together() -> None:
    durations_s = {"long": 10.0, "tests/netlab/a": 4.0, "tests/netlab/b": 4.0, "removed": 99.0}
    parts = distribute(["long", "new", "tests/netlab/a", "tests/netlab/b"], durations_s, 2)
    assert parts == {"long": 1, "tests/netlab/a": 2, "tests/netlab/b": 2, "new": 2}


def test_one_part_collects_all_seeds_and_both_layouts_of_a_file() -> None:
    def collected(part: str) -> list[str]:
        others = "--ignore-glob=*/test_[!s]*.py", "--ignore-glob=*/test_s[!i]*.py"
        command = [sys.executable, "-m", "pytest", "--collect-only", "tests/simulation", *others]
        environment = {**os.environ, "CI": "true", "ZMQCLUSTER_PART": part, "PYTEST_ADDOPTS": "--verbosity=-1"}
        environment.pop("ZMQCLUSTER_SEED", None)
        output = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True).stdout
        return [line for line in output.splitlines() if "test_simultaneous_starts.py::test_calls_of_workers" in line]

    none, cases = sorted(map(collected, ["1/2", "2/2"]))
    chunks = ["known seeds", *(f"seeds {first} to {first + 19}" for first in range(0, 200, 20))]
    assert none == []
    assert sorted(case.partition("[")[2] for case in cases) == sorted(
        f"{layout}-{chunk}]" for layout in ("plain", "shards") for chunk in chunks
    )
