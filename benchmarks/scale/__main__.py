"""Measure workers in shards on up to eight nodes, and compare each figure with its goal: ``make bench-scale``.

With --record, a run of all parts at their full sizes writes benchmarks/scale.json, and the table in
docs/operation/scaling.md.
"""

from __future__ import annotations

import argparse
import sys
import time

from benchmarks.scale.parts import PARTS, Figure, Sizes
from benchmarks.scale.results import rounded, write_results

ELSEWHERE = """
The other figures of scale have commands of their own:
  a call through Workers against a plain one    make bench ARGS="--only workers"
  messages for a start among 3 and 100 nodes    make test ARGS="tests/simulation/durable/shards -k one_round_trip"
  idle traffic among 20 and 256 nodes           python -m benchmarks.scale.traffic --idle 20 256
  64 real nodes, idle and in a rolling restart  python -m benchmarks.scale.many_nodes"""


def size(text: str) -> int:
    if int(text) < 1000 or int(text) % 100:
        raise argparse.ArgumentTypeError(f"{text} is not a multiple of 100 from 1000 up")
    return int(text)


def line_of(figure: Figure) -> str:
    line = f"{figure.name:46}{rounded(figure.value):>10}"
    if figure.goal is None:
        return line
    return f"{line}   at most {rounded(figure.goal):8}{'MISSED' if figure.is_missed else 'ok'}"


def main() -> int:
    parser, full = argparse.ArgumentParser(prog="benchmarks.scale", description=__doc__), Sizes()
    parser.add_argument("--only", choices=PARTS, action="append", help="measure this part; may be repeated")
    parser.add_argument("--workers", type=size, default=full.workers, help="of the other parts; default %(default)s")
    parser.add_argument("--awake", type=size, default=full.awake, help="of the part million; default %(default)s")
    parser.add_argument("--check", action="store_true", help="exit 1 where a goal is missed")
    parser.add_argument("--record", action="store_true", help="write the figures of a full run")
    options = parser.parse_args()
    sizes, began_s = Sizes(options.workers, options.awake), time.monotonic()
    if options.record and (options.only or sizes != full):
        parser.error("--record needs all parts at their full sizes")
    figures: list[Figure] = []
    for name in options.only or PARTS:
        print(f"# {PARTS[name].__doc__}", flush=True)
        for figure in PARTS[name](sizes):
            figures.append(figure._replace(name=f"{name}.{figure.name}"))
            print(line_of(figures[-1]), flush=True)
    goals_count, missed_count = sum(each.goal is not None for each in figures), sum(each.is_missed for each in figures)
    print(f"{goals_count - missed_count} of {goals_count} goals hold, after {time.monotonic() - began_s:.0f} s")
    if sizes != full:
        print("The goals are meant for the full sizes.")
    if options.record:
        write_results(figures)
    print(ELSEWHERE)
    return int(options.check and missed_count > 0)


if __name__ == "__main__":
    sys.exit(main())
