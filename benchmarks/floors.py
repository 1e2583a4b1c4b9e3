"""Set the floors from runs of a built checkout: ``python -m benchmarks.floors FOLDER [--only link] [--record]``.

The checkout, usually the last release, is measured against the baselines in several runs, each with new processes.
``floor_of`` is the rule. The floors are printed, and only ``--record`` writes them to floors.json and the tables.
``--new`` is for new rows of this checkout: a single run gives their figures, and its rounds give their floors.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence

from benchmarks import figures, run
from benchmarks.harness import releases
from benchmarks.plan import FLOORS, FLOORS_FILE, KINDS, RATE, Measure, Pair

RUNS_COUNT = 3
NEW_ROWS_PACE = run.Pace(rounds_count=3, row_s=25.0, is_careful=False)
NOISE_FACTOR = 4 / 3  # a few runs do not show the worst that a healthy build does
SLOWDOWN_MAX = 2.0  # however noisy a row is, this much is a regression
# 0.3.0 always paces the garbage collector. Today that is off by default, and jobs take up to 19 % more CPU time.
PACED_RELEASE = "0.3.0"
UNPACED_FACTOR = 1.19
JOB_RATES = ("jobs.three_steps", "jobs.repair", "limits.queue", "served.jobs")


def can_have_floor(name: str, ratios: Sequence[float]) -> bool:
    """Return False for a tail latency, which any other load of the machine multiplies, and for a figure of zero."""
    return "_p99_" not in name and min(ratios) > 0


def floor_of(name: str, ratios: Sequence[float], *, is_paced: bool) -> float:
    """Return the floor of a figure, given its ratios to one baseline in several runs, the newest last."""
    is_rate = KINDS[name] == RATE
    costs = [1 / ratio if is_rate else ratio for ratio in ratios]
    cost_max = min(max(costs) * NOISE_FACTOR, costs[-1] * SLOWDOWN_MAX)
    if is_paced and name.startswith(JOB_RATES):
        cost_max *= UNPACED_FACTOR
    return rounded(1 / cost_max if is_rate else cost_max)


def rounded(ratio: float) -> float:
    return float(f"{ratio:.3g}")


def write_floors(floors: dict[Pair, float], ratios: dict[Pair, list[float]]) -> None:
    """Write these floors with the ratios that they came from, one on each line, and keep all other floors."""
    entries = json.loads(FLOORS_FILE.read_text(encoding="utf-8"))
    kept = [each for each in entries if each["name"] in KINDS and (each["name"], each["baseline"]) not in floors]
    new = [
        {"name": name, "baseline": baseline, "floor": floor, "ratios": ratios[name, baseline]}
        for (name, baseline), floor in floors.items()
    ]
    order = list(KINDS)
    entries = sorted(kept + new, key=lambda each: (order.index(each["name"]), each["baseline"]))
    FLOORS_FILE.write_text("[\n" + ",\n".join(map(json.dumps, entries)) + "\n]\n", encoding="utf-8")
    print(f"written to {FLOORS_FILE.relative_to(figures.ROOT)}")


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.floors", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("checkout", type=run.built_checkout, metavar="FOLDER", help="the built checkout to measure")
    parser.add_argument("--only", nargs="+", help="set only the floors of rows that begin with one of these")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--runs", type=run.positive_count, default=RUNS_COUNT, help="by default %(default)s")
    length.add_argument("--new", action="store_true", help="take both floors and figures from the rounds of one run")
    parser.add_argument("--record", action="store_true", help="write the floors")
    run.add_timeout(parser)
    options = parser.parse_args(arguments)
    run.refuse_quick_record(parser, options)
    if options.new and (options.checkout != figures.ROOT.resolve() or not options.only):
        parser.error("--new is for some rows of this checkout: name its folder, and the rows with --only")
    release, requests = releases.describe(options.checkout)
    measures = run.chosen_measures(parser, options.only, requests)
    if options.new:
        return add_new_rows(measures, options)

    pace = run.Pace(run.ROUNDS_COUNT, run.ROW_S)
    ratios: dict[Pair, list[float]] = {}
    for number in range(1, options.runs + 1):
        print(f"run {number} of {options.runs} of {options.checkout}")
        rows, summary = run.measure_run(measures, pace, options.timeout, subject=options.checkout)
        print(summary)
        if summary.failed:
            return 1
        for row in rows:
            ratios.setdefault((row["name"], row["baseline_name"]), []).append(rounded(row["ratio"]))
    set_floors(ratios, is_paced=release == PACED_RELEASE, is_recorded=options.record)
    return 0


def add_new_rows(measures: list[Measure], options: argparse.Namespace) -> int:
    """Each round counts as a run, and the median as the newest. A row that fails does not discard the other ones."""
    rows, summary = run.measure_run(measures, NEW_ROWS_PACE, options.timeout)
    ratios: dict[Pair, list[float]] = {}
    for row in rows:
        pair = (row["name"], row["baseline_name"])
        ratios[pair] = [rounded(ratio) for ratio in (*summary.round_ratios[pair], row["ratio"])]
    if options.record:
        run.record(rows)
    set_floors(ratios, is_paced=False, is_recorded=options.record)
    print(summary)
    return 1 if summary.failed else 0


def set_floors(ratios: dict[Pair, list[float]], *, is_paced: bool, is_recorded: bool) -> None:
    floors = {
        (name, baseline): floor_of(name, found, is_paced=is_paced)
        for (name, baseline), found in ratios.items()
        if can_have_floor(name, found)
    }
    for (name, baseline), floor in floors.items():
        print(f"floor of {name} against {baseline}: {floor:g}, was {FLOORS.get((name, baseline), 'none')}")
    if is_recorded:
        write_floors(floors, ratios)
        figures.write_pages()


if __name__ == "__main__":
    sys.exit(run.until_interrupted(main, sys.argv[1:]))
