"""Shapes of attrs classes and of the Structs of msgspec. Their values are encoded exactly as those of a dataclass."""

import copy
import dataclasses
import sys
from typing import Any

from zmqcluster.native.notes import Undecoded
from zmqcluster.native.shapes.dataclass_shape import DataclassShape
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.record_fields import is_attrs, is_struct
from zmqcluster.native.shapes.shape import STRUCT_TAG, Shape

CACHED_HASH = "_attrs_cached_hash"  # of a class with cache_hash. A hash differs between OS processes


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
