"""Write the recorded figures into the pages that quote them: ``python -m benchmarks.figures``, as ``--record`` does.

A table is found by the beginning of its header. A row that was not recorded is left out.
A peer that was measured in several ways is quoted with its best figure.
With ``--check`` nothing is written, and the exit code is 1 if a table differs.
"""

from __future__ import annotations

import json
import re
import runpy
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Row = dict[str, Any]
ROOT = Path(__file__).parents[1]
ON_ONE_HOST = "ours a Unix socket, the others plain TCP"
FROM_A_CLIENT = "ours a Unix socket to a node on PostgreSQL, Restate HTTP; DBOS has no client"
HEADLINES = {  # name: its text, the format of a figure, and the transports
    "shapes.bursts_cpu_us": ("CPU time for a message of a `Bus`, in bursts", "{} µs", "Unix sockets"),
    "shapes.steady_cpu_us": ("the same for 500 single messages a second", "{} µs", "Unix sockets"),
    "shapes.frames_cpu_us": ("the same for a frame of 6 MB", "{} µs", "shared memory; pyzmq a Unix socket"),
    "shapes.flood_rate": ("a flood of dataclasses between two plain scripts", "{}/s", "Unix sockets"),
    "shapes.request_100_rate": ("requests of a `Bus`, by 100 callers", "{}/s", "Unix sockets; NATS plain TCP"),
    "bus.broadcast": ("broadcasts of a dataclass to another node", "{}/s", "ours encrypted TCP, the others plain TCP"),
    "bus.call_100": ("calls with a dataclass to another node, by 100 callers", "{}/s", "encrypted TCP for both"),
    "link.one_way": ("messages to another node of the same host", "{}/s", ON_ONE_HOST),
    "link.call_p50_us": ("a single call to such a node, p50", "{} µs", ON_ONE_HOST),
    "served.transfers": ("exactly-once transfers between workers", "{}/s", FROM_A_CLIENT),
    "served.jobs": ("jobs of three steps", "{}/s", "as for the transfers"),
    "tasks.backlog": ("Django tasks, ten at once", "{}/s", "a Unix socket to PostgreSQL; Celery plain TCP to Redis"),
    "workers.failover_ms": ("from a `kill -9` of its node to a worker's next answer", "{} ms", "a Unix socket"),
}
PEERS = {  # title: its baselines, each with what the README says about its method
    "Restate": {"restate": ""},
    "DBOS": {"dbos": ""},
    "Celery": {"celery": "on Redis"},
    "Procrastinate": {"procrastinate": ""},
    "Erlang": {"beam": "", "beam_tls": ""},
    "Zenoh": {"zenoh": ""},
    "pyzmq": {
        "zmq_asyncio": "with asyncio",
        "zmq_blocking": "blocking",
        "zmq_blocking_batched": "in batches",
        "raw_echo": "blocking, without encoding",
        "pyzmq": "",
    },
    "NATS": {"nats": ""},
    "Redis": {"redis": ""},
}
COST_MAX = 1.05  # see releases.py
CUT_OVERRUN_S_MAX = 0.2  # a cut that lasted longer than it should by more than this is marked


def rounded(value: float) -> str:
    """Return three significant digits, and two below 100."""
    return f"{float(f'{value:.{3 if value >= 100 else 2}g}'):,.10g}"


def shown_baseline(row: Row) -> str:
    """Return the figure of a row's baseline. A goal was chosen and not measured, so it keeps all its digits."""
    is_goal = row["baseline_name"] == "goal"
    return f"{row['baseline']:,.10g}" if is_goal else rounded(row["baseline"])


def table(*lines: list[str]) -> str:
    header, *rows = ("|" + "".join(f" {cell} |" if cell else " |" for cell in line) + "\n" for line in lines)
    return "".join([header, "|---" * len(lines[0]) + "|\n", *rows])


def best_of_peer(peer: str, rows: list[Row]) -> Row | None:
    """Return the row with the best figure of ``peer`` among the rows of one name, or None if it was not measured."""
    measured = [row for row in rows if row["baseline_name"] in PEERS[peer]]
    best = max if rows[0]["unit"].endswith("/s") else min  # a rate, or else a time
    return best(measured, key=lambda row: row["baseline"], default=None)


def quoted_peers(rows: list[Row], form: str) -> Iterator[str]:
    for peer, methods in PEERS.items():
        if best := best_of_peer(peer, rows):
            figure = form.format(rounded(best["baseline"]))
            method = methods[best["baseline_name"]]
            yield f"{peer} {figure} ({method})" if method else f"{peer} {figure}"


def our_title(rows: list[Row]) -> str:
    """Return the heading of our column, which names each version that the rows were recorded with."""
    versions = sorted({row["versions"]["zmqcluster"] for row in rows})
    return f"zmqcluster {' and '.join(versions)}"


