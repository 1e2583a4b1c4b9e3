"""The Python blocks of the README and the manual as modules for type checkers. Each line keeps its number.

Each block is a module, which imports the names that it uses from the earlier blocks of its page.
"""

from __future__ import annotations

import re
import symtable
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[3]
API = ROOT / "docs/reference/api"  # its blocks are signatures and short examples, which test_api_reference.py checks
MANUAL = sorted(page for page in (ROOT / "docs").rglob("*.md") if page.parent != API)
BLOCK = re.compile(r"^```python ?(\w*)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
FILE_NAME = re.compile(r"[` ]([\w/]+)\.py(?:`:)?$", re.MULTILINE)  # ends the text before a block, or its first line
NOT_STRICT = (  # mypy's defaults, but it also reads the bodies of functions without annotations
    "# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, allow-untyped-decorators\n"
    "# mypy: allow-any-generics, no-warn-return-any, implicit-reexport, no-strict-equality, allow-subclassing-any\n"
    '# mypy: disable-error-code="import-untyped,import-not-found"\n'  # only `make lint` has the stubs of Django
)


def write_modules(folder: Path) -> dict[Path, Path]:
    """Write a module for each block, and return the page of each."""
    pages = {}
    (folder / "__init__.py").touch()
    manual = "".join(page.read_text(encoding="utf-8") for page in MANUAL)
    for page in (ROOT / "README.md", *MANUAL):
        prefix = re.sub(r"\W", "_", str(page.relative_to(ROOT).with_suffix("")))
        for name, code in modules(prefix, page.read_text(encoding="utf-8"), "" if page in MANUAL else manual):
            (path := folder / f"{name}.py").write_text(code + NOT_STRICT, encoding="utf-8")
            pages[path] = page
    return pages


def modules(prefix: str, text: str, checked_elsewhere: str) -> Iterator[tuple[str, str]]:
    homes: dict[str, str] = {}  # the module that has last defined each name
    files: dict[str, str] = {}  # the module for each name such as "# finance.py"
    for block in BLOCK.finditer(text):
        line, code = text.count("\n", 0, block.start(2)), block[2]
        named = FILE_NAME.search("\n".join(text.splitlines()[line - 3 : line + 1]))
        if code in checked_elsewhere or (named and named[1].endswith("/settings")):  # a part of a file
            continue
        module = f"{prefix}_{line}"
        for file, home in files.items():
            code = code.replace(f"from {file} import ", f"from .{home} import ")
        own = _defined(table := symtable.symtable(code, module, "exec"))
        used = _globals(table).difference(own)
        imports = "; ".join(f"from .{home} import {name}" for name, home in homes.items() if name in used)
        yield module, imports + "\n" * line + code
        homes |= dict.fromkeys(own, module)
        if named:
            files[named[1].replace("/", ".")] = module


def _globals(table: symtable.SymbolTable) -> set[str]:
    own = {each.get_name() for each in table.get_symbols() if each.is_global()}
    return own.union(*map(_globals, table.get_children()))


def _defined(table: symtable.SymbolTable) -> list[str]:
    return [each.get_name() for each in table.get_symbols() if each.is_assigned() or each.is_imported()]
