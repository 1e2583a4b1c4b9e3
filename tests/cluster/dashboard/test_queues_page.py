"""The findings of stored queues in a real browser, from the death of a worker to their repair."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.cluster.dashboard.test_bus_page import SHOWN_MS_MAX, first_line, kill, start
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

KILLED_WORKER = """
import os, zmqcluster as zc
def process(message):
    if message.value:
        os._exit(9)
    raise ValueError("<img src=x onerror=alert(1)>\\x1b[2J")
bus = zc.Bus("docs", name="worker")
bus.enqueue("<img/src=typo", 0)
for value in range(3):
    bus.enqueue("documents.new", value, id=f"invoice-{value}")
bus.enqueue_many("documents.new", [0, 0], delay_s=3600)
bus.consume("documents.*", process, queue="<img/src=x\\u202e", retries=0)
bus.wait()
"""
WORKER = """
import zmqcluster as zc
bus = zc.Bus("docs", name="worker")
bus.consume("documents.*", print, queue="<img/src=x\\u202e")
bus.wait()
"""
IDLE_FRONT = "import zmqcluster as zc; zc.Bus('docs', name='front').wait()"


def test_findings_are_text_and_end_with_their_repair(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path_factory.mktemp("run")))
    monkeypatch.setenv("ZMQCLUSTER_STORE", str(tmp_path_factory.mktemp("store") / "docs.db"))
    monkeypatch.setenv("ZMQCLUSTER_INSPECT_VALUES", "yes")
    with ExitStack() as stack:
        stack.callback(kill, worker := start("-c", KILLED_WORKER))
        assert worker.wait(SHOWN_MS_MAX / 1000) == 9
        stack.callback(kill, start("-c", IDLE_FRONT))
        stack.callback(kill, dashboard := start("-m", "zmqcluster", "dashboard", "--port", "0"))
        opened = open_page(stack.enter_context(chromium()), first_line(dashboard))
        headline = opened.page.locator("#sentences")
        for text in (r"(ValueError: <img src=x onerror=alert(1)>\u001b[2J)", "It has 2 messages", "'<img/src=typo'"):
            expect(headline).to_contain_text(text, timeout=SHOWN_MS_MAX)
        expect(opened.page.locator("#stored-queues td")).to_contain_text([r"<img/src=x\u202e", "0", "1", "2", "1", "1"])
        expect(opened.page.locator("img")).to_have_count(0)

        for repair in ("--retry invoice-0", "--scope docs --drop-unmatched >"):
            subprocess.run([sys.executable, "-m", "zmqcluster", "queues", *repair.split()], check=True)
        stack.callback(kill, start("-c", WORKER))
        expect(headline).to_have_text("All is well: 2 programs run.", timeout=SHOWN_MS_MAX)
        expect(opened.page.locator("#stored-queues td").last).to_have_text("–", timeout=SHOWN_MS_MAX)
        assert opened.errors == []
