"""One worker of a real node: its page in a real browser, and the command ``call``."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.web.browser import chromium, expect, open_page
from tests.support.web.watched_chats import KEY, MARKUP

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
SHOWN_MS_MAX = 30_000
COMMAND = [sys.executable, "-m", "zmqcluster"]


@pytest.fixture(scope="module", autouse=True)
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder = tmp_path_factory.mktemp("run")
    folder.chmod(0o700)
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("ZMQCLUSTER_RUN_DIR", str(folder))
        environment.setenv("ZMQCLUSTER_COOKIE", "a cookie of the worker's test")
        environment.setenv("ZMQCLUSTER_CLUSTER", "shop")
        environment.setenv("ZMQCLUSTER_INSPECT_VALUES", "yes")
        command = [sys.executable, "-m", "tests.support.web.watched_chats", "a", str(folder / "state.db")]
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None and process.stdout.readline() == "ready\n"
                yield
            finally:
                process.kill()


@pytest.fixture
def address() -> Iterator[str]:
    with subprocess.Popen([*COMMAND, "dashboard", "a", "--port", "0"], stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        yield server.stdout.readline().strip()
        server.terminate()


def call(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*COMMAND, "call", *arguments], capture_output=True, text=True, check=False)


def test_a_sleeping_worker_is_shown_as_text_and_a_call_wakes_it(address: str) -> None:
    with chromium() as browser:
        opened = open_page(browser, address, viewport={"width": 390, "height": 800})
        page = opened.page
        expect(page.locator("#page .cluster")).to_have_text("Cluster shop", timeout=SHOWN_MS_MAX)
        expect(page.locator("#store")).to_contain_text("SqliteStore")
        expect(page.locator("#events").get_by_role("link", name=f"Chat {KEY}")).to_have_count(1)
        page.get_by_role("searchbox").fill(KEY)
        page.keyboard.press("Enter")
        page.get_by_role("dialog").get_by_role("link", name=KEY).click()
        worker = page.locator("#worker")
        expect(worker).to_contain_text("Sleeps.", timeout=SHOWN_MS_MAX)
        for text in (KEY, MARKUP, "Log of 12 items; the last 10", "digest", "follow up", "Undelivered", "ValueError"):
            expect(worker).to_contain_text(text)
        expect(worker.locator("img, h1 b")).to_have_count(0)
        assert "hunter2" not in page.content()
        assert page.evaluate("document.documentElement.scrollWidth") == 390

        reply = json.loads(call(f"watched_chats/{KEY}", "status").stdout)
        assert (reply["role"], reply["text"]) == (KEY, MARKUP)
        page.get_by_role("button", name="Refresh").click()
        expect(worker).to_contain_text("Runs on a@127.0.0.1.", timeout=SHOWN_MS_MAX)
        page.go_back()
        expect(page.locator("#nodes")).to_be_visible()
        assert opened.errors == []


def test_a_cast_reaches_a_worker_through_a_named_node() -> None:
    assert call("watched_chats/new", "rename", "title=hello", "--cast", "--node", "a").returncode == 0
    assert json.loads(call("watched_chats/new", "status").stdout)["text"] == "hello"


@pytest.mark.parametrize(
    ("arguments", "code", "problem"),
    [
        (("chat/bob", "status"), 2, "none runs workers of that kind; the kinds are watched_chats"),
        (("watched_chats/bob", "status", "5"), 1, "Chat.status was not called: too many positional arguments"),
        (("watched_chats/bob", "login", "\x1b[2J", "x"), 1, "[2J is unknown"),
    ],
)
def test_a_call_that_fails_says_why(arguments: tuple[str, ...], code: int, problem: str) -> None:
    ran = call(*arguments)
    assert (ran.returncode, ran.stdout) == (code, "") and problem in ran.stderr and "\x1b" not in ran.stderr
