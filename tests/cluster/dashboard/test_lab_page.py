"""The page of the partition lab in a real browser: with the mouse, the keyboard alone, and on a phone in the dark."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.web.browser import OpenPage, chromium, expect, open_page, unreached_by_tab

pytestmark = pytest.mark.cluster

ROOT = Path(__file__).parents[3]
TWICE, ONCE = re.compile("All 24 workers run twice"), re.compile("All 24 workers run once")
RUN_MS_MAX = 60_000  # of a browser and a simulation, on a busy machine


BUSY = "async def main():\n    while True:\n        pass\n"
QUIET = """
import zmqcluster as zc

workers = zc.ClusterSupervisor("workers")


class Worker(zc.GenServer):
    pass


async def main():
    await zc.Supervisor.start_link([workers])
    await workers.ensure("w", Worker)
    await zc.forever()
"""


@contextmanager
def lab(*arguments: str, folder: Path = ROOT) -> Iterator[str]:
    """Run the command; return the address that it prints."""
    command = [sys.executable, "-m", "zmqcluster", "lab", "--port", "0", *arguments]
    with subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        yield server.stdout.readline().strip()
        server.terminate()


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with lab() as address:
        yield address


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def opened(browser: Any, address: str) -> Iterator[OpenPage]:
    """A page, which must have no error and make no request elsewhere."""
    opened = open_page(browser, address, viewport={"width": 1280, "height": 860})
    expect_sentence(opened.page, ONCE)
    yield opened
    assert opened.errors == []
    own = address.partition("?")[0]
    assert [url for url in opened.requests if not url.startswith((own, "data:"))] == []
    assert "token" not in opened.page.url
    opened.page.close()


def expect_sentence(page: Any, sentence: re.Pattern[str]) -> None:
    expect(page.locator("#workers")).to_have_text(sentence, timeout=RUN_MS_MAX)


def draw_line(page: Any) -> None:
    """Draw from above the picture's first node to below its last but one."""
    box = page.locator("#picture").bounding_box()
    x, y, height = box["x"] + box["width"] / 2, box["y"], box["height"]
    page.mouse.move(x - height / 6, y + 5)
    page.mouse.down()
    page.mouse.move(x, y + height - 5, steps=3)
    page.mouse.up()


def test_a_line_cuts_the_network_a_button_heals_it_and_the_browser_goes_back(opened: OpenPage) -> None:
    page = opened.page
    draw_line(page)
    expect_sentence(page, TWICE)
    expect(page.locator("#picture .dot.twice")).to_have_count(48)
    expect(page.locator(".choice p")).to_have_text([TWICE, ONCE, ONCE], timeout=RUN_MS_MAX)
    page.click("#heal")
    expect(page.locator("#story")).to_contain_text("The network is healed", timeout=RUN_MS_MAX)
    expect_sentence(page, ONCE)
    expect(page.locator("#test")).to_contain_text(re.compile(r"simulation\.cut\(.*simulation\.heal\(\)", re.DOTALL))
    page.go_back()
    expect_sentence(page, TWICE)


def test_the_keyboard_is_enough(opened: OpenPage) -> None:
    page = opened.page
    page.get_by_role("button", name="node b, up").press("Enter")
    page.keyboard.press("Enter")  # the first entry of the menu
    expect(page.locator("#story")).to_contain_text("b is killed", timeout=RUN_MS_MAX)
    expect(page.get_by_role("button", name="node b, down")).to_be_visible()
    page.locator("#cut").press("Enter")
    page.keyboard.press("Tab")
    page.get_by_role("button", name="Cut", exact=True).press("Enter")
    expect(page.locator("#story")).to_contain_text("The network is cut: a b c | d e", timeout=RUN_MS_MAX)
    page.locator("#reset").press("Enter")
    expect(page.locator("#story li")).to_have_count(0, timeout=RUN_MS_MAX)


def test_tab_reaches_every_control(opened: OpenPage) -> None:
    expect(opened.page.get_by_role("button", name="node b, up")).to_be_visible()
    assert unreached_by_tab(opened.page) == unreached_by_tab(opened.page, "Shift+Tab") == []


def test_phone_in_the_dark(browser: Any, address: str) -> None:
    phone = open_page(browser, address, viewport={"width": 360, "height": 740}, color_scheme="dark", has_touch=True)
    page = phone.page
    expect_sentence(page, ONCE)
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    red, *_ = re.findall(r"\d+", page.evaluate("getComputedStyle(document.body).backgroundColor"))
    assert int(red) < 60
    for dismiss in (page.get_by_role("button", name="Cancel").tap, lambda: page.touchscreen.tap(2, 2)):
        page.get_by_role("button", name="node b, up").tap()
        expect(page.get_by_role("dialog")).to_be_visible()
        dismiss()
        expect(page.get_by_role("dialog")).to_be_hidden()
    expect(page.locator("#story li")).to_have_count(0)
    page.get_by_role("button", name="node c, up").tap()
    page.get_by_role("button", name="Freeze it").tap()
    expect(page.locator("#story")).to_contain_text("c is frozen", timeout=RUN_MS_MAX)
    assert phone.errors == []


def test_hanging_program_can_be_stopped_fixed_and_run_again(browser: Any, tmp_path: Path) -> None:
    program = tmp_path / "shop.py"
    program.write_text(BUSY)
    with lab("shop:main", "--nodes", "2", folder=tmp_path) as address:
        page = open_page(browser, address).page
        expect(page.locator("#busy")).to_contain_text("shop.py, line ", timeout=RUN_MS_MAX)
        page.get_by_role("button", name="Stop").click()
        expect_sentence(page, re.compile("The run was stopped"))
        program.write_text(QUIET)
        page.get_by_role("button", name="Run again").click()
        expect_sentence(page, re.compile("The worker runs once"))
