"""The fields of a dataclass, an attrs class or a Struct of msgspec, all as those of ``dataclasses``.

Neither library is imported here: a program that has such a class has imported it.
"""

import dataclasses
import sys
from functools import lru_cache
from typing import Any

CLASSES_MAX = 1024


def is_attrs(cls: type[Any]) -> bool:
    return "attr" in sys.modules and hasattr(cls, "__attrs_attrs__")


def is_struct(cls: type[Any]) -> bool:
    struct = getattr(sys.modules.get("msgspec"), "Struct", None)
    return struct in cls.__mro__[1:]


def has_fields(cls: type[Any]) -> bool:
    """Whether ``cls`` is one of the three kinds."""
    return dataclasses.is_dataclass(cls) or is_attrs(cls) or is_struct(cls)


def record_fields(cls: Any) -> tuple[dataclasses.Field[Any], ...]:
    """Return the fields of ``cls``; none if it is another kind of class."""
    if dataclasses.is_dataclass(cls):
        return dataclasses.fields(cls)
    if is_attrs(cls) or is_struct(cls):
        return _library_fields(cls)
    return ()


def init_name(field: dataclasses.Field[Any]) -> str:
    """Return the parameter of the constructor for a field. In attrs, that of ``_x`` is ``x``."""
    return str(field.metadata.get(init_name) or field.name)


def construct(cls: type[Any], fields: dict[str, Any]) -> Any:
    """Call ``cls`` with these fields, and then set those that its constructor does not take."""
    arguments = dict(fields)
    derived = {}
    for field in record_fields(cls):
        if field.name in fields and field.init:
            arguments[init_name(field)] = arguments.pop(field.name)
        elif field.name in fields:
            derived[field.name] = arguments.pop(field.name)
    value = cls(**arguments)
    for name, part in derived.items():
        object.__setattr__(value, name, part)
    return value


@lru_cache(CLASSES_MAX)
def _library_fields(cls: Any) -> tuple[dataclasses.Field[Any], ...]:
    if is_attrs(cls):
        return tuple(map(_attrs_field, cls.__attrs_attrs__))
    # Not msgspec.structs.fields, which fails if an annotation has a name that is not defined.
    defaults = dict(zip(reversed(cls.__struct_fields__), reversed(cls.__struct_defaults__), strict=False))
    no_default = sys.modules["msgspec"].NODEFAULT
    return tuple(_field(name, defaults.get(name, no_default), no_default) for name in cls.__struct_fields__)


def _attrs_field(attribute: Any) -> dataclasses.Field[Any]:
    field = _field(
        attribute.name,
        attribute.default,
        sys.modules["attr"].NOTHING,
        init=attribute.init,
        compare=bool(attribute.eq),
        metadata={init_name: getattr(attribute, "alias", attribute.name.lstrip("_"))},
    )
    field.type = attribute.type
    return field


def _field(name: str, default: Any, no_default: object, **options: Any) -> dataclasses.Field[Any]:
    if type(default).__name__ == "Factory":
        options["default_factory"] = default.factory
    elif default is not no_default:
        options["default"] = default
    field: dataclasses.Field[Any] = dataclasses.field(**options)
    field.name = name
    return field
