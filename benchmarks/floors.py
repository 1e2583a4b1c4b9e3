"""Set the floors from runs of a built checkout: ``python -m benchmarks.floors FOLDER [--only link] [--record]``.

The checkout, usually the last release, is measured against the baselines in several runs, each with new processes.
``floor_of`` is the rule. The floors are printed, and only ``--record`` writes them to floors.json and the tables.
``--new`` is for new rows of this checkout: a single run gives their figures, and its rounds give their floors.
``--history FIRST LAST``, in place of a checkout, measures nothing: it reads the runs that these commits have recorded.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections.abc import Sequence

from benchmarks import figures, run
from benchmarks.harness import releases
from benchmarks.plan import FLOORS, FLOORS_FILE, KINDS, RATE, Measure, Pair

RUNS_COUNT = 3
NEW_ROWS_PACE = run.Pace(rounds_count=5, row_s=25.0, is_careful=False)
NOISE_FACTOR = 4 / 3  # a few runs do not show the worst that a healthy build does
SLOWDOWN_MAX = 2.0  # however noisy a row is, this much is a regression
RECORDED_FILE = "benchmarks/latest.json"


def can_have_floor(name: str, ratios: Sequence[float]) -> bool:
    """Return False for a tail latency, which any other load of the machine multiplies, and for a figure of zero."""
    return "_p99_" not in name and min(ratios) > 0


def floor_of(name: str, ratios: Sequence[float]) -> float:
    """Return the floor of a figure, given its ratios to one baseline in several runs, the newest last."""
    is_rate = KINDS[name] == RATE
    costs = [1 / ratio if is_rate else ratio for ratio in ratios]
    cost_max = min(max(costs) * NOISE_FACTOR, costs[-1] * SLOWDOWN_MAX)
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
    run.write_records(FLOORS_FILE, entries)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.floors", description=(__doc__ or "").splitlines()[0])
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("checkout", nargs="?", type=run.built_checkout, metavar="FOLDER", help="measure this checkout")
    source.add_argument("--history", nargs=2, metavar=("FIRST", "LAST"), help="read the runs of a range of commits")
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
    if options.history:
        return set_from_history(parser, options)
    _, requests = releases.describe(options.checkout)
    measures = run.chosen_measures(parser, options.only, requests)
    if options.new:
        return add_new_rows(measures, options)

    pace = run.Pace(run.ROUNDS_COUNT, run.ROW_S)
    ratios: dict[Pair, list[float]] = {}
    for number in range(1, options.runs + 1):
        print(f"run {number} of {options.runs} of {options.checkout}")
        rows, summary = run.measure_run(measures, pace, options.timeout, subject=options.checkout)
        print(summary.text(with_limits=True))
        if summary.failed:
            return 1
        for row in rows:
            ratios.setdefault((row["name"], row["baseline_name"]), []).append(rounded(row["ratio"]))
    set_floors(ratios, is_recorded=options.record)
    return 0


def set_from_history(parser: argparse.ArgumentParser, options: argparse.Namespace) -> int:
    measures = run.chosen_measures(parser, options.only, None)
    pairs = {(name, baseline) for each in measures for name in each.figures() for baseline in each.baselines}
    try:
        recorded = recorded_ratios(*options.history)
    except subprocess.CalledProcessError as error:
        parser.error(f"--history needs two commits of this clone that have {RECORDED_FILE}: {error.stderr.strip()}")
    ratios = {pair: found for pair, found in recorded.items() if pair in pairs}
    set_floors(ratios, is_recorded=options.record)
    return 0


def recorded_ratios(first: str, last: str) -> dict[Pair, list[float]]:
    """Return the ratios of the rows of the commit ``last``, from the commit ``first`` on, the newest last.

    A commit that keeps a row unchanged has not measured it again.
    """
    later = git("rev-list", "--reverse", f"{first}..{last}", "--", RECORDED_FILE).split()
    ratios: dict[Pair, list[float]] = {}
    newest: dict[Pair, float] = {}
    for commit in (first, *later):
        rows = json.loads(git("show", f"{commit}:{RECORDED_FILE}"))
        previous = newest
        newest = {(row["name"], row["baseline_name"]): row["ratio"] for row in rows}
        for pair, ratio in newest.items():
            if ratio != previous.get(pair):
                ratios.setdefault(pair, []).append(rounded(ratio))
    return {pair: ratios[pair] for pair in newest}


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=figures.ROOT, check=True, capture_output=True, text=True).stdout


def add_new_rows(measures: list[Measure], options: argparse.Namespace) -> int:
    """Each round counts as a run, and the median as the newest. A row that fails does not discard the other ones."""
    rows, summary = run.measure_run(measures, NEW_ROWS_PACE, options.timeout)
    ratios: dict[Pair, list[float]] = {}
    for row in rows:
        pair = (row["name"], row["baseline_name"])
        ratios[pair] = [rounded(ratio) for ratio in (*summary.round_ratios[pair], row["ratio"])]
    if options.record:
        run.record(measures, rows)
    set_floors(ratios, is_recorded=options.record)
    print(summary.text(with_limits=True))
    return 1 if summary.failed else 0


def set_floors(ratios: dict[Pair, list[float]], *, is_recorded: bool) -> None:
    floors = {
        (name, baseline): floor_of(name, found)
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
