"""examples/auction as its one command starts it. tests/netlab/test_auction.py adds hosts and partitions."""

import os
import re
import signal
from contextlib import contextmanager

import httpx
import pytest

from tests.support.command_line.launcher import up
from tests.support.node_process import free_port
from tests.support.readme import ROOT, run_python
from tests.support.web.auction import ROOMS, WITHIN_S, bidding, copy_example, plant_bugs
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster


@contextmanager
def auction_house(folder, hammer_s):
    port = free_port()
    with up(folder, UVICORN_PORT=str(port), HAMMER_S=str(hammer_s)) as script:
        script.expect("Uvicorn running")
        script.expect("(?s)(listens at.*){3}")
        yield script, f"http://127.0.0.1:{port}"
        script.stop()


def node_pids(script):
    """Return the pid of the last start of each node."""
    return list(map(int, dict(re.findall(r"(\S+@\S+) started with pid (\d+)", script.output())).values()))


@pytest.mark.always
@pytest.mark.timeout(300)
def test_each_sale_is_settled_once_through_kills_and_a_deploy(tmp_path) -> None:
    folder = copy_example(tmp_path)
    with (
        auction_house(folder, 0.2) as (script, address),
        httpx.Client(base_url=address, trust_env=False, timeout=WITHIN_S) as client,
    ):
        with bidding(client) as bidders:
            for number in (signal.SIGKILL, signal.SIGTERM):
                pids = node_pids(script)
                assert len(pids) == 3
                for pid in pids:
                    bidders.wait_for_sales()
                    script.skip_output()
                    os.kill(pid, number)
                    script.expect("(?s)listens at.* is up")
        bidders.check_ledger(str(folder / "auction.db"))


@pytest.mark.always
@pytest.mark.timeout(300)
def test_each_sale_is_settled_once_through_crashes_a_hang_and_a_deploy(tmp_path) -> None:
    """tests/simulation/bus/server_handlers/test_auction_throughput.py asserts the throughput, in virtual time."""
    folder = copy_example(tmp_path)
    program = plant_bugs(folder)
    # The deploy waits for the hung handler as long as the rooms' shutdown_s allows, which is 48 s by default.
    program.write_text(program.read_text().replace("start=ROOMS)", "start=ROOMS, shutdown_s=5)"))
    hung, *others = ROOMS
    with (
        auction_house(folder, 0.2) as (script, address),
        httpx.Client(base_url=address, trust_env=False, timeout=WITHIN_S) as client,
    ):
        pids = node_pids(script)
        with bidding(client) as bidders:
            bidders.wait_for_sales()
            hang = client.post(f"/rooms/{hung}/bids", json={"lot": 1, "bidder": "hang", "price": 1})
            assert hang.status_code == 503
            bidders.sends_bad_bids = True
            hung_count = len(bidders.prices[hung])
            bidders.wait_for_sales(others, lots_count=10)
            assert len(bidders.prices[hung]) == hung_count
            assert node_pids(script) == pids
            for pid in pids:
                script.skip_output()
                os.kill(pid, signal.SIGTERM)
                script.expect("(?s)listens at.* is up")
                bidders.wait_for_sales(others)
            bidders.wait_for_sales()
        bidders.check_ledger(str(folder / "auction.db"))
    assert "Room <" in script.output() and "Ledger <" in script.output()  # their crash reports
    assert "exceeded its restart limit" not in script.output()


def test_browser_sees_a_bid_its_sale_and_the_settlement(tmp_path) -> None:
    with auction_house(copy_example(tmp_path), 1) as (script, address), chromium() as browser:
        bidder, watcher = (open_page(browser, address).page for _ in range(2))
        bidder.fill("#bidder", "<b>Ada")
        bidder.click("#wine button")
        expect(watcher.locator("#wine .last")).to_have_text("Lot 1 went to <b>Ada for 10.", timeout=WITHIN_S * 1000)
        expect(watcher.locator("#settled")).to_contain_text("1, for 10", timeout=WITHIN_S * 1000)
        late = watcher.request.post(f"{address}/rooms/wine/bids", data={"lot": 1, "bidder": "Bob", "price": 20})
        assert (late.status, late.json()) == (409, {"detail": "lot 1 is not on sale"})
    assert "Traceback" not in script.output()


@pytest.mark.timeout(630)
def test_own_tests_of_the_example_pass() -> None:
    ran = run_python("-m", "pytest", "-p", "no:cacheprovider", str(ROOT / "examples/auction"), timeout_s=600)
    assert ran.returncode == 0, ran.stdout + ran.stderr
