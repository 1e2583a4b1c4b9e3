"""Write the recorded figures into the pages that quote them: ``python -m benchmarks.figures``, as ``--record`` does.

It writes all of RESULTS.md, draws the README's chart, and replaces the README's table and the chart's alt text.
descriptions.toml has the sections of RESULTS.md and the wording of its rows.
A peer that was measured in several ways is quoted with its best figure.
With ``--check`` nothing is written, and the exit code is 1 if a file differs.
"""

from __future__ import annotations

import json
import re
import runpy
import statistics
import sys
import tomllib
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
    "bus.request_p50_us": ("`Bus`: one request, median", "{} µs"),
    "queues.sqlite_drain": ("Stored queue on SQLite: three consumers drain a backlog", "{}/s"),
    "genserver.call_100": ("`GenServer`: calls of 100 callers, over encrypted TCP", "{}/s"),
    "link.call_p50_us": ("`GenServer`: one call from another node, median", "{} µs"),
    "served.transfers": ("`Workers`: exactly-once transfers, on PostgreSQL", "{}/s"),
}
QUOTED = CHARTED.keys() | HEADLINES.keys()
DESCRIPTIONS = tomllib.loads((ROOT / "benchmarks/descriptions.toml").read_text(encoding="utf-8"))
PEERS: dict[str, dict[str, str]] = DESCRIPTIONS["peers"]
PRODUCTS: dict[str, dict[str, dict[str, str]]] = DESCRIPTIONS["products"]
TITLES = {request: title for tables in PRODUCTS.values() for each in tables.values() for request, title in each.items()}
MEASURES = {name: measure for measure in plan.MEASURES for name in measure.figures()}
TIE_FACTOR = 1.1  # a smaller difference is within the noise of most rows
COST_MAX = 1.05  # see releases.py
CUT_OVERRUN_S_MAX = 0.2  # a cut that lasted longer than it should by more than this is marked
RESULTS_PAGE = """\
# Benchmark results

These are the recorded results of zmqcluster's benchmarks. [The benchmarks](README.md) describes each workload and how
each peer was tuned. To measure on your own machine, run `python -m zmqcluster bench` or `make bench`.

## Summary

{totals}
A difference of less than 10 % counts as a tie. Each row of the tables below counts once for each peer, so a workload
that reports CPU time and two latencies counts three times. The workloads are our own choice: look for the rows that
resemble yours.

{summary}
zmqcluster also has targets of its own. {limits} [The misses](#missed-goals-and-floors) are listed below.

## All rows

{runs}

- **Compare figures only within a row.** The contenders of a row ran alternately, and the host's speed varies over time.
- ↑ means that a higher figure is better, and ↓ that a lower one is. All figures in a row have the same unit.
- The words after a peer's figure say how zmqcluster compares with that peer. Our losses are in bold.
- A peer that was measured in several ways is shown at its best. An empty cell means that the peer is not part of that
  measurement, and **no figure** that a contender failed or was not installed.
- The column *for reference* has baselines that do not count in the summary, such as a theoretical limit, another
  configuration of zmqcluster, or a peer with weaker guarantees. *Host calibration* is the speed of calls through an
  `asyncio.Queue`, in calls per second or as the time of 1,000 calls.
- Each figure is the median of the number of rounds in the last column.

{products}
## Network cuts

Each cell shows how many messages a network outage lost, what the subscriber was told about the loss, and how long the
subscriber took to catch up after the outage. Duplicates and reordered messages are listed if there were any. The count
includes messages that were lost after the outage, before the connection worked again.

The figures are from one run of `make bench-cuts`. The times depend on when the next retransmission or connection
attempt happens to fall, so a difference of a second or two means nothing.
[The method](README.md#network-cuts) has the settings of each contender.

{cuts}
## Against earlier releases

Each figure is the time or size of the newer version divided by that of the older one, so a figure above 1 is a
regression. Each release runs with its own defaults. The table lists only releases that were measured alternately in one
run, because separate runs differ too much.

{releases}
## Missed goals and floors

A goal is an ambition, and a floor guards against regressions.
[Both](../docs/internals/benchmarks.md#floors-and-goals) limit the ratio of
zmqcluster's figure to that of a baseline. [plan.py](plan.py) lists all goals, and
[floors.json](floors.json) all floors.

{misses}
`python -m benchmarks.figures` generates this page from [latest.json](latest.json), [cuts.json](cuts.json) and
[releases.json](releases.json). The first two also record the versions of the peers.
"""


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


