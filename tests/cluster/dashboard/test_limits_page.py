"""Limits in a real browser, and the command ``limits`` beside a real node."""

import subprocess

import pytest

from tests.cluster.dashboard import test_jobs_page
from tests.cluster.dashboard.test_jobs_page import ROOT, SHOWN_MS_MAX, address  # noqa: F401
from tests.support.durable.limited_reports import KEY
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

PROGRAM = """
import zmqcluster as zc
from tests.support.durable.limited_reports import CHILDREN, printers, start_five

async def main():
    await zc.Supervisor.start_link(CHILDREN)
    await start_five()
    while (await printers.status()).backlog < 2:
        pass
    print("ready", flush=True)
    await zc.forever()

zc.run(main, name="a@127.0.0.1", topologies=[zc.Local()], inspect_values=True)
"""


def test_holders_are_found_from_the_headline_and_the_copied_command_pauses(request, monkeypatch):
    monkeypatch.setattr(test_jobs_page, "PROGRAM", PROGRAM)
    with chromium() as browser:
        opened = open_page(browser, request.getfixturevalue("address"), permissions=["clipboard-read"])
        page = opened.page
        expect(page.locator("#limits")).to_contain_text("unused running=7", timeout=SHOWN_MS_MAX)
        page.get_by_role("link", name="Show them").first.click()
        holders = page.locator("#work-body section", has_text="Holders of the limit desks")
        for text in (KEY, "group “<b>acme</b>", "waits for the limit “printers”"):
            expect(holders).to_contain_text(text, timeout=SHOWN_MS_MAX)
        expect(holders.locator("b, i")).to_have_count(0)
        holders.get_by_role("button", name="Copy: pause").click()
        command = page.evaluate("navigator.clipboard.readText()")
        assert "paused" in subprocess.check_output(["sh", "-c", command], cwd=ROOT, text=True, timeout=60)
        page.get_by_role("link", name="Cluster").click()
        expect(page.locator("#limits")).to_contain_text("desks running=0 (code: 2)", timeout=SHOWN_MS_MAX)
        page.set_viewport_size({"width": 390, "height": 800})
        assert page.evaluate("document.documentElement.scrollWidth") == 390
        assert opened.errors == []
