"""Write the figures of latest.json into the two READMEs: ``python -m benchmarks.figures``, which ends ``make bench``.

Each has one table of figures, which is found by the beginning of its header. A row that was not recorded is left out.
With ``--check`` nothing is written, and the exit code is 1 if a table differs.
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Any

Row = dict[str, Any]
ROOT = Path(__file__).parents[1]
HEADLINES = {  # name: its text, the format of a figure, and the baseline of the last column
    "workers.failover_ms": ("from a `kill -9` of its node to a worker's next answer", "{} ms", None),
    "durable.takeover_ms": ("from a `kill -9` until all 1,000 workers of that node have answered", "{} ms", None),
    "detect.kill9_ms": ("time to detect a `kill -9` of a node", "{} ms", None),
    "durable.sqlite": ("committed changes of 1,000 workers on one node, SQLite", "{}/s", None),
    "durable.postgres": ("the same with PostgreSQL", "{}/s", None),
    "workers.call": ("reads from workers of the same node, by key", "{}/s", None),
    "local.call": ("calls to a process of the same node", "{}/s", "asyncio_queue"),
    "link.one_way": ("messages to another node", "{}/s", "zmq_asyncio"),
    "link.call_100": ("calls to another node, by 100 callers", "{}/s", "zmq_asyncio"),
    "link.call_p50_us": ("a single such call, p50", "{} µs", "zmq_asyncio"),
    "direct.call_p50_us": ("the same with [`direct_ipc`](docs/guides/nodes.md#nodes-on-one-host)", "{} µs", None),
    "local.memory_server": ("memory of an idle server", "{} bytes", "asyncio_queue"),
    "overload.goodput_10x": ("goodput in 10 s of tenfold overload, as a share of capacity", "{} %", None),
}
DETAILS = ("workers.", "commit.", "index.", "jobs.", "limits.", "served.", "follow.")
VERDICTS = {"": "", "ok": "holds", "BELOW ITS FLOOR": "**missed**"}


def rounded(value: float) -> str:
    """Return three significant digits, and two below 100."""
    return f"{float(f'{value:.{3 if value >= 100 else 2}g}'):,.10g}"


def table(*lines: list[str]) -> str:
    header, *rows = ("|" + "".join(f" {cell} |" if cell else " |" for cell in line) + "\n" for line in lines)
    return "".join([header, "|---" * len(lines[0]) + "|\n", *rows])


def headline_table(rows: list[Row]) -> str:
    lines = [["", "zmqcluster", f"Erlang/OTP {rows[0]['versions'].get('otp', '')}".strip(), "asyncio, pyzmq"]]
    for name, (text, form, other) in HEADLINES.items():
        if own := [row for row in rows if row["name"] == name]:
            baselines = {row["baseline_name"]: row["baseline"] for row in own}
            values, scale = [own[0]["value"], baselines.get("beam"), baselines.get(other)], 100 if "%" in form else 1
            lines.append([text, *("" if each is None else form.format(rounded(each * scale)) for each in values)])
    return table(*lines)


def detail_table(rows: list[Row]) -> str:
    lines = [["recorded row", "zmqcluster", "baseline", "ratio", "floor"]]
    for row in rows:
        name, baseline = row["name"], row["baseline_name"]
        if name.startswith(DETAILS) or row["floor"] == "BELOW ITS FLOOR":
            ours = "see the README" if name in HEADLINES else f"{rounded(row['value'])} {row['unit']}"
            mark = VERDICTS[row["floor"]]
            lines.append([f"`{name}`", ours, f"{baseline}: {rounded(row['baseline'])}", rounded(row["ratio"]), mark])
    return table(*lines)


def updated_pages() -> dict[Path, str]:
    """Return the text of each page with the recorded figures."""
    rows = json.loads((ROOT / "benchmarks/latest.json").read_text(encoding="utf-8"))
    pages: dict[Path, str] = {}
    for path, new in ((ROOT / "README.md", headline_table(rows)), (ROOT / "benchmarks/README.md", detail_table(rows))):
        start = re.escape(new.partition("zmqcluster")[0])
        before, after = re.split(rf"(?m)^{start}zmqcluster \|.*\n(?:\|.*\n)+", path.read_text(encoding="utf-8"))
        pages[path] = before + new + after
    return pages


if __name__ == "__main__":
    for path, text in updated_pages().items():
        if text != path.read_text(encoding="utf-8"):
            if sys.argv[1:] == ["--check"]:
                sys.exit(f"{path.relative_to(ROOT)} differs from latest.json: run python -m benchmarks.figures")
            path.write_text(text, encoding="utf-8")
            print(f"figures written to {path.relative_to(ROOT)}")
