"""Lazy imports. ``lazy import`` binds a name to a *placeholder*, and Python imports the module at the name's first use.

The public names of the package are lazy, so a program that uses no durable workers never imports their code.
``import_common`` and ``import_all`` import them early, so that no first use blocks an event loop.

Source: PEP 810.
"""

import sys
from collections.abc import Callable, Mapping
from types import LazyImportType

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


def _import_public_names(is_wanted: Callable[[str], bool]) -> None:
    package = sys.modules[PACKAGE]
    for name, target in placeholders_in(vars(package)).items():
        if is_wanted(target):
            getattr(package, name)


def _is_within(module: str, *packages: str) -> bool:
    return any(module == package or module.startswith(f"{package}.") for package in packages)
