"""The results of a full run: all of them in scale.json, and some in a table of the manual.

A row of that table has a figure, and then its name in backticks.
"""

from __future__ import annotations

import json
import os
import platform
import re
from pathlib import Path

import zmqcluster as zc
from benchmarks.scale.parts import Figure

ROOT = Path(__file__).parents[2]
RESULTS, PAGE = ROOT / "benchmarks/scale.json", ROOT / "docs/operation/scaling.md"
QUOTED = re.compile(r"\| [\d.,]+(?P<rest>[^|]* \| `(?P<name>\w+\.\w+)` \|)$", re.MULTILINE)


def rounded(value: float) -> str:
    """Return three significant digits."""
    return f"{float(f'{value:.3g}'):,.10g}"


def write_results(figures: list[Figure]) -> None:
    machine = {"cores": os.cpu_count(), "python": platform.python_version(), "zmqcluster": zc.__version__}
    rows = [{**figure._asdict(), "missed": figure.is_missed} for figure in figures]
    RESULTS.write_text(json.dumps({**machine, "figures": rows}, indent=1) + "\n", encoding="utf-8")
    values = {figure.name: figure.value for figure in figures}

    def updated(row: re.Match[str]) -> str:
        return f"| {rounded(values[row['name']])}{row['rest']}" if row["name"] in values else row[0]

    PAGE.write_text(QUOTED.sub(updated, PAGE.read_text(encoding="utf-8")), encoding="utf-8")
    print(f"written to {RESULTS.relative_to(ROOT)} and {PAGE.relative_to(ROOT)}")
