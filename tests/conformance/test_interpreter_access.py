"""Only runtime/introspection.py reads bytecode, the contents of frames, and the references of the garbage collector."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "zmqcluster"
HOME = "runtime/introspection.py"
MODULES = {"dis", "opcode"}
NAMES = {
    *("co_code", "f_lasti", "f_locals"),
    *("cr_await", "cr_frame", "gi_frame", "gi_yieldfrom", "ag_await", "ag_frame"),
    *("get_objects", "get_referents", "get_referrers"),
}
# Add nothing here: give introspection.py a function instead.
EXCEPTIONS = {
    "native/reachable_code.py": {"dis"},  # its layer is below runtime
    "native/annotations.py": {"f_locals"},  # resolves the annotations of a class that a function defines
    "program/web_server.py": {"f_locals"},  # of gunicorn's frames, which change with gunicorn and not with Python
    "runtime/remote/callers.py": {"f_locals"},  # of a traceback
    "testing/isolation/isolated_test.py": {"f_locals"},  # the argument of os.environ.update
}


def uses_in(source: str) -> set[str]:
    """Return the forbidden modules and names in the source of a module."""
    found = set()
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names):
                found |= MODULES & {each.name for each in names}
            case ast.ImportFrom(module=module, names=names):
                found |= MODULES & {module}
                found |= NAMES & {each.name for each in names}
            case ast.Attribute(attr=name) | ast.Constant(value=str(name)):
                found |= NAMES & {name}
    return found


def test_no_other_module_looks_into_the_interpreter() -> None:
    found = {}
    for path in PACKAGE.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        is_suspect = any(name in source for name in (*NAMES, "opcode", " dis\n", " dis "))  # parsing all takes seconds
        if is_suspect and (uses := uses_in(source)):
            found[path.relative_to(PACKAGE).as_posix()] = uses
    del found[HOME]
    assert found == EXCEPTIONS


@pytest.mark.parametrize(
    "source",
    ["import dis", "from opcode import opmap", "from gc import get_referents", "f.f_lasti", "getattr(c, 'cr_frame')"],
)
def test_rule_bites_on_planted_use(source: str) -> None:
    assert uses_in(source)
