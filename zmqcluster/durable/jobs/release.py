"""Release: tells the code that this process runs from that of another deploy.

Its digest covers the Python files of the program and its libraries. It depends neither on their paths nor on their
times, so it is the same on each host. It covers the imported modules, the lazily imported top-level ones, and the other
files in the folder of each such package: Django imports an app's tasks.py only for its first task. It does not cover
the environment.

A *mark* stands for a release and the code of one job, which a notebook or a test may change without changing a file.
"""

import hashlib
import inspect
import sys
from collections.abc import Callable, Iterable
from functools import cache, cached_property
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary

from zmqcluster.durable.jobs.fingerprints import fingerprint
from zmqcluster.runtime.introspection import bytecode_of

# Which of their modules are imported depends on what the node has done so far.
IGNORED_PACKAGES = (sys.stdlib_module_names | {"zmqcluster"}) - {"__main__"}


class Release:
    def __init__(self, module_names: Iterable[str]) -> None:
        self._module_names = list(module_names)
        self._marks: WeakKeyDictionary[object, int] = WeakKeyDictionary()

    @cached_property
    def digest(self) -> str:
        """The first use reads the files."""
        names = sorted(name for name in self._module_names if name.partition(".")[0] not in IGNORED_PACKAGES)
        paths = dict.fromkeys(path for name in names for path in _files_of(name))
        digest = hashlib.blake2b(digest_size=8)
        for path in paths:
            digest.update(_source_of(path))
        return digest.hexdigest()

    def mark_of(self, function: Callable[..., Any]) -> int:
        """Return the mark of a job's function: a number of 32 bits, which is never 0."""
        mark = self._marks.get(function)
        if mark is None:
            mark = self._marks[function] = fingerprint((self.digest, *bytecode_of(function))) & 0xFFFF_FFFF | 1
        return mark


@cache
def running_release() -> Release:
    """Return the release with the modules that were imported at the first call."""
    return Release({*sys.modules, *sys.lazy_modules})


def _files_of(module_name: str) -> list[Path]:
    file = inspect.getattr_static(sys.modules.get(module_name), "__file__", None)  # getattr would load a lazy module
    if module_name not in sys.modules and "." not in module_name:  # ``find_spec`` would import a module's package
        file = getattr(find_spec(module_name), "origin", None)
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
