"""The run of pytest in this process or its parent, as the plugin reports it. Every run imports this file."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

__all__ = ["PYTEST_RUNS", "STORE_VARIABLE", "PytestRun", "inherited_run", "running_tests"]

STORE_VARIABLE = "ZMQCLUSTER_STORE"
RUN_VARIABLE = "ZMQCLUSTER_PYTEST_RUN"  # a PytestRun as JSON, for the subprocesses of tests


class PytestRun(NamedTuple):
    """What tells the program's store from that of a test. The paths are resolved.

    Attributes:
        project: pytest's root directory.
        temporary: the temporary directory.
        basetemp: the directory of ``tmp_path``, if the user has chosen one.
        store_variable: the value of ``STORE_VARIABLE`` before the first test or fixture ran.
    """

    project: str
    temporary: str
    basetemp: str | None
    store_variable: str | None


PYTEST_RUNS: list[PytestRun] = []  # a stack, because a test may run pytest


@contextmanager
def running_tests(run: PytestRun) -> Iterator[None]:
    """Make a run known to this process and to its subprocesses."""
    import json  # slow to import

    outer = os.environ.get(RUN_VARIABLE)
    os.environ[RUN_VARIABLE] = json.dumps(run)
    PYTEST_RUNS.append(run)
    try:
        yield
    finally:
        PYTEST_RUNS.pop()
        os.environ.pop(RUN_VARIABLE, None)
        if outer is not None:
            os.environ[RUN_VARIABLE] = outer


def inherited_run() -> PytestRun | None:
    """Return the run of the test that has started this process, or that runs in it."""
    if not os.environ.get(RUN_VARIABLE):
        return None
    import json  # slow to import

    return PytestRun(*json.loads(os.environ[RUN_VARIABLE]))
