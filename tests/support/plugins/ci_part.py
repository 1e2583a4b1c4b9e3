"""The part of the tests that one Python of CI runs: ZMQCLUSTER_PART=1/2 or 2/2.

A file that depends on the interpreter is in each part. Any other file is in one part, with all its seeds and both
layouts. These files are distributed by their recorded durations, so that the parts end at about the same time.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

__all__ = [
    "NETLAB",
    "REAL_PROCESSES",
    "all_files",
    "distribute",
    "files_of_part",
    "is_foreign",
    "own_share",
    "part",
    "recorded_durations_s",
]

ROOT = Path(__file__).parents[3]
DURATIONS = ROOT / "tests" / "durations.txt"
UNRECORDED_S = 1.0
NETLAB = "tests/netlab/"  # its tests take turns on a machine, so a second part would only wait
REAL_PROCESSES = ("tests/cluster/", NETLAB)

# What depends on the interpreter: the compiled core and the shapes of classes, asyncio, threads, and the exit.
IN_EACH_PART = (
    "tests/cluster/bus/test_bus_threads.py",
    "tests/cluster/bus/test_bus_waits.py",
    "tests/cluster/runtime/test_process_pools.py",
    "tests/cluster/runtime/test_program_exit.py",
    "tests/cluster/runtime/test_shutdown.py",
    "tests/cluster/runtime/test_threads.py",
    "tests/conformance/test_asyncio_interoperability.py",
    "tests/conformance/test_leaks.py",
    "tests/conformance/test_processes.py",
    "tests/unit/native/",
    "tests/unit/durable/jobs/test_lost_signals.py",
    "tests/unit/durable/server/test_releases_of_classes.py",
    "tests/unit/otp/streams/",
    "tests/unit/otp/test_task",
    "tests/unit/program/",
    "tests/unit/integrations/",
    "tests/unit/runtime/lifecycle/",
    "tests/unit/runtime/test_",
    "tests/unit/test_errors.py",
    "tests/unit/testing/test_callback_queue.py",
    "tests/unit/testing/test_virtual_loop.py",
)
# So does a file that asks for the version or for an event loop: only the older Python has uvloop.
NAMES_INTERPRETER = re.compile(r"sys\.version_info|uvloop|loop_factory")


def part() -> tuple[int, int]:
    """Return which part this is, from 1, and of how many."""
    number, count = os.environ.get("ZMQCLUSTER_PART", "1/1").split("/")
    return int(number), int(count)


def own_share(numbers: range) -> range:
    """Return those of ``numbers`` that neither another part nor another worker of pytest-xdist gets."""
    number, count = part()
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    workers_count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    return numbers[number - 1 :: count][worker % workers_count :: workers_count]


def is_foreign(path: Path) -> bool:
    """Whether only another part runs this file."""
    number, count = part()
    return count > 1 and path in all_files() and path not in files_of_part(number, count)


@cache
def files_of_part(number: int, count: int) -> frozenset[Path]:
    """Return the test files that the part ``number`` of ``count`` runs."""
    names = {path: path.relative_to(ROOT).as_posix() for path in all_files()}
    shared = {path: name for path, name in names.items() if not _depends_on_interpreter(path, name)}
    parts = distribute(shared.values(), recorded_durations_s(), count)
    return frozenset(path for path in names if path not in shared or parts[shared[path]] == number)


def distribute(names: Iterable[str], durations_s: Mapping[str, float], count: int) -> dict[str, int]:
    """Return the part of each file: the longest comes first, and each goes to the part that has least to do."""
    groups = {name: NETLAB if name.startswith(NETLAB) else name for name in sorted(names)}
    groups_s: Counter[str] = Counter()
    for name, group in groups.items():
        groups_s[group] += durations_s.get(name, UNRECORDED_S)
    parts, parts_s = {}, dict.fromkeys(range(1, count + 1), 0.0)
    for group, seconds in groups_s.most_common():
        parts[group] = min(parts_s, key=parts_s.__getitem__)
        parts_s[parts[group]] += seconds
    return {name: parts[group] for name, group in groups.items()}


@cache
def recorded_durations_s() -> dict[str, float]:
    rows = (line.split() for line in DURATIONS.read_text("utf-8").splitlines())
    return {name: float(seconds) for seconds, name in rows}


@cache
def all_files() -> frozenset[Path]:
    return frozenset((ROOT / "tests").rglob("test_*.py"))


def _depends_on_interpreter(path: Path, name: str) -> bool:
    return name.startswith(IN_EACH_PART) or NAMES_INTERPRETER.search(path.read_text("utf-8")) is not None
