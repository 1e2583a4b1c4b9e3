"""The README's picture of the dashboard, beside the running factory example: ``make picture``

It needs Chromium in ``PATH``, such as that of Debian's package ``chromium``. The one argument is the file to write.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Page, expect, sync_playwright

FACTORY = Path(__file__).parents[2] / "examples/factory/Procfile"
OPTIONS = ["--no-sandbox", "--disable-gpu", "--disable-background-networking", "--disable-component-update"]
WIDTH = 1100
MARGIN = 16
SHOWN_MS_MAX = 60_000
HISTORY_MS = 15_000  # so that the charts of the rates have some length


@contextmanager
def running(*arguments: str) -> Iterator[str]:
    """Run a Python program during the block, which begins with the first line that it prints."""
    with subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE, text=True) as program:
        assert program.stdout is not None
        try:
            first_line = program.stdout.readline().strip()
            if not first_line:
                sys.exit(f"{' '.join(arguments)} has ended without output")
            yield first_line
        finally:
            program.terminate()
            program.communicate()


def save_bus(page: Page, path: Path) -> None:
    """Save the top of the page, when it shows all programs and their rates."""
    expect(page.locator("#flows")).to_contain_text("MB/s", timeout=SHOWN_MS_MAX)
    page.wait_for_timeout(HISTORY_MS)
    expect(page.locator("#sentences")).to_have_text("All is well: 9 programs run.", timeout=SHOWN_MS_MAX)
    bus = page.locator("#bus").bounding_box()
    assert bus is not None
    page.screenshot(path=path, clip={"x": 0, "y": 0, "width": WIDTH, "height": bus["y"] + bus["height"] + MARGIN})


def main(path: Path) -> None:
    chromium = shutil.which("chromium")
    if chromium is None:
        sys.exit("chromium is not in PATH: apt-get install chromium")
    with tempfile.TemporaryDirectory(prefix="zc-") as folder:
        os.environ["ZMQCLUSTER_RUN_DIR"] = folder  # so that no other node of this host is in the picture
        with (
            running("-m", "zmqcluster", "up", "-f", str(FACTORY), "--scale", "consumer=3,grader=2"),
            running("-m", "zmqcluster", "dashboard", "--port", "0") as address,
            sync_playwright() as playwright,
        ):
            browser = playwright.chromium.launch(executable_path=chromium, args=OPTIONS)
            page = browser.new_page(viewport={"width": WIDTH, "height": 900})
            page.goto(address)
            save_bus(page, path)
            browser.close()
    print(f"written to {path}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
