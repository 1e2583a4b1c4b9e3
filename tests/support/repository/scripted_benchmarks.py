"""A command of the benchmarks whose contenders measure nothing, but answer with the ratios that the floors came from.

    python -m tests.support.repository.scripted_benchmarks run|floors ARGUMENTS...

$SLOWDOWN multiplies the times and sizes of zmqcluster, and divides its rates: in all answers, or in the first
$SLOW_ANSWERS of each row. $ABSENT names what is not installed, and $FAILING a request that zmqcluster fails.
"""

from __future__ import annotations

import importlib
import json
import math
import os
import sys
from collections import Counter
from pathlib import Path

from benchmarks import plan, run

NEWEST = {(each["name"], each["baseline"]): each["ratios"][-1] for each in json.loads(plan.FLOORS_FILE.read_text())}
answers: Counter[str] = Counter()


def ask(_: run.Contenders, measure: plan.Measure, name: str) -> dict[str, float] | None:
    if name != run.OURS:
        return {figure: 1 / NEWEST.get((figure, name), 1.0) for figure in measure.figures()}
    if measure.request == os.environ.get("FAILING"):
        return None
    answers[measure.request] += 1
    is_slow = answers[measure.request] <= float(os.environ.get("SLOW_ANSWERS", math.inf))
    slowdown = float(os.environ.get("SLOWDOWN", 1)) if is_slow else 1.0
    return {figure: 1 / slowdown if plan.KINDS[figure] == plan.RATE else slowdown for figure in measure.figures()}


if __name__ == "__main__":
    absent = os.environ.get("ABSENT", "").split()
    run.Contenders.start = lambda *_: None
    run.Contenders.ask = ask
    run.busy_host_warning = lambda: None
    run.prepare_beam = lambda *_: None if "beam" in absent else "27"
    run.PEERS = {name: (Path(), Path("absent" if name in absent else ".")) for name in run.PEERS}
    run.NEEDS = {name: (lambda name: None if name in absent else name, hint) for name, (_, hint) in run.NEEDS.items()}
    run.SYSTEM_PEERS = {
        name: (lambda name=name: name not in absent, hint) for name, (_, hint) in run.SYSTEM_PEERS.items()
    }
    sys.exit(importlib.import_module(f"benchmarks.{sys.argv[1]}").main(sys.argv[2:]))
