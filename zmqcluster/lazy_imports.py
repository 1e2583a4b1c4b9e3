"""Lazy imports: a package whose ``__getattr__`` imports the module of a name at its first use. Source: PEP 562.

The *bus* is all of this package except durable workers. A program that uses only the bus never imports their code.

Python does not optimise the attribute lookups of a module that has a ``__getattr__``: ``zc.send`` then takes 340 more
instructions, a third of a local message. The function cannot simply be removed while some names are not imported.
``SlottedPackage`` solves that.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Mapping
from importlib import import_module
from types import ModuleType
from typing import Any

__all__ = [
    "DURABLE_PACKAGE",
    "IMPORTERS",
    "SlottedPackage",
    "import_all",
    "import_common",
    "import_name",
    "is_common",
    "is_durable",
    "uses_durable",
]

DURABLE_PACKAGE = "zmqcluster.durable"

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
    return _is_within(module, (DURABLE_PACKAGE,))


def is_common(module: str) -> bool:
    """Return whether ``import_common`` imports the module with this name."""
    return not _is_within(module, (DURABLE_PACKAGE, *RARE))


def _is_within(module: str, packages: tuple[str, ...]) -> bool:
    return any(module == package or module.startswith(f"{package}.") for package in packages)


def uses_durable() -> bool:
    """Return whether this program has imported any code of durable workers."""
    return DURABLE_PACKAGE in sys.modules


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


class SlottedPackage:
    """Replaces a package in ``sys.modules`` by a module that has a slot for each of these ``names``.

    That module behaves like any other until ``use_slots``. From then on a name is read from its slot, which Python
    optimises as well as an attribute of a plain module. A name that is not imported yet has a descriptor instead, which
    calls the package's ``__getattr__``.
    """

    def __init__(self, package: str, names: Iterable[str]) -> None:
        slot_names = tuple(names)
        members = {"__slots__": slot_names, "__reduce__": lambda _: (import_module, (package,))}  # for cloudpickle
        self._class: Any = type("module", (ModuleType,), members)
        self._slots = {name: vars(self._class)[name] for name in slot_names}
        for name in slot_names:
            delattr(self._class, name)
        self.module: ModuleType = self._class(package)
        vars(self.module).update(vars(sys.modules[package]))
        sys.modules[package] = self.module

    def use_slots(self) -> None:
        """Copy the names that are imported into their slots, and stop calling ``__getattr__`` for all others."""
        imported = vars(self.module)
        members = vars(self._class)  # each change of the class undoes Python's optimisations, so none is repeated
        for name, slot in self._slots.items():
            if members.get(name) is slot:
                continue
            if name in imported:
                slot.__set__(self.module, imported[name])
                setattr(self._class, name, slot)
            elif name not in members:
                setattr(self._class, name, _LazyName(self, name))
        if "__getattribute__" not in members:
            self._class.__getattribute__ = object.__getattribute__  # Python optimises slots only with this one


class _LazyName:
    """Imports one name of a ``SlottedPackage`` at its first use, and makes way for its slot."""

    def __init__(self, package: SlottedPackage, name: str) -> None:
        self._package = package
        self._name = name

    def __get__(self, module: ModuleType | None, owner: object = None) -> object:
        if module is None:
            return self
        found = vars(module)["__getattr__"](self._name)
        self._package.use_slots()
        return found
