"""mypy --strict and pyright find in the samples exactly the errors that they expect, each on its line.

What mypy says there is in the sample, after ``# E:``; pyright says it in other words.
In the code of the README and the manual they find none. That code need not have annotations.
"""

from __future__ import annotations

import atexit
import functools
import json
import re
import shutil
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.support.repository.documented_code import write_modules

pytestmark = pytest.mark.timeout(900)  # the first test waits for mypy, which takes a minute of CPU without its cache

ROOT = Path(__file__).parents[2]
SAMPLES = sorted(Path(__file__).parent.glob("typed_*.py"))

FOUND = re.compile(r"(?P<path>[^:]+):(?P<line>\d+): error: (?P<text>.*?)(  \[[\w-]+\])?$")
EXPECTED = re.compile(r"  # E: (?P<text>.*)$")

# Each library is needed for only one recipe. ``archive`` is a script of the README, in the same module as its importer.
NOT_INSTALLED = r'Import "(torch|PySide6|gevent|archive)\b.*" could not be resolved'

Problems = dict[int, list[str]]


def expected(sample: Path) -> Problems:
    """The texts after ``# E:``, by line."""
    lines = enumerate(sample.read_text().splitlines(), start=1)
    return {number: [match["text"]] for number, line in lines if (match := EXPECTED.search(line))}


@functools.cache
def documented() -> dict[Path, Path]:
    """The page of each module that is made of the documentation."""
    folder = Path(tempfile.mkdtemp(prefix="documented")).resolve()
    atexit.register(shutil.rmtree, folder)
    return write_modules(folder)


@functools.cache
def found_by_mypy() -> dict[Path, Problems]:
    """What mypy says, by sample and line. It checks all in one run, which takes as long as two."""
    flags = ["--strict", "--no-error-summary", "--hide-error-context", "--no-pretty"]
    problems: dict[Path, Problems] = {sample: {} for sample in (*SAMPLES, *documented())}
    for line in output_of("mypy", *flags, *map(str, problems)).splitlines():
        if match := FOUND.match(line):
            problems[ROOT / match["path"]].setdefault(int(match["line"]), []).append(match["text"])
    return problems


@functools.cache
def found_by_pyright() -> dict[Path, Problems]:
    """What pyright says, by sample and line."""
    problems: dict[Path, Problems] = {sample: {} for sample in (*SAMPLES, *documented())}
    said = json.loads(output_of("pyright", "--pythonpath", sys.executable, "--outputjson", *map(str, problems)))
    for each in said["generalDiagnostics"]:
        if each["severity"] == "error":
            found = problems[Path(each["file"])].setdefault(each["range"]["start"]["line"] + 1, [])
            found.append(each["message"])
    return problems


def output_of(checker: str, *arguments: str) -> str:
    command = [sys.executable, "-m", checker, *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode in (0, 1), done.stdout + done.stderr
    return done.stdout


@pytest.mark.skipif(find_spec("mypy") is None, reason="mypy is not installed")
@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample.name)
def test_sample_has_the_errors_it_expects_and_no_other(sample: Path) -> None:
    want, have = expected(sample), found_by_mypy()[sample]
    assert want
    unexpected = {number: texts for number, texts in have.items() if number not in want}
    assert unexpected == {}
    for number, (text,) in want.items():
        assert any(each.startswith(text) for each in have.get(number, [])), f"line {number}: {have.get(number)}"


@pytest.mark.skipif(find_spec("pyright") is None, reason="pyright is not installed: `make lint` brings it")
@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample.name)
def test_sample_has_errors_where_it_expects_them_for_pyright_too(sample: Path) -> None:
    want, have = expected(sample), found_by_pyright()[sample]
    assert {number: texts for number, texts in have.items() if number not in want} == {}
    assert sorted(want) == sorted(have)


@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_code_of_the_documentation_has_no_errors(checker: str) -> None:
    if find_spec(checker) is None:
        pytest.skip(f"{checker} is not installed")
    found = found_by_mypy() if checker == "mypy" else found_by_pyright()
    errors = [
        f"{page.relative_to(ROOT)}:{number}: {texts[0]}"
        for module, page in documented().items()
        for number, texts in found[module].items()
        if not re.match(NOT_INSTALLED, texts[0])
    ]
    assert len(documented()) > 100
    assert not errors, "\n".join(errors)
