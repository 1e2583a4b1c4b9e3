"""The documentation site has all pages; ``make docs`` builds it and fails on a warning."""

import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.fixture(autouse=True)
def modules_of_the_site(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(ROOT / "docs" / "site"))
    monkeypatch.delitem(sys.modules, "pages", raising=False)


def test_navigation_has_every_page_of_the_manual() -> None:
    from pages import INDEX, collect_pages, contents, read_tables

    pages = collect_pages(ROOT)
    manual = {path.relative_to(ROOT).as_posix() for path in (ROOT / "docs").rglob("*.md")}
    assert manual <= pages.keys()
    assert "(docs/index.md)" in pages[INDEX]
    assert "(../index.md)" in pages["docs/index.md"]
    listed = [f"docs/{name}.md" for rows in contents(pages).values() for name, _ in rows]
    assert listed[0] == "docs/bus/start.md"
    listed += [f"docs/reference/{name}.md" for name, _ in read_tables(pages["docs/reference/api.md"])["api reference"]]
    assert {page for page in manual if "/decisions/" not in page} - set(listed) == {"docs/index.md"}


def test_names_of_the_api_reference_are_declared_for_the_search() -> None:
    from pages import collect_pages

    page = collect_pages(ROOT)["docs/reference/api/bus.md"]
    assert "```{py:class} Bus\n" in page
    assert "```{py:method} Bus.enqueue\n" in page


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
