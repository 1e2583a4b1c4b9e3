"""Write the recorded figures into the pages that quote them: ``python -m benchmarks.figures``, as ``--record`` does.

It writes all of RESULTS.md, draws the README's chart, and replaces the README's table and the chart's alt text.
A peer that was measured in several ways is quoted with its best figure.
With ``--check`` nothing is written, and the exit code is 1 if a file differs.
"""

from __future__ import annotations

import json
import re
import runpy
import statistics
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

Row = dict[str, Any]
Limits = dict[tuple[str, str], float]
ROOT = Path(__file__).parents[1]
# No imports: the package refuses them on a development build, where the pages are checked as well.
plan = SimpleNamespace(**runpy.run_path(str(ROOT / "benchmarks/plan.py")))
chart = SimpleNamespace(**runpy.run_path(str(ROOT / "benchmarks/chart.py")))

CHART_FILE = "docs/images/bus-comparison.svg"
CHARTED = {  # name: the title of its panel, and what the figure is
    "bus.bursts_cpu_us": ("Bursts of 500 messages", "µs of CPU per message"),
    "bus.flood_rate": ("A flood of messages", "messages per second"),
    "bus.bursts_latest_cpu_us": ("Bursts, newest message only", "µs of CPU per message"),
    "bus.bursts_queue_cpu_us": ("Bursts to a queue group", "µs of CPU per message"),
    "bus.steady_cpu_us": ("Steady single messages", "µs of CPU per message"),
    "bus.frames_cpu_us": ("Frames of 6 MB", "µs of CPU per frame"),
    "bus.request_100_rate": ("Requests of 100 callers", "requests per second"),
    "bus.request_p50_us": ("One request at a time", "µs of latency, median"),
    "bus.tcp_bursts_cpu_us": ("Encrypted bursts", "µs of CPU per message"),
    "bus.tcp_frames_cpu_us": ("Encrypted frames", "µs of CPU per frame"),
    "bus.idle_cpu": ("16 idle programs", "% of a core"),
    "bus.script_cpu_ms": ("A short script", "ms of CPU, with one request"),
}
HEADLINES = {  # name: the class and the load that it measures, and the format of a figure
    "bus.flood_rate": ("`Bus`: a flood of messages", "{}/s"),
    "bus.request_100_rate": ("`AsyncBus`: requests of 100 callers", "{}/s"),
    "bus.request_p50_us": ("`Bus`: one request, median", "{} µs"),
    "queues.sqlite_enqueue": ("`Bus`: `enqueue` to SQLite, each synced to disk", "{}/s"),
    "genserver.call_100": ("`GenServer`: calls of 100 callers, over encrypted TCP", "{}/s"),
    "link.call_p50_us": ("`GenServer`: one call from another node, median", "{} µs"),
    "served.transfers": ("`Workers`: exactly-once transfers, on PostgreSQL", "{}/s"),
    "served.jobs": ("`Workers`: jobs of three steps", "{}/s"),
    "tasks.backlog": ("`Workers`: Django tasks, ten at once", "{}/s"),
    "workers.failover_ms": ("`Workers`: from a `kill -9` to the next answer", "{} ms"),
}
QUOTED = CHARTED.keys() | HEADLINES.keys()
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
    "JetStream": {"jetstream": ""},
    "Redis": {"redis": ""},
}
COST_MAX = 1.05  # see releases.py
CUT_OVERRUN_S_MAX = 0.2  # a cut that lasted longer than it should by more than this is marked
RESULTS_PAGE = """\
# Recorded figures

`python -m benchmarks.figures` writes this page from [latest.json](latest.json), [cuts.json](cuts.json) and
[releases.json](releases.json). The first two also have the versions of the peers.
[The benchmarks](README.md) explain the rows.

## Against earlier releases

Each figure is our time or size over that of the release, so above 1 is worse. Each release runs with its own defaults.
The table has only releases that were measured by turns in one run, because separate runs differ too much.

{releases}
## Network cuts

Each cell has the messages that were lost, what the subscriber was told of them, and the time from the end of the cut
until it had caught up. Duplicates and messages out of order are named where there were any. A count includes what is
lost after the cut, until the connection works again.

The figures are from one run of `make bench-cuts`. The times depend on when the next retransmission or connection
attempt happens to fall, so a difference of a second or two means nothing.
[The method](README.md#network-cuts) has the settings of each contender.

{cuts}
## All rows

{runs}

The ratio is zmqcluster over its baseline. A host's speed varies, so compare figures only within a row.
A [floor](README.md#floors-and-goals) guards against regression, and a goal is an ambition; each miss is marked in bold.
A row has **no figure** if a contender has failed or was not installed. The last column has the number of rounds, and
the time that they took with their set-up, which all figures of one measurement share.

{rows}"""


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


def joined_versions(versions: Iterable[str]) -> str:
    return " and ".join(sorted(set(versions)))


def our_title(rows: list[Row]) -> str:
    """Return our name with each version that the rows were recorded with."""
    return f"zmqcluster {joined_versions(row['versions']['zmqcluster'] for row in rows)}"


def panel_of(name: str, rows: list[Row]) -> Any:
    """Return the chart's panel for one figure: our bar and one for each peer, or no bars if it was not recorded."""
    figures = {}
    if own := [row for row in rows if row["name"] == name]:
        best_rows = {peer: best_of_peer(peer, own) for peer in chart.PEERS}
        if peers := {peer: row["baseline"] for peer, row in best_rows.items() if row}:
            figures = {chart.OURS: own[0]["value"], **peers}
    bars = [chart.Bar(contender, value, rounded(value)) for contender, value in figures.items()]
    return chart.Panel(*CHARTED[name], plan.KINDS[name] == plan.RATE, bars)


