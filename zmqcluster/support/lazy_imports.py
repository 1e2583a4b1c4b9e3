"""Lazy imports. ``lazy import`` binds a name to a *placeholder*, and Python imports the module at the name's first use.

The public names of the package are lazy, so a program that uses no durable workers never imports their code.
``import_common`` and ``import_all`` import them early, so that no first use blocks an event loop.

A program's own lazy imports must not change what the package does. The dict of a module may hold a placeholder, so
read a program's names through ``resolved``. A module may be missing from ``sys.modules`` although the program imports
it, so search for a program's classes and functions through ``find_lazily_imported``.

Source: PEP 810.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from importlib import import_module
from itertools import accumulate
from types import LazyImportType, ModuleType
from typing import Any

PACKAGE = "zmqcluster"
DURABLE_PACKAGE = "zmqcluster.durable"

# A program that uses one of these parts nearly always does so before its event loop begins.
RARE = (
    "zmqcluster.bus",
    "zmqcluster.cluster.strong_registry",
    "zmqcluster.cluster.supervisor",
    "zmqcluster.network.discovery",
    "zmqcluster.network.etcd",
    "zmqcluster.program",
)

# The numbers of modules and of lazy imports when the program had no lazy import left, so that a search is needless.
_counts_when_complete = (0, 0)


def _check_filter() -> None:
    """Raise ImportError if the program makes our lazy imports eager. Some are cyclic, and some need an extra."""
    is_lazy = sys.get_lazy_imports_filter()
    if is_lazy and not (is_lazy(PACKAGE, DURABLE_PACKAGE, None) and is_lazy(PACKAGE, "psycopg", None)):
        raise ImportError(
            "zmqcluster needs its own lazy imports, but the function given to sys.set_lazy_imports_filter refuses "
            "them. Let that function return True whenever the importing module's name starts with 'zmqcluster'"
        )


def is_durable(module: str) -> bool:
    """Return whether the module with this name belongs to durable workers."""
    return _is_within(module, DURABLE_PACKAGE)


def uses_durable() -> bool:
    """Return whether this program has imported any code of durable workers."""
    return DURABLE_PACKAGE in sys.modules


def import_all() -> None:
    """Import all modules with public names now, so that no first use blocks an event loop later."""
    _import_public_names(lambda target: True)


def import_common() -> None:
    """As ``import_all``, but only the common modules: without durable workers, and without ``RARE``."""
    _import_public_names(lambda target: not _is_within(target, DURABLE_PACKAGE, *RARE))


def placeholders_in(names: Mapping[str, object]) -> dict[str, str]:
    """Return the names that are not imported yet, each with the dotted name of what it stands for."""
    # A placeholder shows its target only in its text: <lazy_import 'package.module.name'>
    return {name: repr(value).split("'")[1] for name, value in dict(names).items() if type(value) is LazyImportType}


def resolved(value: Any, default: Any = None) -> Any:
    """Return ``value``, or import and return what a placeholder stands for. Return ``default`` if that import fails."""
    if type(value) is not LazyImportType:
        return value
    try:
        return value.resolve()
    except Exception:  # the program gets this error at its own first use of the name
        return default


def import_if_lazy(module: str) -> bool:
    """Import ``module`` and its packages, as far as a lazy import names them. Return whether any was imported."""
    has_imported = False
    for name in accumulate(module.split("."), "{}.{}".format):
        if name in sys.lazy_modules and name not in sys.modules and not _is_within(name, PACKAGE):
            with suppress(Exception):  # as in ``resolved``
                import_module(name)
                has_imported = True
    return has_imported


def find_lazily_imported[T](module: str, find: Callable[[], T | None]) -> T | None:
    """Perform the program's lazy imports, that of ``module`` first, until ``find`` returns something or none is left.

    Only what an import statement names is imported, so stored or received data cannot choose other code to run.
    """
    global _counts_when_complete
    if import_if_lazy(module) and (found := find()) is not None:
        return found
    while _counts_when_complete != (counts := (len(sys.modules), len(sys.lazy_modules))):
        for owner, name, _ in _lazy_names_of_program():
            with suppress(Exception):  # as in ``resolved``
                getattr(owner, name)
            if (found := find()) is not None:
                return found
        _counts_when_complete = counts
    return None


def lazy_packages_of_program() -> set[str]:
    """Return the top-level modules and packages that the program's own lazy imports name."""
    return {target.partition(".")[0] for _, _, target in _lazy_names_of_program()}


def _lazy_names_of_program() -> Iterator[tuple[ModuleType, str, str]]:
    """Yield each placeholder of the modules that are not libraries, as its module, its name and its target."""
    for module_name, module in sys.modules.copy().items():
        package = module_name.partition(".")[0]
        # A subclass of ModuleType may load its module when it is read.
        if type(module) is ModuleType and package != PACKAGE and package not in sys.stdlib_module_names:
            file = str(vars(module).get("__file__"))
            if "/site-packages/" not in file and "/dist-packages/" not in file:
                yield from ((module, name, target) for name, target in placeholders_in(vars(module)).items())


def _import_public_names(is_wanted: Callable[[str], bool]) -> None:
    package = sys.modules[PACKAGE]
    for name, target in placeholders_in(vars(package)).items():
        if is_wanted(target):
            getattr(package, name)
    if sys.get_lazy_imports() == "all":
        _import_inner_modules(is_wanted)


def _import_inner_modules(is_wanted: Callable[[str], bool]) -> None:
    """Import what the loaded modules would have imported without ``-X lazy_imports=all``. These register messages."""
    done: set[str] = set()
    while modules := sorted(name for name in sys.modules.copy() if _is_within(name, PACKAGE) and name not in done):
        done.update(modules)
        for names in (vars(sys.modules[module]) for module in modules):
            for name, target in placeholders_in(names).items():
                if _is_within(target, PACKAGE) and is_wanted(target):
                    resolved(names[name])  # one that needs a missing extra fails at its use


def _is_within(module: str, *packages: str) -> bool:
    return any(module == package or module.startswith(f"{package}.") for package in packages)


_check_filter()  # the core imports this module before the package declares its lazy names
