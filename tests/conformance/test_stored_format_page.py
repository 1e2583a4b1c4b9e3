"""docs/internals/stored-format.md has each ``zc.*`` name that the source stores once, and no other."""

import re
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[2]
NAME = r"(zc(?:\.\w+)+/?)"


def names_in_source() -> set[str]:
    """Return the strings that are such a name. The contract tests of stores invent names of their own."""
    return {
        name
        for path in (ROOT / "zmqcluster").rglob("*")
        if path.suffix in (".py", ".pyx", ".pxi") and not path.stem.endswith("_contract")
        for name in re.findall(f"[\"']{NAME}[\"']", path.read_text("utf-8"))
    }


def test_page_has_each_stored_name_once() -> None:
    page = (ROOT / "docs/internals/stored-format.md").read_text("utf-8")
    stored = names_in_source()
    assert "zc.alarms" in stored
    assert Counter(re.findall(f"`{NAME}`", page)) == Counter(stored)
