"""The dashboard in a real browser, beside a real cluster that loses a node."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

import pytest

from tests.support.web.browser import OpenPage, chromium, expect, open_page
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.monitoring.inspect import NodeReport, Overview, PeerOverview

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
SHOWN_MS_MAX = 30_000  # of a browser and a cluster, on a busy machine
COOKIE = "a cookie of the dashboard's test"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, subprocess.Popen[str]]]:
    """Three nodes with 30 workers. Each prints a line when it sees the others."""
    folder = tmp_path_factory.mktemp("run")
    folder.chmod(0o700)
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("ZMQCLUSTER_RUN_DIR", str(folder))
        environment.setenv("ZMQCLUSTER_COOKIE", COOKIE)
        started = {
            name: subprocess.Popen(
                [sys.executable, "-m", "tests.support.web.watched_node", name],
                cwd=ROOT,
                stdout=subprocess.PIPE,
                text=True,
            )
            for name in "abc"
        }
        for process in started.values():
            assert process.stdout is not None and process.stdout.readline() == "ready\n"
        yield started
        for process in started.values():
            process.kill()
            process.communicate()


@pytest.fixture(scope="module")
def server(nodes: dict[str, subprocess.Popen[str]]) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", "zmqcluster", "dashboard", "a", "--port", "0"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as server:
        yield server
        server.terminate()


@pytest.fixture(scope="module")
def opened(server: subprocess.Popen[str]) -> Iterator[OpenPage]:
    assert server.stdout is not None
    address = server.stdout.readline().strip()
    with chromium() as browser:
        opened = open_page(browser, address, viewport={"width": 1280, "height": 900})
        expect(opened.page.locator("#sentences")).to_have_text(
            "All is well: 3 nodes see each other, 30 workers run.", timeout=SHOWN_MS_MAX
        )
        yield opened


def test_a_healthy_cluster(opened: OpenPage) -> None:
    page = opened.page
    expect(page.locator("#picture .dot")).to_have_count(30)
    expect(page.locator("#nodes tbody tr")).to_have_count(3)


def test_names_are_text(opened: OpenPage) -> None:
    expect(opened.page.locator("#queues")).to_contain_text("invoices <b>PDF</b>", timeout=SHOWN_MS_MAX)
    expect(opened.page.locator("#queues b")).to_have_count(0)


def test_a_worker_is_found_and_a_node_shows_its_trees_by_keyboard(opened: OpenPage) -> None:
    page = opened.page
    page.get_by_role("searchbox").fill("don-07")
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("DON-07", timeout=SHOWN_MS_MAX)
    page.keyboard.press("Escape")
    page.get_by_role("button", name="b", exact=True).press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("zmqcluster.supervisor:donors", timeout=SHOWN_MS_MAX)
    page.keyboard.press("Escape")


def test_many_nodes_are_a_table_with_the_lost_ones_first(opened: OpenPage) -> None:
    names = [f"n{number:02}@10.0.0.1" for number in range(30)]
    history = ClusterHistory()
    for clock_ms, up in ((1_000, names), (2_000, names[:-1])):
        peers = tuple(PeerOverview(name, "visible", "up", 1) for name in up)
        reports = {name: NodeReport(Overview(name, 1, clock_ms, 9, 333, peers), {}, (), (), ()) for name in up}
        history.add(clock_ms, reports, dict.fromkeys(up, "up"))
    view = json.dumps(asdict(history.view()))
    own = opened.page.context
    page = own.browser.new_page(storage_state=own.storage_state(), viewport={"width": 390, "height": 800})
    page.route("**/live", lambda route: route.fulfill(body=f"data: {view}\n\n", content_type="text/event-stream"))
    page.goto(opened.page.url)
    expect(page.locator("#nodes tbody tr").first).to_contain_text("n29down", timeout=SHOWN_MS_MAX)
    expect(page.locator("#picture")).to_be_hidden()
    assert page.evaluate("document.documentElement.scrollWidth") == 390  # nothing sticks out on a phone
    page.close()


def test_a_killed_node_is_reported_and_its_workers_move(
    opened: OpenPage, nodes: dict[str, subprocess.Popen[str]]
) -> None:
    nodes["c"].kill()
    page = opened.page
    down = re.compile(r"c went down \d+ s ago. 30 workers run on the other 2. Its process ended.*")
    expect(page.locator("#sentences")).to_have_text(down, timeout=SHOWN_MS_MAX)
    expect(page.locator("#events")).to_contain_text("c went down: its process ended")


def test_no_error_and_no_request_elsewhere(opened: OpenPage) -> None:
    assert opened.errors == []
    own = opened.page.url
    assert [url for url in opened.requests if not url.startswith((own, "data:"))] == []
    assert "token" not in own


def test_a_page_whose_dashboard_has_ended_says_so(opened: OpenPage, server: subprocess.Popen[str]) -> None:
    server.terminate()
    expect(opened.page.locator("#sentences")).to_contain_text("The figures below are old", timeout=SHOWN_MS_MAX)
