"""The libraries of the quick tests, which are all that ``make test`` installs: the extra ``quick-test``.

``needs_more`` tells from its imports that a file needs another library, so the answer is the same on every machine.
``hide_others`` keeps that rule true. It lets a run that has all libraries, as in CI, fail where a first ``make test``
would. It does not reach the programs that a test starts.
"""

from __future__ import annotations

import re
import sys
import tomllib
from collections.abc import Iterator, Sequence
from importlib import metadata
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import ModuleType

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.plugins.durations import ROOT

EXTRA = "quick-test"
# Parts of the names of other libraries, and of our modules that import one. If a quick test fails with
# ModuleNotFoundError, add a word of its import line here, or add a small library to the extra. A test that needs a
# library without naming it in an import says so with ``pytest.importorskip``.
OTHER_LIBRARIES = (
    "aiohttp|alembic|asgiref|browser|cronsim|django|etcd|fastapi|flask|google|kubernetes|mypy|opentelemetry|pandas|"
    "postgres|prometheus|psycopg|pyarrow|pydantic_ai|redis|sentry|sqlalchemy|textual|channels|socketio|websocket"
)
IMPORTS_OTHER = re.compile(rf"^ *(from|import) [\w.]*({OTHER_LIBRARIES})", re.MULTILINE)
SKIPS_WITHOUT_OTHER = re.compile(r'importorskip\((?!"(numpy|starlette|uvloop)\b)')


def needs_more(file: Path) -> bool:
    """Whether a test file imports a library that ``make test`` does not install, or would skip a test without one."""
    source = file.read_text("utf-8")
    return bool(IMPORTS_OTHER.search(source) or SKIPS_WITHOUT_OTHER.search(source))


def hide_others() -> None:
    """Let this process find only those installed libraries that ``make test`` installs."""
    sys.meta_path[sys.meta_path.index(PathFinder)] = _QuickFinder(_quick_libraries())


class _QuickFinder(PathFinder):
    """Python's finder for ``sys.path``, except that only the named libraries seem to be installed."""

    def __init__(self, libraries: set[str]) -> None:
        self._libraries = libraries
        files = (file for library in libraries for file in metadata.files(library) or ())
        self._modules = {file.parts[0].partition(".")[0] for file in files}

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if path is None and name not in self._modules:
            path = [folder for folder in sys.path if not folder.endswith("site-packages")]
        return PathFinder.find_spec(name, path, target)

    def find_distributions(self, context: metadata.DistributionFinder.Context) -> Iterator[metadata.Distribution]:
        """Some libraries, such as dnspython, decide by the metadata what they can import."""
        found = PathFinder.find_distributions(context)
        return (each for each in found if canonicalize_name(each.name) in self._libraries)


def _quick_libraries() -> set[str]:
    """Return the names of the package and of all that it, its build and the extra require, directly or not."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    project = settings["project"]
    extras = project["optional-dependencies"]
    wanted = list(_that_apply([*settings["build-system"]["requires"], *project["dependencies"], *extras[EXTRA]]))
    names = {project["name"]}
    while wanted:
        requirement = wanted.pop()
        name = canonicalize_name(requirement.name)
        if name == project["name"]:
            wanted += _that_apply([each for extra in requirement.extras for each in extras[extra]])
        elif name not in names:
            names.add(name)
            wanted += _that_apply(metadata.requires(name) or [])
    return names


def _that_apply(requirements: list[str]) -> Iterator[Requirement]:
    """Leave out the requirements of another Python, and those of a library's extras."""
    for requirement in map(Requirement, requirements):
        if requirement.marker is None or requirement.marker.evaluate({"extra": ""}):
            yield requirement
