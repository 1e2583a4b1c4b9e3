"""Fixtures of all folders, the plugins, and the line that says what was skipped."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator

import pytest

from tests.support.layouts import SHARDS_COUNT, with_shards
from zmqcluster.support.pytest_run import CLUSTER_VARIABLE

os.environ.pop(CLUSTER_VARIABLE, None)  # the nodes of earlier releases would not join a cluster of this run


@pytest.fixture(params=[None, SHARDS_COUNT], ids=lambda count: "shards" if count else "plain")
def shards(request: pytest.FixtureRequest) -> Iterator[int | None]:
    """The number of shards of all ``Workers`` in this test: see support/layouts.py."""
    with with_shards(request.param):
        yield request.param


@pytest.fixture(autouse=True)
def shards_first(request: pytest.FixtureRequest) -> None:
    """Choose the layout before the automatic fixtures of a module start their ``Workers``."""
    if "shards" in request.fixturenames:
        request.getfixturevalue("shards")


def pytest_configure() -> None:
    """A background job ignores SIGINT. The programs that tests end with it inherit that, but not a handler."""
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
        signal.signal(signal.SIGINT, lambda *_: None)


def pytest_addhooks(pluginmanager: pytest.PytestPluginManager) -> None:
    pluginmanager.import_plugin("tests.support.plugins.default_port")
    pluginmanager.import_plugin("tests.support.plugins.durations")
    pluginmanager.import_plugin("tests.support.plugins.named_methods")
    pluginmanager.import_plugin("tests.support.plugins.rare_collections")
    pluginmanager.import_plugin("tests.support.plugins.selection")
    pluginmanager.import_plugin("tests.support.plugins.short_paths")
    if pluginmanager.has_plugin("xdist"):
        pluginmanager.import_plugin("tests.support.plugins.parallel")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Count the skipped tests by reason. What follows a colon in a reason is advice, which ``-rs`` shows."""
    reports = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ").partition(": ")[0] for report in reports)
    if reasons:
        counted = "; ".join(f"{reason} ({count})" for reason, count in reasons.most_common())
        terminalreporter.write_line(f"Skipped: {counted}. ARGS=-rs lists them.", yellow=True)
