"""Lazy imports: a package whose ``__getattr__`` imports the module of a name at its first use. Source: PEP 562.

A program that uses no durable workers never imports their code.

Python does not optimise the attribute lookups of a module that has a ``__getattr__``: ``zc.send`` then takes 340 more
instructions, a third of a local message. The function cannot simply be removed while some names are not imported.
So ``make_slotted`` gives the package a module object with a slot for each name, and ``use_slots`` switches to these.
"""

import sys
from collections.abc import Callable, Iterable, Mapping
from importlib import import_module
from types import ModuleType
from typing import Any, ClassVar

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

# Each imports what its package would import lazily: all of it with the argument True, else the common modules.
IMPORTERS: list[Callable[[bool], None]] = []


def names_in(package: str) -> dict[str, Any]:
    """Return the names that a package has now. After ``make_slotted``, ``globals()`` of its functions is outdated."""
    return vars(sys.modules[package])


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
    """As ``import_all``, but only the common modules: without durable workers, and without ``RARE``."""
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


class _SlottedModule(ModuleType):
    """A module whose public names can be read from slots, which Python optimises like attributes of a plain module.

    Its ``__dict__`` always has the same values as the slots, because ``mock.patch`` and ``vars`` read from there.
    """

    __slots__ = ()

    _slots: ClassVar[dict[str, Any]]  # the descriptor of each name's slot; it is in use while the class has it

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name in self._slots:
            vars(self)[name] = value

    def __delattr__(self, name: str) -> None:
        if name in self._slots and name in vars(type(self)):
            setattr(type(self), name, _LazyName(name))  # in place of the slot, so the next line acts on ``__dict__``
        super().__delattr__(name)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the module by its name, as cloudpickle does with a plain one."""
        return import_module, (self.__name__,)


class _LazyName:
    """Stands for a name that is not imported yet. Its first use imports the name, and moves it into its slot."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, module: ModuleType | None, owner: object = None) -> object:
        if module is None:
            return self
        found = vars(module)["__getattr__"](self._name)
        use_slots(module.__name__)
        return found


def make_slotted(package: str, names: Iterable[str]) -> None:
    """Replace a package in ``sys.modules`` by a copy that has a slot for each of these ``names``.

    The copy behaves like any other module until ``use_slots``.
    """
    original = sys.modules[package]
    if isinstance(original, _SlottedModule):  # ``importlib.reload`` runs the package again, in the copy
        return
    slot_names = tuple(names)
    cls: Any = type("module", (_SlottedModule,), {"__slots__": slot_names})
    cls._slots = {name: vars(cls)[name] for name in slot_names}
    for name in slot_names:
        delattr(cls, name)
    module = cls(package)
    vars(module).update(vars(original))
    sys.modules[package] = module


def use_slots(package: str) -> None:
    """Serve the imported names of a package from their slots, and all other public names through a ``_LazyName``.

    From then on Python itself no longer calls the package's ``__getattr__``.
    """
    module = sys.modules[package]
    imported = vars(module)
    cls: Any = type(module)
    members = vars(cls)  # each change of the class undoes Python's optimisations, so none is repeated
    for name, slot in cls._slots.items():
        if members.get(name) is slot:
            continue
        if name in imported:
            slot.__set__(module, imported[name])
            setattr(cls, name, slot)
        elif name not in members:
            setattr(cls, name, _LazyName(name))
    if "__getattribute__" not in members:
        cls.__getattribute__ = object.__getattribute__  # Python optimises slots only with this one
