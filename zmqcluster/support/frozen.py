"""``@frozen`` and ``@mutable``: dataclasses with slots, whose methods are made at their first use.

``dataclass`` compiles three to six methods for a class. Every node imports about 150 of these classes, and a short
script calls few of their methods. Compiling them all would take a quarter of its instructions.

The methods have the code that ``dataclass`` would write. That function itself cannot be deferred, because it fails
while Python exits. The code is compiled with placeholders for the fields, so classes of the same form share that step.
"""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, FrozenInstanceError, dataclass, field, fields
from functools import cache, partial
from reprlib import recursive_repr
from sys import modules
from types import CodeType, FunctionType
from typing import Any, dataclass_transform

Maker = Callable[[type[Any]], Any]  # returns one method for a class


@dataclass(frozen=True, slots=True)
class ClassTemplate:
    """Has the attributes that are the same in all such classes."""


class FromFactory:
    """The default of a parameter whose field has a ``default_factory``."""

    def __repr__(self) -> str:
        return "<factory>"


class DeferredMethod:
    """Stands for a method of a dataclass, and replaces itself with that method when it is looked up."""

    def __init__(self, cls: type[Any], name: str, make: Maker) -> None:
        self._cls = cls
        self._name = name
        self._make = make

    def __get__(self, instance: object, owner: type[Any] | None = None) -> Any:
        method = self._make(self._cls)
        setattr(self._cls, self._name, method)
        return method.__get__(instance, owner)


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def frozen[T](cls: type[T]) -> type[T]:
    """Return the class as a frozen dataclass with slots.

    Raises:
        TypeError: it inherits from a frozen dataclass, or its fields are not its positional parameters.
    """
    made: Any = _deferred_dataclass(cls, FROZEN_MAKERS, FROZEN_ATTRIBUTES)
    made.__dataclass_params__ = vars(ClassTemplate)["__dataclass_params__"]
    result: type[T] = made
    return result


@dataclass_transform(field_specifiers=(field,))
def mutable[T](cls: type[T]) -> type[T]:
    """Return the class as ``@dataclass(slots=True)`` would. Raises as ``frozen``."""
    return _deferred_dataclass(cls, MUTABLE_MAKERS, MUTABLE_ATTRIBUTES)


def _deferred_dataclass[T](cls: type[T], makers: Mapping[str, Maker], shared: Mapping[str, object]) -> type[T]:
    deferred = [name for name in makers if vars(cls).get(name) is None]
    made: Any = cls
    if not made.__doc__:
        made.__doc__ = cls.__name__  # otherwise ``dataclass`` computes a signature, which is slow
    if "__init__" in deferred:
        made.__init__ = _no_init
    made = dataclass(slots=True, init=False, repr=False, eq=False)(made)
    if made.__match_args__ != tuple(each.name for each in fields(made)):
        raise TypeError(f"{cls.__name__} needs @dataclass for InitVar, kw_only or init=False")
    for name, attribute in shared.items():
        if name not in vars(made):
            setattr(made, name, attribute)
    for name in deferred:
        setattr(made, name, DeferredMethod(made, name, makers[name]))
    result: type[T] = made
    return result


def has_deferred_init(cls: type) -> bool:
    """Return whether ``__init__`` is yet to be made."""
    return isinstance(vars(cls).get("__init__"), DeferredMethod)


def _no_init(self: object) -> None:
    """A placeholder, because some releases of Python read the annotations of ``__init__`` when they add slots."""


# --- methods that are made for each class. In their source, ``_0`` stands for the first field


def _make_init(assignment: str, cls: type[Any]) -> Any:
    from_factory = FromFactory()
    names: dict[str, Any] = {"_set": object.__setattr__, "_from_factory": from_factory}
    parameters = ["self"]
    defaults: list[object] = []
    lines = []
    for index, each in enumerate(fields(cls)):
        name = f"_{index}"
        if each.default_factory is not MISSING:
            names[f"_factory{name}"] = each.default_factory
            defaults.append(from_factory)
            lines.append(f"if {name} is _from_factory: {name} = _factory{name}()")
        elif each.default is not MISSING:
            defaults.append(each.default)
        elif defaults:
            raise TypeError(f"{cls.__name__}.{each.name} has no default, but follows a field that has one")
        parameters.append(name)
        lines.append(assignment.format(name=name))
    if hasattr(cls, "__post_init__"):
        lines.append("self.__post_init__()")
    method = _method(cls, "__init__", parameters, lines or ["pass"], names, tuple(defaults))
    method.__annotations__ = {each.name: each.type for each in fields(cls)}
    method.__annotations__["return"] = None
    return method


def _make_eq(cls: type[Any]) -> Any:
    compared = [index for index, each in enumerate(fields(cls)) if each.compare]
    lines = [
        "if other.__class__ is not self.__class__: return NotImplemented",
        f"return {_tuple_of('self', compared)} == {_tuple_of('other', compared)}",
    ]
    return _method(cls, "__eq__", ["self", "other"], lines, {})


def _make_hash(cls: type[Any]) -> Any:
    hashed = [index for index, each in enumerate(fields(cls)) if each.hash or (each.hash is None and each.compare)]
    return _method(cls, "__hash__", ["self"], [f"return hash({_tuple_of('self', hashed)})"], {})


def _tuple_of(owner: str, indexes: list[int]) -> str:
    return "(" + "".join(f"{owner}._{index}," for index in indexes) + ")"


def _method(
    cls: type[Any],
    name: str,
    parameters: list[str],
    lines: list[str],
    names: dict[str, Any],
    defaults: tuple[object, ...] = (),
) -> Any:
    """Return a method that can use ``names``. The codec recognises generated code by the outer function."""
    body = "".join(f"  {line}\n" for line in lines)
    source = f"def __create_fn__({', '.join(names)}):\n def {name}({', '.join(parameters)}):\n{body} return {name}"
    template = _compiled(source)(**names)
    code = _with_field_names(template.__code__, cls)
    of_module = getattr(modules.get(cls.__module__), "__dict__", {})  # for ``get_type_hints``
    method = FunctionType(code, of_module, name, defaults or None, template.__closure__)
    method.__qualname__ = f"{cls.__qualname__}.{name}"
    method.__module__ = cls.__module__
    return method


@cache
def _compiled(source: str) -> Any:
    defined: dict[str, Any] = {}
    exec(source, {}, defined)
    return defined["__create_fn__"]


def _with_field_names(code: CodeType, cls: type[Any]) -> CodeType:
    """Replace the placeholders among the parameters, the attributes and the constants of ``code``."""
    field_names = {f"_{index}": each.name for index, each in enumerate(fields(cls))}

    def replaced(parts: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple([field_names.get(part, part) for part in parts])

    return code.replace(
        co_varnames=replaced(code.co_varnames), co_names=replaced(code.co_names), co_consts=replaced(code.co_consts)
    )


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


MUTABLE_MAKERS: dict[str, Maker] = {"__init__": partial(_make_init, "self.{name} = {name}"), "__eq__": _make_eq}
MUTABLE_ATTRIBUTES = {"__repr__": _repr, "__hash__": None}
FROZEN_MAKERS: dict[str, Maker] = {
    "__init__": partial(_make_init, "_set(self, {name!r}, {name})"),
    "__eq__": _make_eq,
    "__hash__": _make_hash,
}
FROZEN_ATTRIBUTES = {
    "__repr__": _repr,
    "__setattr__": _set_attribute,
    "__delattr__": _delete_attribute,
    "__getstate__": vars(ClassTemplate)["__getstate__"],
    "__setstate__": vars(ClassTemplate)["__setstate__"],
}
