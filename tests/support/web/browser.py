"""Chromium for tests of our pages. They are skipped where Debian's package ``chromium`` is not installed."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest

OPTIONS = ["--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-component-update"]

MARK_CONTROLS = """() => {
    const all = document.querySelectorAll("a[href], button, input, select, textarea, summary, [tabindex]")
    const controls = [...all].filter(each => each.checkVisibility() && !each.disabled && each.tabIndex >= 0)
    window.unreached = new Set(controls.filter(each => each.type !== "radio" || each.checked))
    for (const each of unreached) each.addEventListener("focus", () => unreached.delete(each))
    document.activeElement.blur()
    return controls.length
}"""


@dataclass(frozen=True, slots=True)
class OpenPage:
    """A page of playwright, with all errors and the addresses of all requests."""

    page: Any
    errors: list[str] = field(default_factory=list)
    requests: list[str] = field(default_factory=list)


@contextlib.contextmanager
def chromium() -> Iterator[Any]:
    """Start the browser."""
    program = shutil.which("chromium")
    if program is None:
        pytest.skip("no chromium is installed: apt-get install chromium")
    with pytest.importorskip("playwright.sync_api").sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=OPTIONS)
        yield browser
        browser.close()


def expect(locator: Any) -> Any:
    return pytest.importorskip("playwright.sync_api").expect(locator)


def unreached_by_tab(page: Any, key: str = "Tab") -> list[str]:
    """Press ``key`` for two rounds of the page, and return the visible controls that never had the focus."""
    count = page.evaluate(MARK_CONTROLS)
    assert count > 0
    for _ in range(2 * count + 4):
        page.keyboard.press(key)
    return list(page.evaluate("[...unreached].filter(each => each.isConnected).map(each => each.outerHTML)"))


def open_page(browser: Any, address: str, **options: Any) -> OpenPage:
    """Open ``address`` as a user without cookies. ``options`` are those of playwright's ``new_page``."""
    opened = OpenPage(browser.new_page(**options))
    opened.page.on("pageerror", lambda error: opened.errors.append(str(error)))
    opened.page.on("console", lambda said: opened.errors.append(said.text) if said.type == "error" else None)
    opened.page.on("request", lambda request: opened.requests.append(request.url))
    opened.page.goto(address)
    return opened
