"""The search of the documentation site, in a real browser."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.readme import ROOT
from tests.support.web.browser import chromium, expect, open_page

pytestmark = pytest.mark.cluster

# The whole site builds too slowly for a test, so these are the pages that compete for the queries.
PAGES = ("index", "workers/job-repair", "workers/jobs", "workers/rate-limits", "workers/rows")
FIRST_RESULTS = {
    "webhook": "Documentation",
    "rate limit": "Documentation",
    "retry a failed job": "Documentation",
    "find orders": "Documentation",
    "jobs": "Jobs",
}


def build_site(folder: Path) -> Path:
    (folder / "pages/docs/workers").mkdir(parents=True)
    (folder / "pages/index.md").write_text("# Home\n", encoding="utf-8")
    for page in PAGES:
        shutil.copy(ROOT / f"docs/{page}.md", folder / f"pages/docs/{page}.md")
    command = [sys.executable, "-m", "sphinx", "--quiet", "-c", str(ROOT / "docs/site"), "pages", "html"]
    environment = {**os.environ, "PYTHONPATH": f"{ROOT / 'docs/site'}:{ROOT}"}
    subprocess.run(command, cwd=folder, env=environment, check=True, timeout=120)
    return folder / "html"


def test_search_for_a_task_finds_the_index_first(tmp_path: Path) -> None:
    pytest.importorskip("sphinx", reason="no Sphinx is installed: make tools")
    with chromium() as browser:
        search = (build_site(tmp_path) / "search.html").as_uri()
        page = open_page(browser, search).page
        for query, title in FIRST_RESULTS.items():
            page.goto(f"{search}?q={query}")
            expect(page.locator("ul.search a").first).to_have_text(title)
