"""Plugin for the times of tests. tests/durations.txt has the elapsed seconds of each file, and of each slow function.

``--record-durations`` replaces the lines of the files that have run, so let them run whole.

With ``--durations=N``, pytest also prints the time of each folder, and of the N slowest files. The CPU time includes
that of the child processes that have ended. It varies less with the load than the elapsed time.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator, Iterable, Mapping
from functools import cache
from pathlib import Path, PurePosixPath

import pytest

ROOT = Path(__file__).parents[3]
DURATIONS = ROOT / "tests" / "durations.txt"
SLOW_S = 1.0  # for all cases of a function together
UNRECORDED_S = 1.0  # of a new file

_cpu_before_s = 0.0


def file_of(test: str) -> str:
    return test.partition("::")[0]


def function_of(test: str) -> str:
    """Return the id of a test without its parameters."""
    return test.partition("[")[0]


@cache
def recorded_durations_s() -> dict[str, float]:
    rows = (line.split() for line in DURATIONS.read_text("utf-8").splitlines())
    return {name: float(seconds) for seconds, name in rows}


def updated(recorded_s: Mapping[str, float], measured_s: Iterable[tuple[str, float]]) -> dict[str, float]:
    """Return the recorded times with those of the tests that have run, and without the files that are gone."""
    files_s: Counter[str] = Counter()
    functions_s: Counter[str] = Counter()
    for test, seconds in measured_s:
        files_s[file_of(test)] += seconds
        functions_s[function_of(test)] += seconds
    others_s = {
        name: seconds
        for name, seconds in recorded_s.items()
        if file_of(name) not in files_s and (ROOT / file_of(name)).exists()
    }
    slow_s = {name: seconds for name, seconds in functions_s.items() if seconds >= SLOW_S}
    return {**others_s, **files_s, **slow_s}


def _cpu_since_last_s() -> float:
    global _cpu_before_s
    before_s, _cpu_before_s = _cpu_before_s, sum(os.times()[:4])
    return _cpu_before_s - before_s


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", action="store_true", help="write the times of this run to durations.txt")


def pytest_collection_finish() -> None:
    _cpu_since_last_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    report.cpu_s = _cpu_since_last_s()  # a worker of pytest-xdist sends it along
    return report


def _record(reports: list[pytest.TestReport]) -> None:
    durations_s = updated(recorded_durations_s(), ((report.nodeid, report.duration) for report in reports))
    lines = (f"{seconds:.1f} {name}\n" for name, seconds in sorted(durations_s.items()))
    DURATIONS.write_text("".join(lines), encoding="utf-8")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    reports = [each for group in terminalreporter.stats.values() for each in group if hasattr(each, "cpu_s")]
    is_worker = hasattr(config, "workerinput")  # the main process has the reports of all workers
    if config.getoption("record_durations") and not is_worker:
        _record(reports)
    count = config.getoption("durations")
    if count is None:
        return
    for title, parts_max, rows_max in (("folders", 2, None), ("slowest files", None, count or None)):
        elapsed_s, cpu_s = Counter(), Counter()
        for report in reports:
            name = "/".join(PurePosixPath(report.fspath).parts[:parts_max])
            elapsed_s[name] += report.duration
            cpu_s[name] += report.cpu_s
        terminalreporter.section(title)
        for name, seconds in elapsed_s.most_common(rows_max):
            terminalreporter.write_line(f"{seconds:7.1f} s {cpu_s[name]:7.1f} s of CPU  {name}")
