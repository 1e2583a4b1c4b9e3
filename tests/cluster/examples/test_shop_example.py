"""examples/shop with its Procfile, real nodes and a real browser, through the outage of its README."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.command_line.launcher import up
from tests.support.node_process import free_port
from tests.support.readme import ROOT
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

SHOP = ROOT / "examples/shop"
WITHIN_S = 30  # on a busy machine
# Appended to a copy of the example: only an order that begins while the file "hurry" exists expires during the test.
SHORT_HOLDS = """

def hurried(seconds):
    return 0.5 if Path("hurry").exists() else seconds


wait, set_alarm = zc.wait, zc.set_alarm
zc.wait = lambda name, timeout_s: wait(name, timeout_s=hurried(timeout_s))
zc.set_alarm = lambda name, after_s: set_alarm(name, hurried(after_s))
"""


@pytest.fixture
def address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Run a copy of the example in the current directory, and check that it ends at SIGTERM."""
    folder, port = tmp_path / "shop", free_port()
    shutil.copytree(SHOP, folder, ignore=shutil.ignore_patterns("shop.db*", "provider", "outage"))
    with (folder / "shop.py").open("a", encoding="utf-8") as program:
        program.write(SHORT_HOLDS)
    monkeypatch.chdir(folder)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    with tempfile.TemporaryDirectory(prefix="zc-") as run_dir:
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", run_dir)
        with up(folder, ZMQCLUSTER_RUN_DIR=run_dir, UVICORN_PORT=str(port), HOLD_S="600", STUCK_S="2") as system:
            for started in ("Uvicorn running", "shop@127.0.0.1 is up", "shop-2@127.0.0.1 is up"):
                system.expect(started)
            yield f"http://127.0.0.1:{port}"
            assert system.stop() == 0


def shell(commands: str) -> str:
    ran = subprocess.run(["sh", "-ec", commands], capture_output=True, text=True, timeout=WITHIN_S, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def shows(page: Any, selector: str, *texts: str) -> None:
    expect(page.locator(selector)).to_have_text(list(texts), timeout=WITHIN_S * 1000)


def test_outage_is_repaired_as_the_readme_says(address: str) -> None:
    _, begin_outage, list_failed, repair = re.findall(r"```sh\n(.*?)```", Path("README.md").read_text("utf-8"), re.S)
    with chromium() as browser:
        opened = open_page(browser, address)
        page = opened.page
        Path("hurry").touch()
        page.click("#seat-1")
        shows(page, "#orders b", "expired")
        shows(page, "#seat-1 small", "free")
        Path("hurry").unlink()

        shell(begin_outage)
        page.click("text=Pay late")
        shows(page, "#orders b", "refunding")
        page.click("#seat-2")
        shows(page, "#stuck b", "refunding", "reserving")
        late, second = page.locator("#stuck code").all_text_contents()
        listings = (shell(list_failed) for _ in range(WITHIN_S))
        failed = next(each for each in listings if late in each and second in each)
        assert "the payment provider is down" in failed and "invoice" in failed

        shell(repair)
        shows(page, "#orders b", "refunded", "unpaid")
        page.click("#orders button")
        shows(page, "#seat-2 small", "sold")
        with httpx.Client(base_url=address, trust_env=False, timeout=WITHIN_S) as client:
            webhooks = [client.post(f"/webhook/{each}").status_code for each in (second, late, uuid.uuid4(), "<b>")]
            assert webhooks == [200, 200, 404, 422]
            assert client.put(f"/orders/{uuid.uuid4()}", json=25).status_code == 422
        page.reload()
        shows(page, "#orders b", "refunded", "sold")
        assert page.request.get(f"{address}/stuck").json() == []
        assert [each for each in opened.errors if "503" not in each] == []  # a new index takes a moment
    books = {each.parts[1:] for each in Path("provider").glob("*/*")}
    assert books == {(late, "invoice"), (late, "refund"), (second, "invoice")}
