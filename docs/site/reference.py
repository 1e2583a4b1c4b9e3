"""Writes the pages of docs/reference/api from the docstrings. ``make reference`` runs this file.

The pages are committed, so that they can be read in the repository, and the site shows the same pages. To change one,
edit the docstring that it comes from. There, a public name in backquotes and a path such as docs/bus/guide.md become
links.
"""

import re
import textwrap
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from docs.site.public_api import Entry, entries_of, split_sections
from docs.site.topics import TOPICS, page_name

FOLDER = Path(__file__).parents[1] / "reference" / "api"
HEADER = """\
# {title}

<!-- Generated from the docstrings by `make reference`. Do not edit this page. -->

This page is part of the [API reference](../api.md). The examples assume `import zmqcluster as zc`.
"""
INTRODUCTIONS = {
    "AsyncBus": "Each class and method works like its [blocking counterpart](bus.md). This page shows what differs.",
    "Errors": "In a message, braces stand for details that are filled in. Not all of these details are attributes.",
}
CAPTIONS = {"Args": "Parameters"}
LINE_MAX = 100  # of a signature
CODE_BLOCK = re.compile(r"\n\n((?:    .*\n?|\n(?=    ))+)")  # indented lines after an empty one
CODE_OR_PROSE = re.compile(r"``(.+?)``|`(.+?)`|([^`]+)", re.DOTALL)


def current_pages() -> dict[str, str]:
    """Return the text of each page, by its file name."""
    return {f"{page_name(title)}.md": _page(title) for title in TOPICS}


def examples_in(text: str) -> list[str]:
    """Return the code blocks of a docstring."""
    prose = "".join(part for head, part in split_sections(text) if not head)
    return [textwrap.dedent(block).strip() for block in CODE_BLOCK.findall(prose)]


def _page(title: str) -> str:
    parts = [HEADER.format(title=title).rstrip()]
    if title in INTRODUCTIONS:
        parts.append(INTRODUCTIONS[title])
    for entry in _entries()[title]:
        parts += _describe(entry)
    return "\n\n".join(parts).replace(f"]({page_name(title)}.md#", "](#") + "\n"


def _describe(entry: Entry) -> Iterator[str]:
    yield f"{'###' if entry.kind in ('method', 'property') else '##'} {_heading(entry)}"
    text = _without_text_of_twin(entry)
    if entry.is_error:
        yield f"Derives from {', '.join(_code(base, entry) for base in entry.bases)}."
        if entry.parameters:
            yield f"Attributes: {', '.join(f'`{name}`' for name in entry.parameters)}."
            message, _, text = text.partition("\n")
            yield f"Message: {_inline(message, entry)}"
    elif entry.kind in ("function", "method") or entry.parameters:
        yield f"```python\n{_signature(entry)}\n```"
    for head, part in split_sections(text):
        if isinstance(part, dict):
            yield f"**{CAPTIONS.get(head, head)}**"
            yield "\n".join(_item(head, name, meaning, entry) for name, meaning in part.items())
        elif head:
            yield f"**{head}:** {_inline(part, entry)}"
        else:
            yield from _prose(part, entry)


def _without_text_of_twin(entry: Entry) -> str:
    """Return a docstring, with a link in place of the paragraphs that it shares with its blocking counterpart."""
    twin = next((each for each in _entries()["Bus"] if f"Async{each.name}" == entry.name), None)
    if twin is None:
        return entry.text
    shared = {each for each in twin.text.split("\n\n") if not each.startswith(("Example::", "    "))}
    summary, *paragraphs = entry.text.split("\n\n")
    own = [each for each in paragraphs if each not in shared]
    if own == paragraphs:
        return entry.text
    return "\n\n".join([f"{summary} See ``{twin.name}`` for the details.", *own])


def _heading(entry: Entry) -> str:
    kind = "exception" if entry.is_error else entry.kind
    return f"`{entry.name}`" if kind in ("function", "method", "data") else f"{kind} `{entry.name}`"


def _signature(entry: Entry) -> str:
    start = f"{'await ' if entry.is_async else ''}{entry.name.rpartition('.')[2]}("
    end = f") -> {entry.result}" if entry.result else ")"
    line = start + ", ".join(entry.parameters) + end
    return line if len(line) <= LINE_MAX else "\n".join([start, *(f"    {each}," for each in entry.parameters), end])


def _item(head: str, names: str, meaning: str, entry: Entry) -> str:
    shown = [_code(name, entry) if head == "Raises" else f"`{name}`" for name in names.split(", ")]
    return f"- {', '.join(shown)}: {_inline(meaning, entry)}"


def _prose(text: str, entry: Entry) -> Iterator[str]:
    for index, part in enumerate(CODE_BLOCK.split(text)):
        if index % 2:
            yield f"```python\n{textwrap.dedent(part).strip()}\n```"
        else:
            paragraphs = filter(str.strip, re.sub(r"::$", ":", part).split("\n\n"))
            yield from (_inline(" ".join(paragraph.split()), entry) for paragraph in paragraphs)


def _inline(text: str, entry: Entry) -> str:
    def convert(part: re.Match[str]) -> str:
        if part[3] is None:
            return _code(part[1] or part[2], entry)
        escaped = re.sub(r"([<\[\]])", r"\\\1", part[3])
        return re.sub(r"\bdocs/([\w/-]+\.md(?:#[\w-]+)?)", r"[docs/\1](../../\1)", escaped)

    return CODE_OR_PROSE.sub(convert, text)


def _code(code: str, entry: Entry) -> str:
    """Return ``code`` in backquotes, as a link if it can only be the name of another entry."""
    name = code.removeprefix("zc.")
    is_unambiguous = "." in code or code[:1].isupper()  # a plain word may be a parameter
    is_own = name in (entry.name, entry.name.rpartition(".")[0])
    target = _targets().get(name) if is_unambiguous and not is_own else None
    return f"[`{code}`]({target})" if target else f"`{code}`"


@cache
def _entries() -> dict[str, list[Entry]]:
    return {title: list(entries_of(title)) for title in TOPICS}


@cache
def _targets() -> dict[str, str]:
    """Return the link to each entry. Where two headings differ only in case, the second one is not linked."""
    names: dict[str, str] = {}
    for title, entries in _entries().items():
        for entry in entries:
            anchor = re.sub(r"[`.]", "", _heading(entry)).lower().replace(" ", "-")
            names.setdefault(f"{page_name(title)}.md#{anchor}", entry.name)
    return {name: target for target, name in names.items()}


def main() -> None:
    FOLDER.mkdir(exist_ok=True)
    pages = current_pages()
    for path in FOLDER.glob("*.md"):
        if path.name not in pages:
            path.unlink()
    for name, text in pages.items():
        path = FOLDER / name
        if not path.exists() or path.read_text("utf-8") != text:
            path.write_text(text, "utf-8")
            print(f"wrote docs/reference/api/{name}")


if __name__ == "__main__":
    main()
