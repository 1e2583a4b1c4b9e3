"""``@frozen``: ``@dataclass(frozen=True, slots=True)``, whose methods are compiled at their first use.

``dataclass`` compiles six methods for such a class. Every node imports about 140 of these classes, and a short script
calls few of their methods. Compiling them all would take a quarter of its instructions.

The methods have the code that ``dataclass`` would write. That function itself cannot be deferred, because it fails
while Python exits.
"""

from __future__ import annotations

from dataclasses import MISSING, FrozenInstanceError, dataclass, field, fields
from reprlib import recursive_repr
from sys import modules
from typing import Any, TypeVar, dataclass_transform

__all__ = ["frozen", "has_deferred_init"]

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Template:
    """Has the attributes that are the same in all such classes."""


class FromFactory:
    """The default of a parameter whose field has a ``default_factory``."""

    def __repr__(self) -> str:
        return "<factory>"


class DeferredMethod:
    """Stands for a method of a dataclass, and replaces itself with that method when it is looked up."""

    def __init__(self, cls: type[Any], name: str) -> None:
        self._cls = cls
        self._name = name

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Any:
        method = MAKERS[self._name](self._cls)
        setattr(self._cls, self._name, method)
        return method.__get__(instance, owner)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen(cls: type[T]) -> type[T]:
    """Return the class as a frozen dataclass with slots.

    Raises:
        TypeError: it inherits from a frozen dataclass, or its fields are not its positional parameters.
    """
    deferred = [name for name in MAKERS if vars(cls).get(name) is None]
    made: Any = cls
    if not made.__doc__:
        made.__doc__ = cls.__name__  # otherwise ``dataclass`` computes a signature, which is slow
    if "__init__" in deferred:
        made.__init__ = _no_init
    made = dataclass(slots=True, init=False, repr=False, eq=False)(made)
    if made.__match_args__ != tuple(each.name for each in fields(made)):
        raise TypeError(f"{cls.__name__} needs @dataclass: @frozen supports no InitVar, kw_only or init=False")
    made.__dataclass_params__ = vars(Template)["__dataclass_params__"]
    for name, method in SHARED_METHODS.items():
        if name not in vars(made):
            setattr(made, name, method)
    for name in deferred:
        setattr(made, name, DeferredMethod(made, name))
    result: type[T] = made
    return result


def has_deferred_init(cls: type) -> bool:
    """Return whether ``__init__`` is yet to be compiled."""
    return isinstance(vars(cls).get("__init__"), DeferredMethod)


def _no_init(self: object) -> None:
    """A placeholder, because some releases of Python read the annotations of ``__init__`` when they add slots."""


# --- methods that are compiled for each class


def _make_init(cls: type[Any]) -> Any:
    names: dict[str, Any] = {"_set": object.__setattr__, "_from_factory": FromFactory()}
    parameters = ["self"]
    lines = []
    for each in fields(cls):
        name = each.name
        if each.default_factory is not MISSING:
            names[f"_factory_{name}"] = each.default_factory
            parameters.append(f"{name}=_from_factory")
            lines.append(f"if {name} is _from_factory: {name} = _factory_{name}()")
        elif each.default is not MISSING:
            names[f"_default_{name}"] = each.default
            parameters.append(f"{name}=_default_{name}")
        else:
            parameters.append(name)
        lines.append(f"_set(self, {name!r}, {name})")
    if hasattr(cls, "__post_init__"):
        lines.append("self.__post_init__()")
    method = _compile(cls, "__init__", parameters, lines or ["pass"], names)
    method.__annotations__ = {each.name: each.type for each in fields(cls)}
    method.__annotations__["return"] = None
    return method


def _make_eq(cls: type[Any]) -> Any:
    compared = [each.name for each in fields(cls) if each.compare]
    lines = [
        "if other.__class__ is not self.__class__: return NotImplemented",
        f"return {_tuple_of('self', compared)} == {_tuple_of('other', compared)}",
    ]
    return _compile(cls, "__eq__", ["self", "other"], lines, {})


def _make_hash(cls: type[Any]) -> Any:
    hashed = [each.name for each in fields(cls) if each.hash or (each.hash is None and each.compare)]
    return _compile(cls, "__hash__", ["self"], [f"return hash({_tuple_of('self', hashed)})"], {})


def _tuple_of(owner: str, attributes: list[str]) -> str:
    return "(" + "".join(f"{owner}.{name}," for name in attributes) + ")"


def _compile(cls: type[Any], name: str, parameters: list[str], lines: list[str], names: dict[str, Any]) -> Any:
    """Return a method that can use ``names``. The codec recognises generated code by the outer function."""
    body = "".join(f"  {line}\n" for line in lines)
    source = f"def __create_fn__({', '.join(names)}):\n def {name}({', '.join(parameters)}):\n{body} return {name}"
    of_module = getattr(modules.get(cls.__module__), "__dict__", {})  # for ``get_type_hints``
    defined: dict[str, Any] = {}
    exec(source, of_module, defined)
    method = defined["__create_fn__"](**names)
    method.__qualname__ = f"{cls.__qualname__}.{name}"
    method.__module__ = cls.__module__
    return method


# --- methods that all classes share


@recursive_repr()
def _repr(self: Any) -> str:
    shown = [f"{each.name}={getattr(self, each.name)!r}" for each in fields(self) if each.repr]
    return f"{type(self).__qualname__}({', '.join(shown)})"


def _is_frozen(value: Any, name: str) -> bool:
    """A subclass that is no dataclass may have attributes of its own."""
    return "__dataclass_fields__" in vars(type(value)) or name in value.__dataclass_fields__


def _set_attribute(self: object, name: str, value: object) -> None:
    if _is_frozen(self, name):
        raise FrozenInstanceError(f"cannot assign to field {name!r}")
    object.__setattr__(self, name, value)


def _delete_attribute(self: object, name: str) -> None:
    if _is_frozen(self, name):
        raise FrozenInstanceError(f"cannot delete field {name!r}")
    object.__delattr__(self, name)


MAKERS = {"__init__": _make_init, "__eq__": _make_eq, "__hash__": _make_hash}
SHARED_METHODS = {
    "__repr__": _repr,
    "__setattr__": _set_attribute,
    "__delattr__": _delete_attribute,
    "__getstate__": vars(Template)["__getstate__"],
    "__setstate__": vars(Template)["__setstate__"],
}