def is_rate(name: str) -> bool:
    return bool(plan.KINDS[name] == plan.RATE)


def advantage(row: Row) -> float:
    """Return how many times better zmqcluster is than the row's baseline. Below 1, the baseline is better."""
    ratio: float = max(row["value"] / row["baseline"], sys.float_info.epsilon)  # our figure can be zero
    return ratio if is_rate(row["name"]) else 1 / ratio


def is_win(row: Row) -> bool:
    return advantage(row) >= TIE_FACTOR


def is_loss(row: Row) -> bool:
    return advantage(row) <= 1 / TIE_FACTOR


def comparison(row: Row) -> str:
    """Return how zmqcluster compares with the row's baseline, such as "1.8x better"."""
    if not is_win(row) and not is_loss(row):
        return "about equal"
    side = "better" if is_win(row) else "worse"
    return f"{rounded(max(advantage(row), 1 / advantage(row)))}x {side}" if row["value"] > 0 else side


def figure_title(name: str) -> str:
    """Return what distinguishes a figure from the others of its measurement, such as "median latency", if anything."""
    endings = [ending for ending in DESCRIPTIONS["figures"] if name.endswith((f"_{ending}", f".{ending}"))]
    return DESCRIPTIONS["figures"][max(endings, key=len)] if endings and MEASURES[name].names else ""


def description(name: str) -> str:
    return ": ".join(filter(None, [TITLES.get(MEASURES[name].request), figure_title(name)]))


def heading(request: str) -> str:
    """Return the product and the description of a measurement, or its name while it has no description."""
    for product, tables in PRODUCTS.items():
        if any(request in each for each in tables.values()):
            return f"{product}: {TITLES[request]}"
    return request


def baseline_title(name: str, baseline: str) -> str:
    for peer, methods in PEERS.items():
        if baseline in methods:
            return f"{peer} {methods[baseline]}".strip()
    titles: dict[str, str] = DESCRIPTIONS["references"]
    keys = (f"{name}.{baseline}", f"{name.partition('.')[0]}.{baseline}", baseline)
    return next((titles[key] for key in keys if key in titles), baseline)


def best_of_peer(peer: str, rows: list[Row]) -> Row | None:
    """Return the row with the best figure of ``peer`` among the rows of one name, or None if it was not measured."""
    measured = [row for row in rows if row["baseline_name"] in PEERS[peer]]
    return min(measured, key=advantage, default=None)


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
    """Return the chart's panel for one figure: our bars and one for each peer, or no bars if it was not recorded."""
    figures = {}
    if own := [row for row in rows if row["name"] == name]:
        best_rows = {peer: best_of_peer(peer, own) for peer in chart.PEERS}
        if peers := {peer: row["baseline"] for peer, row in best_rows.items() if row}:
            direct = {row["baseline_name"]: row["baseline"] for row in own if row["baseline_name"] == chart.DIRECT_IPC}
            figures = {chart.OURS: own[0]["value"], **direct, **peers}
    bars = [chart.Bar(contender, value, rounded(value)) for contender, value in figures.items()]
    return chart.Panel(*CHARTED[name], is_rate(name), bars)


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
        f"{len(own)} of the {len(rows)} recorded ratios were measured {host}." for host, own in rows_by_run.items()
    )


def names_of(requests: Iterable[str]) -> list[str]:
    return [name for request in requests for name, measure in MEASURES.items() if measure.request == request]


def rows_named(name: str, rows: list[Row]) -> list[Row]:
    return [row for row in rows if row["name"] == name]


def peer_rows(peer: str, names: Iterable[str], rows: list[Row]) -> list[Row]:
    """Return the peer's best row for each of these figures that has one."""
    return [best for name in names if (best := best_of_peer(peer, rows_named(name, rows)))]


def score(rows: list[Row]) -> tuple[int, int, int]:
    """Return the numbers of our wins, ties and losses."""
    wins_count, losses_count = sum(map(is_win, rows)), sum(map(is_loss, rows))
    return wins_count, len(rows) - wins_count - losses_count, losses_count


def totals_text(rows: list[Row]) -> str:
    compared = [row for peer in PEERS for row in peer_rows(peer, MEASURES, rows)]
    text = "Of {} comparisons with other products, zmqcluster wins {}, ties {} and loses {}."
    return text.format(len(compared), *score(compared)) if compared else "No other product was measured."


