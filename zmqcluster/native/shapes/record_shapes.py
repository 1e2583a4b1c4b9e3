"""Shapes of records: dataclasses, attrs classes, the Structs of msgspec, and named tuples.

The values of the first three are encoded alike: their fields, and their other attributes, such as those that
``__post_init__`` sets. attrs and msgspec are not imported here: a program that has such a class has imported them.
"""

import copy
import dataclasses
import inspect
import sys
from functools import cached_property, lru_cache
from typing import Any

from zmqcluster.native.annotations import annotations_of
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.reachable_code import assigned_names
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.model_shape import annotations_of_fields, base64_pairs
from zmqcluster.native.shapes.shape import IMMUTABLE, MISSING, STRUCT_TAG, Shape, excluded_pairs

CLASSES_MAX = 1024
HEAP_TYPE = 1 << 9  # in __flags__ of a class that is written in Python
CACHED_HASH = "_attrs_cached_hash"  # of a class with cache_hash. A hash differs between OS processes


# --- fields, all in the form of ``dataclasses``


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


# --- shapes


class DataclassShape(Shape):
    """Fields with ``compare=False`` and other attributes are sent if they can be encoded."""

    def __init__(self, cls: type[Any]) -> None:
        self.fields = {field.name: field for field in record_fields(cls)}
        super().__init__(cls, tuple(name for name, field in self.fields.items() if field.compare), self.fields)
        self.uncompared = [name for name in self.fields if name not in self.names]
        self.base: Any = next(each for each in cls.__mro__ if not each.__flags__ & HEAP_TYPE)
        classes = [each for each in cls.__mro__ if each.__flags__ & HEAP_TYPE]
        slots = {name for each in classes for name, slot in vars(each).items() if inspect.ismemberdescriptor(slot)}
        self.other_slots = sorted(slots - self.fields.keys())
        hooks = self.hooks()
        self.has_hooks = any(hooks)
        self.derived_names = assigned_names(cls, hooks)
        is_simple = self.base is object and all(field.init and field.compare for field in self.fields.values())
        self.bus_pairs = excluded_pairs(getattr(cls, "__pydantic_fields__", {}))
        self.bus_pairs += base64_pairs(annotations_of_fields(cls))
        if is_simple and not (self.other_slots or self.bus_pairs) and self.derived_names <= self.all_names:
            self.plain_size = len(self.all_names - slots) if cls.__dictoffset__ else -1
            self.places = self._places(classes)

    def _places(self, classes: list[type[Any]]) -> tuple[object, ...] | None:
        if inspect.isabstract(self.cls) or any(vars(each).keys() & {"__getattribute__", "__del__"} for each in classes):
            return None
        places: list[object] = []
        for name in self.names:
            member = next((vars(each)[name] for each in classes if name in vars(each)), None)
            if inspect.ismemberdescriptor(member) and member.__objclass__ in classes:
                places.append(member)
            elif inspect.isdatadescriptor(member):
                return None
            else:
                places.append(name)
        return tuple(places)

    def hooks(self) -> list[Any]:
        """Return the class's own functions that run when a value is made, with None for one that it lacks."""
        cls = self.cls
        is_generated = getattr(getattr(cls.__init__, "__code__", None), "co_qualname", "").startswith("__create_fn__")
        return [getattr(cls, "__post_init__", None), None if is_generated else cls.__init__]

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        required: dict[str, object] = {}
        optional: dict[str, object] = {}
        for name in self.uncompared:
            if (part := getattr(value, name, MISSING)) is not MISSING:
                (optional if self.has_default(name) else required)[name] = part
        for name in sorted([*getattr(value, "__dict__", {}).keys() - self.all_names, *self.other_slots]):
            if self._is_state(name) and (part := getattr(value, name, MISSING)) is not MISSING:
                optional[f".{name}"] = part
        return required, optional

    def _is_state(self, name: str) -> bool:
        """Not what a cached property has computed: reading it would change the bytes of the value."""
        return not name.startswith("__") and not isinstance(getattr(self.cls, name, None), cached_property)

    def is_default(self, name: str, part: object) -> bool:
        default = self.fields[name].default if name in self.fields else MISSING
        return type(part) in IMMUTABLE and type(part) is type(default) and part == default

    def has_default(self, name: str) -> bool:
        field = self.fields[name]
        if hasattr(field.default, "is_required"):  # Field(...) in a dataclass of pydantic
            return not field.default.is_required()  # type: ignore[union-attr]
        return not field.init or not (field.default is field.default_factory is dataclasses.MISSING)

    def annotation(self, name: str) -> object:
        return self.fields[name].type

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        value = self.base.__new__(self.cls, *(fields.values() if issubclass(self.cls, BaseException) else ()))
        if must_derive:
            self.derive(lambda copies: self._run_init(value, copies), fields)
        for name, part in fields.items():
            object.__setattr__(value, name, part)
        for name, part in others.items():
            if name[0] == "." and self._takes_attribute(value, name[1:]):
                object.__setattr__(value, name[1:], part)
        for name in self.all_names - fields.keys():
            if not (must_derive and self._is_set(value, name)):
                self._set_default(value, self.fields[name])
        return value

    def _run_init(self, value: Any, copies: dict[str, Any]) -> None:
        arguments = {init_name(self.fields[name]): part for name, part in copies.items() if self.fields[name].init}
        self.cls.__init__(value, **arguments)

    def _takes_attribute(self, value: Any, name: str) -> bool:
        """Not one that would hide a method or a property, which this release of the class has in its place."""
        if name in self.other_slots or name in self.all_names:
            return True
        is_free = not hasattr(inspect.getattr_static(self.cls, name, None), "__get__")
        return is_free and not name.startswith("__") and hasattr(value, "__dict__")

    def _is_set(self, value: Any, name: str) -> bool:
        is_slot = inspect.ismemberdescriptor(getattr(self.cls, name, None))
        return hasattr(value, name) if is_slot else name in getattr(value, "__dict__", ())

    def _set_default(self, value: Any, field: dataclasses.Field[Any]) -> None:
        default: Any = field.default if field.default_factory is dataclasses.MISSING else field.default_factory()
        if hasattr(default, "is_required"):
            default = default.get_default(call_default_factory=True)
        if default is not dataclasses.MISSING:
            object.__setattr__(value, field.name, default)
        elif field.compare and not hasattr(value, field.name):
            raise self.missing(field.name)


