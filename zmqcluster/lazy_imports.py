"""Lazy imports: a package whose ``__getattr__`` imports the module of a name at its first use. Source: PEP 562.

The *bus* is all of this package except durable workers. A program that uses only the bus never imports their code.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib import import_module

__all__ = [
    "DURABLE_PACKAGES",
    "IMPORTERS",
    "import_all",
    "import_common",
    "import_name",
    "is_common",
    "is_durable",
    "uses_durable",
]

DURABLE_PACKAGES = ("zmqcluster.otp.durable", "zmqcluster.cluster.workers", "zmqcluster.cluster.limits")

# A program that uses one of these parts of the bus nearly always does so before its event loop begins.
RARE = (
    "zmqcluster.cluster.strong_registry",
    "zmqcluster.discovery",
    "zmqcluster.etcd",
    "zmqcluster.program",
)

# Each imports what its package would import lazily: all of it with the argument True, else the common modules.
IMPORTERS: list[Callable[[bool], None]] = []


def is_durable(module: str) -> bool:
    """Return whether the module with this name belongs to durable workers."""
    return _is_within(module, DURABLE_PACKAGES)


def is_common(module: str) -> bool:
    """Return whether ``import_common`` imports the module with this name."""
    return not _is_within(module, (*DURABLE_PACKAGES, *RARE))


def _is_within(module: str, packages: tuple[str, ...]) -> bool:
    return any(module == package or module.startswith(f"{package}.") for package in packages)


def uses_durable() -> bool:
    """Return whether this program has imported any code of durable workers."""
    return any(package in sys.modules for package in DURABLE_PACKAGES)


def import_all() -> None:
    """Import all modules with public names now, so that no first use blocks an event loop later."""
    for importer in IMPORTERS:
        importer(True)


def import_common() -> None:
    """As ``import_all``, but only the common modules of the bus: without durable workers, and without ``RARE``."""
    for importer in IMPORTERS:
        importer(False)


def import_name(package: str, module_of: Mapping[str, str], name: str) -> object:
    """Return ``name`` of its module, or the module of that name. Raises AttributeError.

    It is also set in ``package``, so the next use is an ordinary one.
    """
    if name not in module_of:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    module = import_module(module_of[name])
    found = vars(module)[name] if name in vars(module) else import_module(f"{module.__name__}.{name}")
    setattr(sys.modules[package], name, found)
    return found