def headline_table(rows: list[Row]) -> str:
    lines = [["", our_title(rows), "others", "transport"]]
    for name, (text, form, transport) in HEADLINES.items():
        if own := [row for row in rows if row["name"] == name]:
            others = "; ".join(quoted_peers(own, form))
            lines.append([text, form.format(rounded(own[0]["value"])), others, transport])
    return table(*lines)


def detail_table(rows: list[Row]) -> str:
    # Not an import: the package refuses that on a development build, where the tables are checked as well.
    plan = runpy.run_path(str(ROOT / "benchmarks/plan.py"))

    def limit_cell(limits: dict[tuple[str, str], float], row: Row) -> str:
        pair = (row["name"], row["baseline_name"])
        if pair not in limits:
            return ""
        bound = "≥" if plan["KINDS"][row["name"]] == plan["RATE"] else "≤"
        mark = "" if plan["holds"](limits, *pair, row["ratio"]) else " **missed**"
        return f"{bound} {limits[pair]:.3g}{mark}"

    lines = [["recorded row", our_title(rows), "baseline", "ratio", "floor", "goal"]]
    for row in rows:
        ours = f"{rounded(row['value'])} {row['unit']}"
        baseline = f"{row['baseline_name']}: {shown_baseline(row)}"
        limits = [limit_cell(plan[name], row) for name in ("FLOORS", "GOALS")]
        lines.append([f"`{row['name']}`", ours, baseline, f"{row['ratio']:.3g}", *limits])
    return table(*lines)


def release_table(releases: dict[str, dict[str, Row]]) -> str:
    lines = [["release", "rows compared", "median", f"rows in which zmqcluster is above {COST_MAX}"]]
    for version, rows in releases.items():
        costs = sorted(((row["cost"], name) for name, row in rows.items()), reverse=True)
        worse = ", ".join(f"`{name}` {cost:.2f}" for cost, name in costs if cost > COST_MAX)
        lines.append([version, str(len(costs)), f"{statistics.median(cost for cost, _ in costs):.2f}", worse])
    return table(*lines)


def cut_cell(cut: Row) -> str:
    parts = [f"{cut['lost_count']:,} lost"]
    if cut["told_count"]:
        parts.append(f"told of {cut['told_count']:,}")
    elif cut["notices_count"]:
        parts.append("told without a number")
    elif cut["lost_count"]:
        parts.append("**not told**")
    if cut["duplicates_count"]:
        parts.append(f"{cut['duplicates_count']:,} duplicates")
    if cut["reordered_count"]:
        parts.append(f"{cut['reordered_count']:,} out of order")
    if cut["lasted_s"] > cut["cut_s"] + CUT_OVERRUN_S_MAX:
        parts.append(f"in a cut that lasted {cut['lasted_s']:.1f} s")
    return f"{', '.join(parts)}; {cut['catch_up_s']:.1f} s"


def cut_table(results: Row) -> str:
    rows = results["rows"]
    titles = [f"cut of {cut['cut_s']:g} s" for cut in rows[0]["cuts"]]
    lines = [["messages a second", f"{our_title([results])} and its peers", *titles]]
    lines += [[f"{row['rate']:,}", row["title"], *map(cut_cell, row["cuts"])] for row in rows]
    return table(*lines)


def updated_pages() -> dict[Path, str]:
    """Return the text of each page with the recorded figures."""
    rows = json.loads((ROOT / "benchmarks/latest.json").read_text(encoding="utf-8"))
    releases = json.loads((ROOT / "benchmarks/releases.json").read_text(encoding="utf-8"))
    cuts = json.loads((ROOT / "benchmarks/cuts.json").read_text(encoding="utf-8"))
    front = ROOT / "README.md"
    results = ROOT / "benchmarks/RESULTS.md"
    pages = {path: path.read_text(encoding="utf-8") for path in (front, results)}
    tables = [
        (front, headline_table(rows)),
        (results, detail_table(rows)),
        (results, release_table(releases)),
        (results, cut_table(cuts)),
    ]
    for path, new in tables:
        start = re.escape(new.partition("zmqcluster")[0])
        before, after = re.split(rf"(?m)^{start}zmqcluster .*\n(?:\|.*\n)+", pages[path])
        pages[path] = before + new + after
    return pages


def outdated_pages() -> dict[Path, str]:
    return {path: text for path, text in updated_pages().items() if text != path.read_text(encoding="utf-8")}


def write_pages() -> None:
    for path, text in outdated_pages().items():
        path.write_text(text, encoding="utf-8")
        print(f"figures written to {path.relative_to(ROOT)}")


if __name__ == "__main__":
    if sys.argv[1:] != ["--check"]:
        write_pages()
    elif outdated := [str(path.relative_to(ROOT)) for path in outdated_pages()]:
        sys.exit(f"{' and '.join(outdated)}: not the recorded figures; run python -m benchmarks.figures")
