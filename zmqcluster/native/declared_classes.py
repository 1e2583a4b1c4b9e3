"""Declared classes: those that some annotations name, their subclasses, and the classes that their fields name.

Annotations are collected when their class or function is defined, and read later. The caller holds the lock of
declarations.py.
"""

import sys
from collections.abc import Container, Iterator
from typing import Any

from zmqcluster.native.annotations import Scope, annotations_of, named_by, scope_of
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.message_types import (
    MESSAGE_TYPES,
    MESSAGE_TYPES_BY_TAG,
    UNREAD_MESSAGES,
    MessageType,
    register_declared,
)
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.record_shapes import is_attrs, record_fields
from zmqcluster.native.wire_names import wire_name
from zmqcluster.support.lazy_imports import resolved

MOVED_MAX = 1_000
# A field of one of their classes, such as BaseModel or Enum, does not declare all its subclasses.
GENERAL = ("builtins", "typing", "abc", "enum", "collections", "pydantic.main", "pydantic.root_model", "zmqcluster")

Annotation = tuple[Any, Scope, Scope]  # with its scope, and the local names where it was written


class DeclaredClasses:
    """Reads annotations, and registers the classes that they reach.

    Args:
        is_of_field: the annotations are those of the fields of classes with ``@message``.
    """

    def __init__(self, *, is_of_field: bool) -> None:
        self.declared: dict[type[Any], None] = {}
        self.annotated: set[type[Any]] = set()  # also the general ones
        self.moved: dict[str, type[Any]] = {}  # by an earlier tag
        self._is_of_field = is_of_field
        self._defined: list[tuple[Any, Scope, Container[str] | None]] = []  # the arguments of ``declare``
        self._unread: list[Annotation] = []
        self._undefined: set[str] = set()  # names in annotations that were not defined when these were read
        self._open: list[Annotation] = []  # the annotations with such names

    def declare(self, defined: Any, local: Scope, names: Container[str] | None = None) -> None:
        """Collect the annotations of a function or a class."""
        self._defined.append((defined, local, names))

    def declare_class(self, cls: type[Any], local: Scope) -> None:
        """Declare ``cls`` now, as if an annotation named it."""
        self._add(cls, local)
        self.read()

    def declare_fields(self, cls: type[Any], local: Scope) -> None:
        """Collect the annotations of the fields of ``cls``, also of the inherited ones."""
        for each in cls.__mro__:
            if not each.__module__.startswith("pydantic."):
                self.declare(each, local)
        if is_attrs(cls):  # attr.ib(type=...) is no annotation
            self._unread.extend((field.type, scope_of(cls, local), local) for field in record_fields(cls))
        if is_model(cls):
            generic = cls.__pydantic_generic_metadata__
            hints = [generic["origin"], *generic["args"], *(field.annotation for field in cls.model_fields.values())]
            self._unread.extend((hint, scope_of(cls, local), local) for hint in hints)

    def read(self) -> None:
        """Read the annotations that were collected."""
        while self._defined or self._unread:
            if self._unread:
                self._read_annotation(self._unread.pop(0))
                continue
            defined, local, names = self._defined.pop(0)
            scope = scope_of(defined, local)
            for name, hint in annotations_of(defined).items():
                if names is None or name in names:
                    self._unread.append((hint, scope, local))

    def reaches(self, cls: type[Any]) -> bool:
        """Whether the annotations reach ``cls``. If it was defined after they were read, it is declared now."""
        self.read()
        if any(each in self.declared or each.__name__ in self._undefined for each in cls.__mro__):
            self._add(cls, {})
            self.read()
        return cls in self.annotated

    def find_by_tag(self, tag: str) -> MessageType | None:
        """Return the type with ``tag``, or that of the class that had it before it moved."""
        self.read()
        if tag not in MESSAGE_TYPES_BY_TAG and tag not in self.moved:
            found = self.candidates(tag)
            if len(found) != 1:
                return None
            if len(self.moved) >= MOVED_MAX:
                self.moved.clear()
            self.moved[tag] = found[0]
        return MESSAGE_TYPES_BY_TAG.get(tag) or MESSAGE_TYPES[self.moved[tag]]

    def is_empty(self) -> bool:
        """Whether the annotations have declared no class, and wait for none."""
        return not (self.declared or self._defined or self._unread or self._undefined)

    def forget_moved(self) -> None:
        self.moved.clear()

    def candidates(self, tag: str) -> list[type[Any]]:
        """Return the declared classes that may have had this default tag."""
        module, _, name = tag.partition(":")
        if not name:
            return []
        self._declare_late_classes()
        there = class_in(sys.modules.get(module), name)
        if there is not None and there.__name__ in self._undefined:
            self._add(there, {})
            self.read()
        if tag in MESSAGE_TYPES_BY_TAG:
            return [MESSAGE_TYPES_BY_TAG[tag].cls]
        if there is not None:  # it has not moved, or its old module imports it
            return [there] if there in self.declared and there in MESSAGE_TYPES else []
        named = list(self._named(name)) or list(self._named(name.partition("[")[0]))  # Page[Item] is a Page
        return [cls for cls in named if not MESSAGE_TYPES[cls].is_newer] or named  # as release 0.4.0 has chosen

    def _read_annotation(self, annotation: Annotation) -> None:
        hint, scope, local = annotation
        found = list(named_by(hint, scope))
        for each in found:
            if isinstance(each, str):
                self._undefined.add(each)
            else:
                self._add(each, local)
        if any(isinstance(each, str) for each in found):
            self._open.append(annotation)

    def _add(self, cls: type[Any], local: Scope) -> None:
        is_general = cls.__module__ in GENERAL or cls.__module__.startswith(("zmqcluster.", "collections."))
        if cls in self.declared or cls in TO_PAYLOAD:
            return
        self.annotated.add(cls)
        is_registered = register_declared(cls, is_of_field=self._is_of_field)
        if is_general and not cls.__module__.startswith("zmqcluster.demo") and "[" not in cls.__name__:
            return
        self.declared[cls] = None
        self.moved.clear()
        local = local if "<locals>" in cls.__qualname__ else {}
        is_typed_dict = hasattr(cls, "__total__")
        if is_registered and MESSAGE_TYPES[cls].is_newer and not self._is_of_field:
            UNREAD_MESSAGES.append((cls, local))  # release 0.4.0 did not read its fields
        elif is_registered or is_typed_dict or is_model(cls):
            self.declare_fields(cls, local)
        if cls.__module__ == "pydantic.networks":  # before version 2.10 all its URLs were of these two classes
            self._unread.append(("Url | MultiHostUrl", vars(sys.modules["pydantic_core"]), {}))
        for subclass in type.__subclasses__(cls):
            self._add(subclass, local)

    def _declare_late_classes(self) -> None:
        """Declare the subclasses, and the names in annotations, that were defined since these were read."""
        self._unread.extend(self._open)
        self._open.clear()
        for cls in list(self.declared):
            for subclass in type.__subclasses__(cls):
                self._add(subclass, {})
        self.read()

    def _named(self, name: str) -> Iterator[type[Any]]:
        for cls in self.declared:
            if cls.__qualname__ == name and (found := MESSAGE_TYPES_BY_TAG.get(wire_name(cls))) and found.cls is cls:
                yield cls


def class_in(module: object, name: str) -> type[Any] | None:
    """Return the class with a qualified name. No code of the module runs, other than a lazy import."""
    found = module
    for part in name.split("."):
        found = resolved(getattr(found, "__dict__", {}).get(part))
    return found if isinstance(found, type) else None
