"""Documentation site: ``make docs`` writes it to ``build/docs/html``.

    pages.py      the markdown of the repository ─┬─> build/docs/pages ──Sphinx──> build/docs/html
    llms.txt      the list of pages for models ───┘

The result can be read without a server or a network. .github/workflows/docs.yml publishes it.

``make reference`` writes the generated parts of that markdown: tables.py the tables, and reference.py the API
reference, from the names in topics.py and their docstrings, which public_api.py reads.
"""

import shutil
import subprocess
import sys
from pathlib import Path

from pages import API, INDEX, collect_pages, contents, read_tables

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
TOCTREE = "\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n"
SUBPAGES = "\n```{{toctree}}\n:hidden:\n\n{pages}\n```\n"
SUMMARY = "A ZeroMQ message bus without a broker, with registry, groups, supervision and durable workers on top."


def lay_pages(folder: Path) -> None:
    """Write all pages that Sphinx reads to ``folder``."""
    pages = collect_pages(ROOT)
    tables = contents(pages)
    [api_pages] = read_tables(pages[f"{API}.md"]).values()
    navigation = {"Overview": ["docs/index", API, "examples/README"]}
    navigation |= {head.capitalize(): [f"docs/{name}" for name, _ in rows] for head, rows in tables.items()}
    navigation["Reference"].remove(API)
    pages[f"{API}.md"] += SUBPAGES.format(pages="\n".join(name for name, _ in api_pages))
    pages[INDEX] += "".join(TOCTREE.format(caption=head, pages="\n".join(rows)) for head, rows in navigation.items())
    for name, text in pages.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
    shutil.copytree(ROOT / "docs" / "images", folder / "docs" / "images")
    tables["classes and functions"] = [(f"reference/{name}", text) for name, text in api_pages]
    folder.with_name("llms.txt").write_text(list_for_models(tables), encoding="utf-8")


def list_for_models(tables: dict[str, list[tuple[str, str]]]) -> str:
    """Return ``llms.txt``: links to the pages as markdown, each with its summary. Source: https://llmstxt.org"""
    lines = ["# zmqcluster", "", f"> {SUMMARY}", "", "- [README](_sources/index.md.txt): the first programs"]
    for head, rows in tables.items():
        lines += ["", f"## {head.capitalize()}", ""]
        lines += [f"- [{name}](_sources/docs/{name}.md.txt): {text}" for name, text in rows]
    return "\n".join([*lines, ""])


def main(folder: Path) -> int:
    shutil.rmtree(folder, ignore_errors=True)
    lay_pages(folder / "pages")
    command = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning", "--keep-going", "-b", "html", "-c", HERE]
    failed = subprocess.run([*command, folder / "pages", folder / "html"]).returncode
    if not failed:
        shutil.move(folder / "llms.txt", folder / "html")
        print(f"open {folder / 'html' / 'index.html'}")
    return failed


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
