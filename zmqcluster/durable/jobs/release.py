"""Release: tells the code that this process runs from that of another deploy.

Its digest covers the Python files of the program and its libraries. It depends neither on their paths nor on their
times, so it is the same on each host. It covers the imported modules, and the other files in the folder of each
imported package: Django imports an app's tasks.py only for its first task. It does not cover the environment.
"""

from __future__ import annotations

import hashlib
import inspect
import sys
from collections.abc import Iterable
from functools import cache, cached_property
from pathlib import Path

__all__ = ["Release", "running_release"]

# Which of their modules are imported depends on what the node has done so far.
IGNORED_PACKAGES = (sys.stdlib_module_names | {"zmqcluster"}) - {"__main__"}


class Release:
    def __init__(self, module_names: Iterable[str]) -> None:
        self._module_names = list(module_names)

    @cached_property
    def digest(self) -> str:
        """The first use reads the files. Only a job that is lost repeatedly needs it."""
        names = sorted(name for name in self._module_names if name.partition(".")[0] not in IGNORED_PACKAGES)
        paths = dict.fromkeys(path for name in names for path in _files_of(name))
        digest = hashlib.blake2b(digest_size=8)
        for path in paths:
            digest.update(_source_of(path))
        return digest.hexdigest()


@cache
def running_release() -> Release:
    """Return the release with the modules that were imported at the first call."""
    return Release(sys.modules)


def _files_of(module_name: str) -> list[Path]:
    file = inspect.getattr_static(sys.modules.get(module_name), "__file__", None)  # getattr would load a lazy module
    if not isinstance(file, str) or not file.endswith(".py"):
        return []
    path = Path(file)
    if path.name != "__init__.py":
        return [path]
    try:
        return sorted(path.parent.glob("*.py"))
    except OSError:
        return [path]


def _source_of(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:  # it is in an archive, or was removed
        return b""
