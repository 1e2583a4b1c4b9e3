"""Markdown pages of the site: the README, and everything that it links to.

    README.md ──> docs/index.md ──> docs/*.md, examples/, deploy/kubernetes/, SECURITY.md ...

The pages stay as they are in the repository. A folder without a README, and a file of source code, become pages that
show the code.
"""

import os
import re
from pathlib import Path

INDEX = "index.md"  # what README.md of the repository is called on the site
API = "docs/reference/api"
API_HEADING = re.compile(r"^(##|###) (?:(\w+) )?`([\w.]+)`$", re.MULTILINE)
LINK = re.compile(r"(?<=\]\()([^)#:\s]+)(?=[)#])")
LINKED_TEXT = re.compile(r"\[([^]]+)\]\([^)]+\)")
WARNING = re.compile(r"^> \[!WARNING\]\n((?:>.*\n)+)", re.MULTILINE)  # as GitHub spells it
IMAGES = {".svg", ".png"}
LANGUAGES = {".py": "python", ".yaml": "yaml", ".json": "json", ".service": "ini", ".html": "html", ".toml": "toml"}


def collect_pages(root: Path) -> dict[str, str]:
    """Return the pages by their paths on the site."""
    pages: dict[str, str] = {}
    waiting = [root / "README.md"]
    while waiting:
        source = waiting.pop()
        page = _page_of(source, root)
        if page in pages:
            continue
        if source.suffix == ".md":
            text = WARNING.sub(_warning_directive, source.read_text(encoding="utf-8"))
            if page.startswith(f"{API}/"):
                text = API_HEADING.sub(_searchable_heading, text)
            targets = {link: _target(link, source) for link in LINK.findall(text)}
            pages[page] = LINK.sub(lambda link: _link(targets[link[1]], page, root), text)  # noqa: B023  called here
            waiting += [target for target in targets.values() if target.suffix not in IMAGES]
        else:
            pages[page] = _show_code(source, root)
    return pages


def contents(pages: dict[str, str]) -> dict[str, list[tuple[str, str]]]:
    """Return the tables of the index and of the internals. The names of their pages are relative to ``docs``."""
    [internals] = read_tables(pages["docs/internals/README.md"]).values()
    internals = [("README", "for those who change zmqcluster"), *internals]
    listed = [(os.path.normpath(f"internals/{name}"), summary) for name, summary in internals]
    return read_tables(pages["docs/index.md"]) | {"internals": listed}


def read_tables(page: str) -> dict[str, list[tuple[str, str]]]:
    """Return the pages in the tables of an index with their summaries as plain text, by table heading."""
    tables = re.findall(r"^\| ([a-z ]+) \|.*\|\n((?:\|.*\n)+)", page, re.MULTILINE)
    row = re.compile(r"^\| \[[^]]+\]\(([^)]+)\.md\) \| (.*) \|$", re.MULTILINE)
    listed = {head: found for head, rows in tables if (found := row.findall(rows))}
    return {head: [(name, LINKED_TEXT.sub(r"\1", text)) for name, text in rows] for head, rows in listed.items()}


def _searchable_heading(heading: re.Match[str]) -> str:
    """Declare the name in a heading of the API reference, so that the search ranks it as a Python object."""
    level, kind, name = heading.groups()
    if kind == "module":
        return heading[0]
    kind = kind or ("function" if level == "##" else "method")
    return f"```{{py:{kind}}} {name}\n:no-typesetting:\n```\n\n{heading[0]}"


def _warning_directive(warning: re.Match[str]) -> str:
    text = re.sub(r"^> ?", "", warning[1], flags=re.MULTILINE)
    return f"````{{warning}}\n{text}````\n"


def _target(link: str, source: Path) -> Path:
    """Return the file that a link of ``source`` leads to; for a folder, its README."""
    path = Path(os.path.normpath(source.parent / link))
    return path / "README.md" if (path / "README.md").exists() else path


def _link(target: Path, page: str, root: Path) -> str:
    return os.path.relpath(_page_of(target, root), Path(page).parent)


def _page_of(source: Path, root: Path) -> str:
    path = source.relative_to(root).as_posix()
    if path == "README.md":
        return INDEX
    return path if source.suffix in {".md", *IMAGES} else f"{path}.md"


def _show_code(source: Path, root: Path) -> str:
    files = [source] if source.is_file() else sorted(path for path in source.rglob("*") if path.suffix in LANGUAGES)
    parts = [f"# {source.relative_to(root)}\n"]
    for path in files:
        if path != source:
            parts.append(f"## {path.relative_to(source)}\n")
        parts.append(f"````{LANGUAGES.get(path.suffix, 'text')}\n{path.read_text(encoding='utf-8')}````\n")
    return "\n".join(parts)
