"""Plugin: with ``--durations=N``, pytest also prints the time of each folder, and of the N slowest files.

``--record-durations=PATH`` appends the time of every file to PATH, in the format of tests/durations.txt.

The CPU time includes that of the child processes that have ended. It varies less with the load than the elapsed time.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path, PurePosixPath

import pytest

_cpu_before_s = 0.0


def _cpu_since_last_s() -> float:
    global _cpu_before_s
    before_s, _cpu_before_s = _cpu_before_s, sum(os.times()[:4])
    return _cpu_before_s - before_s


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", type=Path, metavar="PATH", help="append the seconds of each file to PATH")


def pytest_collection_finish() -> None:
    _cpu_since_last_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    report.cpu_s = _cpu_since_last_s()  # a worker of pytest-xdist sends it along
    return report


def _record(reports: list[pytest.TestReport], path: Path) -> None:
    elapsed_s: Counter[str] = Counter()
    for report in reports:
        elapsed_s[report.fspath] += report.duration
    with path.open("a", encoding="utf-8") as file:
        file.writelines(f"{seconds:.1f} {name}\n" for name, seconds in sorted(elapsed_s.items()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    reports = [each for group in terminalreporter.stats.values() for each in group if hasattr(each, "cpu_s")]
    path = config.getoption("record_durations")
    is_worker = hasattr(config, "workerinput")  # the main process has the reports of all workers
    if path and not is_worker:
        _record(reports, path)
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
