"""The run of pytest in this process, as the plugin reports it. The plugin imports this file in every run."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple

__all__ = ["PYTEST_RUNS", "STORE_VARIABLE", "PytestRun"]

STORE_VARIABLE = "ZMQCLUSTER_STORE"


class PytestRun(NamedTuple):
    """What tells the program's store from that of a test.

    Attributes:
        project: pytest's root directory.
        basetemp: the directory of ``tmp_path``, if the user has chosen one.
        store_variable: the value of ``STORE_VARIABLE`` before the first test or fixture ran.
    """

    project: Path
    basetemp: Path | None
    store_variable: str | None


PYTEST_RUNS: list[PytestRun] = []  # a stack, because a test may run pytest
