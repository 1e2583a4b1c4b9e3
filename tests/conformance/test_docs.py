"""The code of the documentation runs: a word after ``python`` at the head of each block says how.

runnable   the page's blocks run in their order, in one namespace; a ``text`` block right after one is its output
pytest     the page's blocks are one file of tests, which pass
program    a file of its own, for a terminal: see test_documented_programs.py and test_tutorial.py in tests/cluster
"""

import contextlib
import io
import logging
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from types import ModuleType

import pytest

import zmqcluster
from tests.support.repository.documented_code import MANUAL as PAGES

ROOT = Path(__file__).parents[2]
OWN_PROCESS = {"metrics"}  # it counts by method, and other tests have used up the number of methods that are counted
HEAD = re.compile(r"^ *```(?:python|py)\b(.*)$", re.MULTILINE)
BLOCK = re.compile(r"^```python runnable\n(.*?)^```\n(?:\n?```text\n(.*?)^```$)?", re.DOTALL | re.MULTILINE)
TESTS = re.compile(r"^```python pytest\n(.*?)^```$", re.DOTALL | re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Block:
    """A block of code, its first line, and its expected output if the page shows one."""

    line: int
    code: str
    output: str | None


def blocks(text: str) -> Iterator[Block]:
    for found in BLOCK.finditer(text):
        yield Block(text.count("\n", 0, found.start()) + 2, found[1], found[2])


def run_page(page: str, text: str) -> ModuleType:
    """Run the blocks of a page as one program, and return its module; an error names the page and the line."""
    module = ModuleType("__main__")
    with module_in_place(module):
        for block in blocks(text):
            printed = io.StringIO()
            code = compile("\n" * (block.line - 1) + block.code, f"docs/{page}", "exec", dont_inherit=True)
            with contextlib.redirect_stdout(printed):
                exec(code, vars(module))
            if block.output is not None:
                assert printed.getvalue() == block.output, f"docs/{page}:{block.line}"
    return module


@contextlib.contextmanager
def module_in_place(module: ModuleType) -> Iterator[None]:
    """Install the module, which dataclasses look up, and mute the crashes that a page shows on purpose."""
    before = sys.modules[module.__name__]
    sys.modules[module.__name__] = module
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(logging.NOTSET)
        sys.modules[module.__name__] = before


def pages_with(kind: str) -> list[Path]:
    return [page for page in PAGES if f"```python {kind}\n" in page.read_text(encoding="utf-8")]


@pytest.mark.parametrize("page", pages_with("runnable"), ids=lambda page: page.stem)
@pytest.mark.always
def test_blocks_of_page_run(page: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))  # isolate it from other nodes of this host
    if page.stem not in OWN_PROCESS:
        run_page(str(page.relative_to(ROOT / "docs")), page.read_text(encoding="utf-8"))
        return
    program = "import sys; from tests.conformance import test_docs; test_docs.run_page(sys.argv[1], sys.stdin.read())"
    with page.open("rb") as text:
        command = [sys.executable, "-c", program, page.name]
        ran = subprocess.run(command, stdin=text, cwd=ROOT, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr


@pytest.mark.parametrize("page", pages_with("pytest"), ids=lambda page: page.stem)
def test_tests_of_page_pass(page: Path, tmp_path: Path) -> None:
    tests = tmp_path / "test_page.py"
    tests.write_text("\n\n".join(TESTS.findall(page.read_text(encoding="utf-8"))), encoding="utf-8")
    plugins = ("-p", "zmqcluster.testing.plugin", "-p", "no:cacheprovider")
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    command = [sys.executable, "-m", "pytest", "-q", "-W", "error", *plugins, str(tests)]
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert (ran.returncode, ran.stdout.count("passed")) == (0, 1), ran.stdout + ran.stderr


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
@pytest.mark.always
def test_no_block_of_page_is_left_out(page: Path) -> None:
    kinds = {kind.strip() for kind in HEAD.findall(page.read_text(encoding="utf-8"))}
    assert kinds <= {"runnable", "pytest", "program"}


@pytest.mark.parametrize("page", [ROOT / "README.md", *PAGES], ids=lambda page: page.stem)
@pytest.mark.always
def test_program_of_page_can_be_imported_by_a_process_pool(page: Path) -> None:
    text = page.read_text(encoding="utf-8")
    programs = "".join(re.findall(r"^```python.*?\n(.*?)^```$", text, re.DOTALL | re.MULTILINE))
    assert re.findall(r"^(?:zc|asyncio|web)\.run\w*\(.*", programs, re.MULTILINE) == []


def test_blocks_share_names_and_their_output_is_compared() -> None:
    text = "```python runnable\nx = 1\n```\nwords\n\n```python runnable\nprint(x)\n```\n\n```text\n2\n```\n"
    assert [block.line for block in blocks(text)] == [2, 7]
    with pytest.raises(AssertionError, match=r"docs/page\.md:7"):
        run_page("page.md", text)
    run_page("page.md", text.replace("2", "1"))


def test_block_that_is_not_marked_is_left_alone() -> None:
    assert list(blocks("```python\nnonsense\n```\n")) == []


@pytest.mark.parametrize(
    "path",
    [
        "bus/start",
        "comparisons/from-elixir",
        "comparisons/from-nats",
        "comparisons/from-other-systems",
        "comparisons/from-temporal",
        "servers/start",
        "workers/workers",
        "workers/tutorial",
    ],
)
def test_page_names_only_what_the_package_has(path: str) -> None:
    page = (ROOT / f"docs/{path}.md").read_text(encoding="utf-8")
    names = set(re.findall(r"\bzc((?:\.\w+)+)", page))
    assert names
    for name in names:
        assert attrgetter(name[1:])(zmqcluster) is not None, name


def test_docstring_of_the_package_names_only_what_the_package_has() -> None:
    names = set(re.findall(r"\bzc\.(\w+)", zmqcluster.__doc__))
    assert len(names) > 20
    assert names - set(zmqcluster.__all__) == set()