def summary_table(rows: list[Row]) -> str:
    lines = [["product", "against", "wins", "ties", "losses", "largest win", "largest loss"]]
    for product, tables in PRODUCTS.items():
        names = names_of(request for requests in tables.values() for request in requests)
        link = f"[{product}](#{product.lower().replace(' ', '-')})"
        for peer in PEERS:
            if own := peer_rows(peer, names, rows):
                win = max(filter(is_win, own), key=advantage, default=None)
                loss = min(filter(is_loss, own), key=advantage, default=None)
                extremes = [f"{description(row['name'])} ({comparison(row)})" if row else "" for row in (win, loss)]
                lines.append([link, peer, *map(str, score(own)), *extremes])
    return table(*lines)


def has_peer(name: str, peer: str) -> bool:
    return not PEERS[peer].keys().isdisjoint(MEASURES[name].baselines)


def peer_cell(peer: str, rows: list[Row]) -> str:
    best = best_of_peer(peer, rows)
    if best is None:
        return "**no figure**"
    figure = f"{shown_baseline(best)} {PEERS[peer][best['baseline_name']]}".strip()
    verdict = f"we are {comparison(best)}"
    return f"{figure} (**{verdict}**)" if is_loss(best) else f"{figure} ({verdict})"


def reference_cell(name: str, rows: list[Row]) -> str:
    figures = {row["baseline_name"]: shown_baseline(row) for row in rows}
    references = [each for each in MEASURES[name].baselines if not any(each in peer for peer in PEERS.values())]
    return "; ".join(f"{baseline_title(name, each)}: {figures.get(each, '**no figure**')}" for each in references)


def measurement_table(names: list[str], rows: list[Row]) -> str:
    """Return a line for each figure, also if none was recorded. Columns that would be empty are left out."""
    lines = [["measurement", "zmqcluster", *PEERS, "for reference", "rounds"]]
    for name in names:
        own = rows_named(name, rows)
        unit = f"{re.sub('^us$', 'µs', MEASURES[name].unit_of(name))} {'↑' if is_rate(name) else '↓'}"
        ours, rounds = (f"{rounded(own[0]['value'])} {unit}", str(own[0]["runs"])) if own else ("**no figure**", "")
        peers = [peer_cell(peer, own) if has_peer(name, peer) else "" for peer in PEERS]
        lines.append([f"{description(name)} (`{name}`)", ours, *peers, reference_cell(name, own), rounds])
    columns = [column for column in zip(*lines, strict=True) if any(column[1:])]
    return table(*map(list, zip(*columns, strict=True)))


def product_sections(rows: list[Row]) -> str:
    parts = []
    for product, tables in PRODUCTS.items():
        parts.append(f"### {product}\n")
        parts += [f"#### {title}\n\n{measurement_table(names_of(each), rows)}" for title, each in tables.items()]
    return "\n".join(parts)


def judged(limits: Limits, rows: list[Row]) -> list[Row]:
    return [row for row in rows if (row["name"], row["baseline_name"]) in limits]


def missed(limits: Limits, rows: list[Row]) -> list[Row]:
    own = judged(limits, rows)
    return [row for row in own if not plan.holds(limits, row["name"], row["baseline_name"], row["ratio"])]


def limits_text(limits: dict[str, Limits], rows: list[Row]) -> str:
    counts = [f"{len(missed(each, rows))} of {len(judged(each, rows))} {kind}s" for kind, each in limits.items()]
    return f"It misses {' and '.join(counts)}."


def miss_table(limits: dict[str, Limits], rows: list[Row]) -> str:
    lines = [["measurement", "baseline", "ratio", "missed"]]
    for kind, each in limits.items():
        for row in missed(each, rows):
            name, baseline = row["name"], row["baseline_name"]
            limit = f"{kind}: {'at least' if is_rate(name) else 'at most'} {each[name, baseline]:.3g}"
            ratio = f"{row['ratio']:.3g}"
            lines.append([f"{description(name)} (`{name}`)", baseline_title(name, baseline), ratio, limit])
    return table(*lines)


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
    limits = {"floor": plan.recorded_floors(), "goal": plan.GOALS}  # floors.py may just have written the floors
    results = RESULTS_PAGE.format(
        totals=totals_text(rows),
        summary=summary_table(rows),
        limits=limits_text(limits, rows),
        runs=runs_text(rows),
        products=product_sections(rows),
        cuts=cut_table(cuts),
        releases=release_table(releases),
        misses=miss_table(limits, rows),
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
