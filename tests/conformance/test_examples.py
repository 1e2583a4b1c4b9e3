"""The small examples print what their last lines say they do."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.readme import ROOT, run_python

EXAMPLES = sorted([*(ROOT / "examples").glob("[0-9]*.py"), *(ROOT / "examples/from_elixir").glob("*.py")])
BANK = ROOT / "examples/bank"
LINES_MAX = 120


@pytest.fixture
def own_run_dir(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Keep the nodes of an example apart from others of this host, which may have the same names."""
    with tempfile.TemporaryDirectory(prefix="zc-") as folder:  # the paths of pytest are too long for sockets
        monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", folder)
        yield


@pytest.mark.usefixtures("own_run_dir")
@pytest.mark.parametrize("example", [*EXAMPLES, BANK / "main.py"], ids=lambda example: example.stem)
def test_example_prints_its_output(example: Path) -> None:
    ran = run_python(str(example))
    assert (ran.stdout.splitlines(), ran.returncode) == (promised(example.read_text(encoding="utf-8")), 0), ran.stderr


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda example: example.stem)
def test_example_is_short(example: Path) -> None:
    assert len(example.read_text(encoding="utf-8").splitlines()) <= LINES_MAX


@pytest.mark.timeout(330)  # the shop's tests take 20 s of a slow core, which other workers share
@pytest.mark.parametrize(("name", "lines_max"), [("bank", 80), ("shop", 150)])
def test_application_is_short_and_passes_its_tests(name: str, lines_max: int) -> None:
    folder = ROOT / "examples" / name
    assert len((folder / f"{name}.py").read_text(encoding="utf-8").splitlines()) < lines_max
    ran = run_python("-m", "pytest", "-p", "no:cacheprovider", str(folder), timeout_s=300)
    assert ran.returncode == 0, ran.stdout + ran.stderr


@pytest.mark.parametrize("folder", sorted({example.parent for example in EXAMPLES}), ids=lambda folder: folder.name)
def test_readme_lists_every_program_of_its_folder(folder: Path) -> None:
    readme = (folder / "README.md").read_text(encoding="utf-8")
    assert [
        example.name for example in EXAMPLES if example.parent == folder and f"({example.name})" not in readme
    ] == []


def test_examples_begin_with_the_bus_and_use_each_number_once() -> None:
    numbers = [(example.parent, example.name[:2]) for example in EXAMPLES]
    assert len(set(numbers)) == len(numbers)
    assert "zc.Bus(" in EXAMPLES[0].read_text(encoding="utf-8")


def promised(text: str) -> list[str]:
    """Return the lines of the block ``Output:`` at the end, a comment or a docstring."""
    before, found, block = text.rpartition("Output:\n")
    assert found, "the example ends with a block 'Output:'"
    if before.endswith("# "):
        return [line.removeprefix("#").removeprefix(" ") for line in block.splitlines()]
    lines = block.rpartition('"""')[0].splitlines()
    return [line for line in lines if line.strip()]


def test_promised_reads_comments_and_docstrings() -> None:
    assert promised("print(1)\n\n# Output:\n# a\n#   b\n") == ["a", "  b"]
    assert promised('print(1)\n"""\nOutput:\n\na\n"""\n') == ["a"]
    with pytest.raises(AssertionError):
        promised("print(1)\n")
