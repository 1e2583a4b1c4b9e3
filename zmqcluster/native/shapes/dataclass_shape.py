"""Shape of a dataclass: its fields, and the other attributes of a value, such as those that ``__post_init__`` sets."""

import dataclasses
import inspect
from functools import cached_property
from typing import Any

from zmqcluster.native.reachable_code import assigned_names
from zmqcluster.native.shapes.base64_fields import annotations_of_fields, base64_pairs
from zmqcluster.native.shapes.record_fields import init_name, record_fields
from zmqcluster.native.shapes.shape import IMMUTABLE, MISSING, Shape, excluded_pairs

HEAP_TYPE = 1 << 9  # in __flags__ of a class that is written in Python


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
