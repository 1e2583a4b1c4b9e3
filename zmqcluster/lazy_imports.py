"""Lazy imports: a package whose ``__getattr__`` imports the module of a name at its first use. Source: PEP 562.

The *bus* is all of this package except durable workers. A program that uses only the bus never imports their code.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from importlib import import_module

__all__ = ["DURABLE_PACKAGES", "IMPORTERS", "import_all", "import_bus", "import_name", "is_durable", "uses_durable"]

DURABLE_PACKAGES = ("zmqcluster.otp.durable", "zmqcluster.cluster.workers", "zmqcluster.cluster.limits")

# Each imports what its package would import lazily. Its argument says whether that includes durable workers.
IMPORTERS: list[Callable[[bool], None]] = []


def is_durable(module: str) -> bool:
    """Return whether the module with this name belongs to durable workers."""
    return any(module == package or module.startswith(f"{package}.") for package in DURABLE_PACKAGES)


def uses_durable() -> bool:
    """Return whether this program has imported any code of durable workers."""
    return any(package in sys.modules for package in DURABLE_PACKAGES)


def import_all() -> None:
    """Import all modules with public names now, so that no first use blocks an event loop later."""
    for importer in IMPORTERS:
        importer(True)


def import_bus() -> None:
    """As ``import_all``, but without the modules of durable workers."""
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
