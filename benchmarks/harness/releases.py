"""Comparisons with earlier releases: what another checkout can measure, and the recorded ratios in releases.json.

That file has a cost for each release and row: our time or size over that of the release, so above 1 is worse.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

from benchmarks.plan import KINDS, RATE

RELEASES = Path(__file__).parents[1] / "releases.json"
DESCRIBE = "import benchmarks.plan as p, zmqcluster as zc; print(zc.__version__, *(m.request for m in p.MEASURES))"


def describe(checkout: Path) -> tuple[str, list[str]]:
    """Return the version of a built checkout, and the requests of its benchmarks."""
    command = [str(checkout.absolute() / ".venv/bin/python"), "-c", DESCRIBE]
    version, *requests = subprocess.check_output(command, cwd=checkout, text=True).split()
    return version, requests


def command_in(checkout: Path, module: str) -> list[str] | None:
    """Return the command that runs one of our modules in another checkout, or None if that lacks the module."""
    if not (checkout / f"{module.replace('.', '/')}.py").exists():
        return None
    return [str(checkout.absolute() / ".venv/bin/python"), "-m", module]


def record_costs(version: str, rows: list[dict[str, Any]], path: Path = RELEASES) -> None:
    """Write the costs of these rows against one release, and keep all others."""
    releases = json.loads(path.read_text(encoding="utf-8"))
    for row in rows:
        cost = 1 / row["ratio"] if KINDS[row["name"]] == RATE else row["ratio"]
        entry = {"cost": round(cost, 2), "runs": row["runs"], "zmqcluster": row["versions"]["zmqcluster"]}
        releases.setdefault(version, {})[row["name"]] = entry
    path.write_text(json.dumps(releases, indent=1, sort_keys=True) + "\n", encoding="utf-8")