def record_shape(cls: type[Any]) -> Shape | None:
    """Return the shape of a class of attrs or msgspec; None for any other."""
    if is_attrs(cls):
        return AttrsShape(cls)
    if is_struct(cls):
        return StructShape(cls)
    msgspec = sys.modules.get("msgspec")
    if msgspec is not None and cls is getattr(msgspec, "UnsetType", None):
        return UnsetShape(cls, (), lambda _: (), lambda _: msgspec.UNSET)
    return None


class UnsetShape(LibraryShape):
    is_newer = True


class AttrsShape(DataclassShape):
    """Converters and validators do not run again for the fields that were sent."""

    is_newer = True

    def __init__(self, cls: type[Any]) -> None:
        super().__init__(cls)
        self.attributes = {each.name: each for each in cls.__attrs_attrs__}
        code = getattr(cls.__hash__, "__code__", None)
        self.caches_hash = code is not None and CACHED_HASH in code.co_names
        self.derived_names -= {CACHED_HASH}
        # The other slots hold what cached properties have computed.
        self.other_slots = [name for name in self.other_slots if name in self.derived_names]
        if self.caches_hash:
            self.plain_size = None

    def hooks(self) -> list[Any]:
        return [self.cls.__init__]  # it converts defaults, and calls __attrs_post_init__

    def _is_state(self, name: str) -> bool:
        return name != CACHED_HASH and super()._is_state(name)

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        value = super().assemble(fields, others, must_derive)
        if self.caches_hash:
            object.__setattr__(value, CACHED_HASH, None)
        return value

    def _set_default(self, value: Any, field: dataclasses.Field[Any]) -> None:
        default = self.attributes[field.name].default
        if getattr(default, "takes_self", False):
            object.__setattr__(value, field.name, default.factory(value))
        else:
            super()._set_default(value, field)


class StructShape(DataclassShape):
    """Only its constructor can make a Struct. So ``__post_init__`` runs, on copies, which the sent fields replace."""

    is_newer = True

    def __init__(self, cls: type[Any]) -> None:
        super().__init__(cls)
        self.plain_size = None
        config = cls.__struct_config__
        if config.tag_field is not None:
            self.bus_pairs += (STRUCT_TAG, {config.tag_field: config.tag})

    def hooks(self) -> list[Any]:
        return [getattr(self.cls, "__post_init__", None)]

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        if not self.cls.__dictoffset__:
            return {}, {}
        return super().further(value)

    def by_name(self, found: dict[str, Any]) -> Any:
        is_complete = found.keys() == self.all_names and Undecoded not in map(type, found.values())
        if is_complete and not self.has_hooks:
            return self.cls(**found)
        return super().by_name(found)

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        if self.has_hooks:
            value = self.cls(**copy.deepcopy(fields))
            for name, part in fields.items():
                sys.modules["msgspec"].structs.force_setattr(value, name, part)
        else:
            value = self.cls(**fields)
        for name, part in others.items():
            if name[0] == "." and name[1:] not in self.all_names and self._takes_attribute(value, name[1:]):
                value.__dict__[name[1:]] = part
        return value


class TupleShape(Shape):
    """A subclass may check fields in its ``__new__`` and set attributes, which are sent if they can be encoded."""

    def __init__(self, cls: type[Any]) -> None:
        super().__init__(cls, tuple(cls._fields))
        self.defaults: dict[str, object] = getattr(cls, "_field_defaults", {})
        self.has_hooks = bool(cls.__dictoffset__)
        self.plain_size = None if self.has_hooks else -1

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        return {}, {f".{name}": part for name, part in sorted(getattr(value, "__dict__", {}).items())}

    def has_default(self, name: str) -> bool:
        return name in self.defaults

    def annotation(self, name: str) -> object:
        hint = annotations_of(self.cls).get(name)
        return getattr(hint, "__forward_arg__", hint)

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        fields = {name: fields[name] if name in fields else self.defaults[name] for name in self.names}
        value = tuple.__new__(self.cls, fields.values())
        if must_derive:
            self.derive(lambda copies: vars(value).update(vars(self.cls(*copies.values()))), fields)
        if self.has_hooks:
            vars(value).update((name[1:], part) for name, part in others.items() if name[0] == ".")
        return value
