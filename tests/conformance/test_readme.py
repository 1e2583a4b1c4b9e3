"""The figures and links of the README and the examples are right."""

import json
import re
import runpy
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support.readme import README, ROOT, anchor_of, run_python

FOLDERS = ("examples", "docs", "benchmarks", "deploy")
PAGES = sorted([*ROOT.glob("*.md"), *(page for folder in FOLDERS for page in (ROOT / folder).rglob("*.md"))])


def test_figures_are_those_last_recorded() -> None:
    ran = run_python(str(ROOT / "benchmarks/figures.py"), "--check")
    assert (ran.stderr, ran.returncode) == ("", 0)


def measured(name: str, unit: str, **baselines: float) -> list[dict[str, object]]:
    common = {"name": name, "value": 1.0, "unit": unit, "ratio": 1.0, "versions": {"zmqcluster": "0.4.0"}}
    return [{**common, "baseline_name": each, "baseline": figure} for each, figure in baselines.items()]


def test_a_peer_is_quoted_with_its_highest_rate_and_its_shortest_time() -> None:
    figures = runpy.run_path(str(ROOT / "benchmarks/figures.py"))
    rates = measured("bus.flood_rate", "messages/s", zmq_asyncio=10, zmq_blocking_batched=30, zmq_blocking=20)
    times = measured("link.call_p50_us", "us", zmq_asyncio=70, raw_echo=50, zmq_blocking=60, nats=80)
    headlines = figures["headline_table"](rates + times)
    assert "| pyzmq 30/s (in batches) |" in headlines
    assert "| pyzmq 50 µs (blocking, without encoding); NATS 80 µs |" in headlines


def test_each_figure_and_baseline_has_its_own_description() -> None:
    figures = runpy.run_path(str(ROOT / "benchmarks/figures.py"))
    measures = figures["MEASURES"]
    advice = "complete benchmarks/descriptions.toml"
    assert figures["TITLES"].keys() == {each.request for each in measures.values()}, advice
    descriptions = [figures["description"](name) for name in measures]
    assert [each for each in descriptions if descriptions.count(each) > 1] == [], advice
    described = set(figures["DESCRIPTIONS"]["references"]).union(*figures["PEERS"].values())
    assert {baseline for each in measures.values() for baseline in each.baselines} - described == set(), advice


def test_figures_are_labelled_with_each_version_that_recorded_one() -> None:
    headline_table = runpy.run_path(str(ROOT / "benchmarks/figures.py"))["headline_table"]
    rows = measured("bus.flood_rate", "messages/s", nats=10, beam=20)
    assert headline_table(rows).startswith("| | zmqcluster 0.4.0 | others |")
    rows[1]["versions"] = {"zmqcluster": "0.3.0"}
    assert headline_table(rows).startswith("| | zmqcluster 0.3.0 and 0.4.0 | others |")


@pytest.mark.parametrize(
    ("name", "unit", "peers", "heading"),
    [
        ("bus.flood_rate", "messages/s", {"pyzmq": 0.25, "zenoh": 0.5}, "The Bus is ahead or level"),
        ("bus.flood_rate", "messages/s", {"pyzmq": 0.25, "zenoh": 2.0}, "The Bus is behind"),
        ("bus.steady_cpu_us", "us", {"pyzmq": 4.0, "zenoh": 2.0}, "The Bus is ahead or level"),
        ("bus.steady_cpu_us", "us", {"pyzmq": 0.25, "zenoh": 2.0}, "The Bus is behind"),
    ],
)
def test_chart_shows_the_bus_behind_where_any_peer_is_better(
    name: str, unit: str, peers: dict[str, float], heading: str
) -> None:
    chart_and_alt_text = runpy.run_path(str(ROOT / "benchmarks/figures.py"))["chart_and_alt_text"]
    picture, alt_text = chart_and_alt_text(measured(name, unit, **peers))
    texts = [each.text for each in ElementTree.fromstring(picture).findall("{*}text")]
    assert texts[3] == heading
    assert texts[6:12] == ["Bus", "1", "pyzmq", f"{peers['pyzmq']:g}", "Zenoh", f"{peers['zenoh']:g}"]
    assert ("behind" in alt_text) == ("behind" in heading)


@pytest.mark.parametrize(("pyzmq", "heading"), [(2.0, "The Bus is ahead or level"), (0.5, "The Bus is behind")])
def test_chart_shows_direct_ipc_but_judges_the_default_settings(pyzmq: float, heading: str) -> None:
    chart_and_alt_text = runpy.run_path(str(ROOT / "benchmarks/figures.py"))["chart_and_alt_text"]
    picture, _ = chart_and_alt_text(measured("bus.steady_cpu_us", "us", pyzmq=pyzmq, direct_ipc=0.25))
    texts = [each.text for each in ElementTree.fromstring(picture).findall("{*}text")]
    assert texts[3] == heading
    assert texts[6:12] == ["Bus", "1", "direct_ipc", "0.25", "pyzmq", f"{pyzmq:g}"]


def test_each_panel_without_encryption_is_also_measured_with_direct_ipc() -> None:
    figures = runpy.run_path(str(ROOT / "benchmarks/figures.py"))
    lacking = [name for name in figures["CHARTED"] if "direct_ipc" not in figures["MEASURES"][name].baselines]
    assert lacking == ["bus.tcp_bursts_cpu_us", "bus.tcp_frames_cpu_us"]


def test_each_recorded_baseline_on_pyzmq_counts_for_its_best_figure() -> None:
    recorded = json.loads((ROOT / "benchmarks/latest.json").read_text(encoding="utf-8"))
    baselines = {row["baseline_name"] for row in recorded if row["baseline_name"].startswith("zmq_")}
    assert baselines <= runpy.run_path(str(ROOT / "benchmarks/figures.py"))["PEERS"]["pyzmq"].keys()


def prose(page: Path) -> str:
    """Return a page without its code blocks, whose comments look like headings."""
    return re.sub(r"^ *```.*?^ *```$", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.MULTILINE)


def anchors(page: Path) -> set[str]:
    return set(map(anchor_of, re.findall(r"^#{1,3} (.*)$", prose(page), re.MULTILINE)))


def broken_links(page: Path) -> list[str]:
    broken = []
    for path, mark, anchor in re.findall(r"\]\(([^)#:\s]*)(#?)([^):\s]*)\)", prose(page)):
        target = page.parent / path if path else page
        if not target.exists() or (mark and anchor not in anchors(target / "README.md" if target.is_dir() else target)):
            broken.append(path + mark + anchor)
    return broken


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
@pytest.mark.always
def test_links_of_page_lead_somewhere(page: Path) -> None:
    assert broken_links(page) == []


def test_missing_file_or_heading_is_a_broken_link(tmp_path: Path) -> None:
    good, bad = ["#the-init-method", "a.md#the-init-method", "https://a.example/#b"], ["#comment", "a.md#b", "b.md#b"]
    links = " ".join(f"[link]({target})" for target in good + bad)
    (tmp_path / "a.md").write_text(f"## The `init` method\n```\n# comment\n```\n{links}", encoding="utf-8")
    assert broken_links(tmp_path / "a.md") == bad


def test_commands_of_readme_are_targets_of_make() -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE))
    assert set(re.findall(r"`make ([a-z-]+)", README)) <= targets
