"""Collects the tests of metrics and traces before the other unit tests.

Only the first ``CALL_METHODS_MAX`` methods that a program defines have their own names there, and all test modules
together define more.
"""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path

import pytest

UNIT = Path(__file__).parents[2] / "unit"
FIRST = (UNIT / "native/scheduler", UNIT / "tools/monitoring")


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    if collector.path.is_relative_to(UNIT):
        report.result.sort(key=lambda child: not any(path.is_relative_to(child.path) for path in FIRST))
    return report
