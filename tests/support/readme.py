"""The text of the README and the manual, and a function that runs a program with the package of this tree."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text(encoding="utf-8")
CODE_OR_HEADING = re.compile(r"^```(?s:.*?)^```$|^(?P<level>#+) (?P<title>.*)$", re.MULTILINE)


def blocks(language: str) -> list[str]:
    """Return the code blocks of the README in ``language``."""
    return re.findall(rf"```{language}\n(.*?)```", README, re.DOTALL)


def manual(link: str) -> str:
    """Return a page of the manual, such as ``bus/hosts.md``, or one section, such as ``bus/hosts.md#two-hosts``."""
    page, _, anchor = link.partition("#")
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    if not anchor:
        return text
    headings = [found for found in CODE_OR_HEADING.finditer(text) if found["title"]]
    (first,) = [each for each in headings if anchor_of(each["title"]) == anchor]
    ends = [each.start() for each in headings if each.start() > first.start() and each["level"] <= first["level"]]
    return text[first.start() : min(ends, default=len(text))]


def anchor_of(heading: str) -> str:
    """Return the anchor of a heading, as GitHub and the site spell it."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def shown_output(program: str) -> str:
    """Return the line that a program of the README prints, according to the comment behind its ``print``."""
    (output,) = re.findall(r"print\(.*\)  # (.*\n)", program)
    return str(output)


def run_python(*arguments: str, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
    """Run a Python program with the package of this tree."""
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTHONWARNINGS": "error"}
    command = [sys.executable, *arguments]
    return subprocess.run(command, capture_output=True, text=True, env=environment, timeout=timeout_s)
