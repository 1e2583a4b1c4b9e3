"""PyInstaller's hook. PyInstaller reads only bytecode, so it misses the imports of compiled modules."""

import re
from collections.abc import Iterator
from importlib.machinery import all_suffixes
from pathlib import Path

PACKAGE = Path(__file__).parents[2]
# These would bring large libraries along. PyInstaller finds them if the program imports them.
OPTIONAL = ("__main__", "chaos", "demo", "django", "pydantic_ai", "testing", "tools")
PAGES = ("tools/dashboard/page", "tools/web/shared")
IMPORT = re.compile(r"^ *(?:from ([\w.]+) import |import ([\w.]+)$)", re.MULTILINE)


def _modules() -> Iterator[str]:
    for file in PACKAGE.rglob("*"):
        parts = (*file.relative_to(PACKAGE).parent.parts, file.name.partition(".")[0])
        if parts[0] in OPTIONAL or "__pycache__" in parts:
            continue
        if file.name.endswith(tuple(all_suffixes())):
            yield ".".join((PACKAGE.name, *parts)).removesuffix(".__init__")
        elif file.suffix in (".pyx", ".pxi"):
            for match in IMPORT.finditer(file.read_text(encoding="utf-8")):
                yield match[1] or match[2]


hiddenimports = sorted(set(_modules()))
datas = [(str(PACKAGE / folder), f"{PACKAGE.name}/{folder}") for folder in PAGES]
