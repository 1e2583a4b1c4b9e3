"""Each top folder of the package opens with a map of its files, and every map is complete and true.

A *map* is the docstring of an ``__init__.py`` in which indented lines begin with the names of files and folders.
"""

import ast
import re
from pathlib import Path

import pytest

from tests.support.repository.layers import GROUPING_FOLDERS

PACKAGE = Path(__file__).parents[2] / "zmqcluster"
SOURCE_SUFFIXES = {".py", ".pyx", ".pxi"}
NAME = r"[\w/-]+(?:\.p[xy]\w?|/)"


def docstring_of(folder: Path) -> str:
    return ast.get_docstring(ast.parse((folder / "__init__.py").read_text(encoding="utf-8")), clean=False) or ""


def entries_of(folder: Path) -> list[str]:
    return re.findall(rf"^    ({NAME}) +\S", docstring_of(folder), re.MULTILINE)


def is_source(path: Path) -> bool:
    """A folder with only compiled files is left over from another commit."""
    if path.is_dir():
        return any(each.is_file() and each.suffix not in (".pyc", ".so") for each in path.rglob("*"))
    return path.suffix in SOURCE_SUFFIXES and path.name != "__init__.py"


def mistakes_of(folder: Path) -> list[str]:
    named = {name.split("/")[0] for name in re.findall(NAME, docstring_of(folder))}
    unnamed = [path.name for path in sorted(folder.iterdir()) if is_source(path) and path.name not in named]
    missing = [name for name in entries_of(folder) if not (folder / name).exists()]
    return [f"{name} is not in the map" for name in unnamed] + [f"{name} does not exist" for name in missing]


FOLDERS = sorted(file.parent for file in PACKAGE.glob("*/**/__init__.py"))
TOPS = [PACKAGE, *(PACKAGE / name for name in GROUPING_FOLDERS)]
MAPPED = [folder for folder in FOLDERS if folder.parent in TOPS or entries_of(folder)]


@pytest.mark.parametrize("folder", MAPPED, ids=lambda folder: folder.relative_to(PACKAGE).as_posix())
def test_map_names_the_files_of_its_folder(folder: Path) -> None:
    assert mistakes_of(folder) == []


def test_check_finds_a_new_file_and_a_removed_one(tmp_path: Path) -> None:
    (tmp_path / "__init__.py").write_text('"""A map.\n\n    kept.py  one\n    removed.py  another\n"""\n')
    (tmp_path / "kept.py").touch()
    (tmp_path / "new.py").touch()
    assert mistakes_of(tmp_path) == ["new.py is not in the map", "removed.py does not exist"]
