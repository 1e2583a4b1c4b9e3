"""The documentation site has all pages and public names; ``make docs`` builds it and fails on a warning."""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path

import pytest

import zmqcluster

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def modules_of_the_site(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(ROOT / "docs" / "site"))
    for name in ("docstrings", "pages", "topics"):
        monkeypatch.delitem(sys.modules, name, raising=False)


def test_each_public_name_is_on_one_page_of_the_reference() -> None:
    from topics import TOPICS

    shown = Counter(name for names in TOPICS.values() for name in names.split())
    assert {name: count for name, count in shown.items() if count > 1} == {}
    assert shown.keys() - {"pydantic_ai.JobDurability", "testing"} == set(zmqcluster.__all__)


def test_navigation_has_every_page_of_the_manual() -> None:
    from pages import INDEX, collect_pages, read_tables

    pages = collect_pages(ROOT)
    manual = {path.relative_to(ROOT).as_posix() for path in (ROOT / "docs").rglob("*.md")}
    assert manual <= pages.keys()
    assert "(docs/index.md)" in pages[INDEX]
    assert "(../index.md)" in pages["docs/index.md"]
    listed = [f"docs/{name}.md" for rows in read_tables(pages["docs/index.md"]).values() for name, _ in rows]
    assert listed[0] == "docs/bus/start.md"
    assert {page for page in manual if "/decisions/" not in page} - set(listed) == {"docs/index.md"}


def test_the_message_of_an_error_is_shown_with_the_names_of_its_fields() -> None:
    from docstrings import replace_docstring

    lines = str(zmqcluster.MailboxFull.__doc__).splitlines()
    replace_docstring(None, "class", "zmqcluster.MailboxFull", zmqcluster.MailboxFull, None, lines)
    shown = "The mailbox of *dest* is full (*bound* messages); this message was not delivered."
    assert lines[0].replace("\\ ", "") == shown


def test_source_code_becomes_a_page(tmp_path: Path) -> None:
    from pages import collect_pages

    (tmp_path / "README.md").write_text("[a program](hello.py) and [a folder](more/)", "utf-8")
    (tmp_path / "hello.py").write_text("print(1)\n", "utf-8")
    (tmp_path / "more").mkdir()
    (tmp_path / "more" / "settings.yaml").write_text("port: 1\n", "utf-8")
    assert collect_pages(tmp_path) == {
        "index.md": "[a program](hello.py.md) and [a folder](more.md)",
        "hello.py.md": "# hello.py\n\n````python\nprint(1)\n````\n",
        "more.md": "# more\n\n## settings.yaml\n\n````yaml\nport: 1\n````\n",
    }


def test_warning_in_the_style_of_github_becomes_a_warning_of_sphinx(tmp_path: Path) -> None:
    from pages import collect_pages

    (tmp_path / "README.md").write_text("> [!WARNING]\n> Data is\n> lost.\n\n> A quotation.\n", "utf-8")
    assert collect_pages(tmp_path) == {"index.md": "````{warning}\nData is\nlost.\n````\n\n> A quotation.\n"}
