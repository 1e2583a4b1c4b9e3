"""The page of jobs in a real browser, and the commands that it offers in a real shell."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.durable.checkouts import ERROR
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
SHOWN_MS_MAX = 30_000
KEY = "o'neil <i>$HOME</i>"
PROGRAM = f"""
import zmqcluster as zc
from tests.support.durable.checkouts import checkouts, start, world

async def main():
    await zc.Supervisor.start_link([checkouts])
    await checkouts["bob"].cancel_and_raise.enqueue()
    await start("failed", "suspended", key={KEY!r})
    while not [each async for each in checkouts.jobs(status="failed")]:
        await start()
    world.is_down = False
    print("ready", flush=True)
    await zc.forever()

zc.run(main, name="a@127.0.0.1", topologies=[zc.Local()], inspect_values=True)
"""


@pytest.fixture
def address(tmp_path_factory, monkeypatch):
    folder = tmp_path_factory.mktemp("run")
    folder.chmod(0o700)
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(folder))
    monkeypatch.setenv("ZMQCLUSTER_COOKIE", "a cookie of the test of jobs")
    monkeypatch.setenv("ZMQCLUSTER_STORE", str(folder / "shop.db"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    started = []
    try:
        for arguments in (["-c", PROGRAM], ["-m", "zmqcluster", "dashboard", "a", "--port", "0"]):
            started.append(subprocess.Popen([sys.executable, *arguments], cwd=ROOT, stdout=subprocess.PIPE, text=True))
            line = started[-1].stdout.readline()
            assert line
        yield line.strip()
    finally:
        for process in started:
            process.kill()
            process.communicate()


def test_a_failed_job_is_found_from_the_headline_and_repaired_with_the_copied_command(address):
    with chromium() as browser:
        opened = open_page(browser, address, permissions=["clipboard-read"])
        page = opened.page
        expect(page.locator("#sentences")).to_contain_text("One job has failed", timeout=SHOWN_MS_MAX)
        page.get_by_role("link", name="Show them").first.click()
        body = page.locator("#work-body")
        for text in (KEY, f"ConnectionError: {ERROR}", "waits for “approval”", "cancel_and_raise()"):
            expect(body).to_contain_text(text, timeout=SHOWN_MS_MAX)
        expect(body.locator("b, i")).to_have_count(0)
        body.get_by_text("retry, discard").click()
        body.get_by_role("button", name="Copy: retry", exact=True).click()
        command = page.evaluate("navigator.clipboard.readText()")
        page.set_viewport_size({"width": 390, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") == 390
        body.get_by_role("link", name=KEY).first.click()
        expect(page.locator("#jobs")).to_contain_text("step “charge” has failed", timeout=SHOWN_MS_MAX)
        assert "retry delivered" in subprocess.check_output(["sh", "-c", command], cwd=ROOT, text=True, timeout=60)
        page.get_by_role("link", name="Cluster").click()
        expect(page.locator("#sentences li").first).to_contain_text("One message is parked", timeout=SHOWN_MS_MAX)
        assert opened.errors == []
