"""examples/room with real web processes and a real browser."""

import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.node_process import await_text, free_port
from tests.support.readme import ROOT
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

ROOM = ROOT / "examples/room"
MARKUP = "<img src=x onerror=alert(1)>"
WITHIN_MS = 30_000  # on a busy machine
FOREIGN = """address => new Promise(done => {
    const socket = new WebSocket(address);
    socket.onopen = () => done("open");
    socket.onclose = () => done("refused");
})"""


@contextmanager
def web(folder: str, log: Path, *arguments: object) -> Iterator[subprocess.Popen[bytes]]:
    environment = {**os.environ, "ZMQCLUSTER_RUN_DIR": folder}
    command = [sys.executable, *map(str, arguments)]
    with (
        log.open("wb") as output,
        subprocess.Popen(command, env=environment, stdout=output, stderr=output, start_new_session=True) as server,
    ):
        try:
            yield server
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)  # with its web processes


def test_the_python_is_short() -> None:
    assert len((ROOM / "room.py").read_text(encoding="utf-8").splitlines()) < 100


def test_users_of_two_servers_chat_and_see_each_other_come_and_go(tmp_path: Path) -> None:
    pytest.importorskip("wsproto")
    port, other_port, log, other_log = free_port(), free_port(), tmp_path / "log", tmp_path / "other"
    with (
        tempfile.TemporaryDirectory(prefix="zc-") as folder,  # the paths of pytest are too long for sockets
        web(folder, log, ROOM / "room.py", port) as server,
        web(folder, other_log, "-m", "uvicorn", "room:app", "--app-dir", ROOM, "--port", other_port) as other,
        chromium() as browser,
    ):
        await_text(log, "Application startup complete")
        await_text(other_log, "Uvicorn running")
        opened = open_page(browser, f"http://127.0.0.1:{port}/")
        ada = opened.page
        ada.fill("[name=name]", "ada")
        ada.click("text=Join >> nth=-1")
        bob = open_page(browser, f"http://127.0.0.1:{other_port}/?room=lobby&name={MARKUP}").page
        for page in (ada, bob):
            expect(page.locator("#online li")).to_have_text([MARKUP, "ada"], timeout=WITHIN_MS)

        bob.fill("#text", f"{MARKUP} ☕")
        bob.press("#text", "Enter")
        for page in (ada, bob):
            expect(page.locator("#log li")).to_have_text([f"{MARKUP}{MARKUP} ☕"], timeout=WITHIN_MS)
            expect(page.locator("img")).to_have_count(0)
        assert bob.evaluate(FOREIGN, f"ws://127.0.0.1:{port}/socket?room=lobby&name=eve") == "refused"

        second_tab = open_page(browser, ada.url).page
        expect(bob.locator("#online li")).to_have_text([MARKUP, "ada (2 tabs)"], timeout=WITHIN_MS)
        second_tab.close()
        expect(bob.locator("#online li")).to_have_text([MARKUP, "ada"], timeout=WITHIN_MS)

        other.kill()
        expect(ada.locator("#online li")).to_have_text(["ada"], timeout=WITHIN_MS)
        expect(bob.locator("#status")).to_have_text("reconnecting…")
        assert opened.errors == []

        server.terminate()
        server.wait(WITHIN_MS / 1000)
    assert "Traceback" not in log.read_text(encoding="utf-8") + other_log.read_text(encoding="utf-8")