def chart_and_alt_text(rows: list[Row]) -> tuple[str, str]:
    panels = [panel_of(name, rows) for name in CHARTED]
    title = our_title([row for row in rows if row["name"] in CHARTED])
    caption = f"{title}, with all programs on one host. A message is a dataclass. Each panel has its own scale."
    return chart.draw(panels, caption), chart.description(panels)


def headline_table(rows: list[Row]) -> str:
    lines = [["", our_title([row for row in rows if row["name"] in HEADLINES]), "others"]]
    for name, (text, form) in HEADLINES.items():
        if own := [row for row in rows if row["name"] == name]:
            others = "; ".join(quoted_peers(own, form))
            lines.append([text, form.format(rounded(own[0]["value"])), others])
    return table(*lines)


def runs_text(rows: list[Row]) -> str:
    """Return a sentence for each run that has recorded some of the rows."""
    rows_by_run: dict[str, list[Row]] = {}
    for row in rows:
        host = f"with {our_title([row])} and Python {row['python']}"
        if run := row.get("run"):
            host += f" on {run['cores']} cores, in a run that began {run['began']}"
            host += f" and took {run['took_s'] / 60:.1f} minutes"
        rows_by_run.setdefault(host, []).append(row)
    return "\n".join(
        f"{len(own)} of the {len(rows)} recorded rows were measured {host}." for host, own in rows_by_run.items()
    )


def limit_cell(limits: Limits, name: str, baseline: str, row: Row | None) -> str:
    if (name, baseline) not in limits:
        return ""
    bound = "≥" if plan.KINDS[name] == plan.RATE else "≤"
    is_missed = row is not None and not plan.holds(limits, name, baseline, row["ratio"])
    return f"{bound} {limits[name, baseline]:.3g}{' **missed**' if is_missed else ''}"


def detail_line(name: str, baseline: str, row: Row | None, floors: Limits) -> list[str]:
    limits = [limit_cell(each, name, baseline, row) for each in (floors, plan.GOALS)]
    if row is None:
        return [f"`{name}`", "**no figure**", baseline, "", *limits, ""]
    ours = f"{rounded(row['value'])} {row['unit']}"
    rounds = f"{row['runs']} in {row['took_s']:.0f} s" if "took_s" in row else str(row["runs"])
    return [f"`{name}`", ours, f"{baseline}: {shown_baseline(row)}", f"{row['ratio']:.3g}", *limits, rounds]


def detail_table(rows: list[Row]) -> str:
    """Return a line for each figure and baseline of the plan, also where none was recorded."""
    recorded = {(row["name"], row["baseline_name"]): row for row in rows}
    pairs = [(name, baseline) for each in plan.MEASURES for name in each.figures() for baseline in each.baselines]
    header = ["row", "zmqcluster", "baseline", "ratio", "floor", "goal", "rounds"]
    floors = plan.recorded_floors()  # floors.py may just have written them
    return table(header, *(detail_line(*pair, recorded.get(pair), floors) for pair in pairs))


def release_table(releases: dict[str, dict[str, Row]]) -> str:
    lines = [["zmqcluster", "against", "rows compared", "median", f"rows above {COST_MAX}"]]
    for version, rows in releases.items():
        ours = joined_versions(row["zmqcluster"] for row in rows.values())
        costs = sorted(((row["cost"], name) for name, row in rows.items()), reverse=True)
        worse = ", ".join(f"`{name}` {cost:.2f}" for cost, name in costs if cost > COST_MAX)
        lines.append([ours, version, str(len(costs)), f"{statistics.median(cost for cost, _ in costs):.2f}", worse])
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


def replaced(text: str, pattern: str, new: str) -> str:
    """Raises ValueError unless exactly one part of ``text`` matches."""
    before, after = re.split(pattern, text, flags=re.MULTILINE)
    return before + new + after


def updated_pages() -> dict[Path, str]:
    """Return the text of each page and of the chart with the recorded figures."""
    rows, releases, cuts = (
        json.loads((ROOT / f"benchmarks/{name}.json").read_text(encoding="utf-8"))
        for name in ("latest", "releases", "cuts")
    )
    picture, alt_text = chart_and_alt_text(rows)
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    readme = replaced(readme, rf"^!\[.*\]\({CHART_FILE}\)$", f"![{alt_text}]({CHART_FILE})")
    readme = replaced(readme, r"^\| \| zmqcluster .*\n(?:\|.*\n)+", headline_table(rows))
    results = RESULTS_PAGE.format(
        releases=release_table(releases), cuts=cut_table(cuts), runs=runs_text(rows), rows=detail_table(rows)
    )
    return {ROOT / "README.md": readme, ROOT / "benchmarks/RESULTS.md": results, ROOT / CHART_FILE: picture}


def outdated_pages() -> dict[Path, str]:
    pages = updated_pages().items()
    return {path: text for path, text in pages if not path.exists() or text != path.read_text(encoding="utf-8")}


def write_pages() -> None:
    for path, text in outdated_pages().items():
        path.write_text(text, encoding="utf-8")
        print(f"figures written to {path.relative_to(ROOT)}")


if __name__ == "__main__":
    if sys.argv[1:] != ["--check"]:
        write_pages()
    elif outdated := [str(path.relative_to(ROOT)) for path in outdated_pages()]:
        sys.exit(f"{' and '.join(outdated)}: not the recorded figures; run python -m benchmarks.figures")
