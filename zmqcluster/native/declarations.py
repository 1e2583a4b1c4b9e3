"""Declarations: a class needs no ``@message`` if the annotation of a durable attribute or a typed method names it.

The classes that its own fields name, and its subclasses, are declared too. Annotations are read when a class or a tag
is first missed, because then the names in them are defined. Only numpy is imported for a tag, and no other
class is ever built.

A tag that no class has stands for the one declared class of the same name: that class has moved to another module.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from datetime import date
from typing import Any

from zmqcluster.errors import EncodeError
from zmqcluster.lazy_imports import import_all, import_common
from zmqcluster.native.annotations import Scope, annotations_of, named_by, scope_of
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.message_types import (
    MESSAGE_TYPES,
    MESSAGE_TYPES_BY_TAG,
    MessageType,
    register_declared,
    register_numpy,
)
from zmqcluster.native.newer_types import check_newer_type
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.model_shape import is_model
from zmqcluster.native.shapes.numpy_shapes import NUMPY_PREFIX
from zmqcluster.native.wire_names import wire_name

__all__ = ["declare", "find_by_class", "find_by_name", "find_by_tag", "unknown_tag"]

MOVED_MAX = 1_000
# A field of one of their classes, such as BaseModel or Enum, does not declare all its subclasses.
GENERAL = ("builtins", "typing", "abc", "enum", "collections", "pydantic.main", "pydantic.root_model", "zmqcluster")

_lock = threading.RLock()
_defined: list[tuple[Any, Scope, Container[str] | None]] = []  # the arguments of ``declare``
_unread: list[tuple[Any, Scope, Scope]] = []  # an annotation, its scope, and the local names where it was written
_declared: dict[type[Any], None] = {}
_annotated: set[type[Any]] = set()  # also the general ones
_undefined: set[str] = set()  # names in annotations that were not defined when these were read
_open: list[tuple[Any, Scope, Scope]] = []  # the annotations with such names
_moved: dict[str, type[Any]] = {}  # by an earlier tag


def declare(defined: Any, local: Scope | None = None, names: Container[str] | None = None) -> None:
    """Declare the classes that the annotations of a function or a class name.

    Args:
        local: the local names where it was defined.
        names: of the annotations that count; by default all.
    """
    with _lock:
        _defined.append((defined, local or {}, names))


def find_by_class(cls: type[Any]) -> MessageType | None:
    """Return the type of a class that the encoder has not met yet, if it is declared."""
    if cls.__module__ == "freezegun.api" and issubclass(cls, date):
        TO_PAYLOAD[cls] = TO_PAYLOAD[next(each for each in cls.__mro__ if each in TO_PAYLOAD)]
        return None
    with _lock:
        if cls.__module__ == "numpy":
            register_numpy()
        _read()
        if cls not in MESSAGE_TYPES and any(each in _declared or each.__name__ in _undefined for each in cls.__mro__):
            _add(cls, {})
            _read()
    return MESSAGE_TYPES.get(cls)


def find_by_tag(tag: str) -> MessageType | None:
    """Return the type with ``tag``, or that of the class that had it before it moved."""
    if tag in MESSAGE_TYPES_BY_TAG:
        return MESSAGE_TYPES_BY_TAG[tag]
    with _lock:
        if tag.startswith(NUMPY_PREFIX):
            with suppress(ImportError):  # ``unknown_tag`` reports it
                register_numpy()
        _read()
        if tag not in MESSAGE_TYPES_BY_TAG and tag not in _moved and len(found := _candidates(tag)) == 1:
            if len(_moved) >= MOVED_MAX:
                _moved.clear()
            _moved[tag] = found[0]
        if tag not in MESSAGE_TYPES_BY_TAG and tag in _moved:
            return MESSAGE_TYPES[_moved[tag]]
    if tag not in MESSAGE_TYPES_BY_TAG and (":" not in tag or tag.startswith("zmqcluster.")):
        import_common()  # what the program has not used of this package
        if tag not in MESSAGE_TYPES_BY_TAG:
            import_all()
    return MESSAGE_TYPES_BY_TAG.get(tag)


def find_by_name(name: str) -> type[Any] | None:
    """Return the declared class with this bare name, if there is exactly one."""
    with _lock:
        _read()
        found = [cls for cls in _declared if cls.__name__ == name]
    return found[0] if len(found) == 1 else None


def unknown_tag(tag: str) -> str:
    """Return the text of the DecodeError for a tag that ``find_by_tag`` has not found."""
    if tag.startswith(NUMPY_PREFIX) and sys.modules.get("numpy") is None:
        return f"a {tag} needs numpy, which this node cannot import: pip install numpy"
    with _lock:
        found = sorted(map(wire_name, _candidates(tag)))
    if not found:
        return f"unknown tag {tag!r}"
    return f"unknown tag {tag!r}, which may be {' or '.join(found)}: give that class @zc.message(tag={tag!r})"


def _read() -> None:
    while _defined or _unread:
        if not _unread:
            defined, local, names = _defined.pop(0)
            hints, scope = annotations_of(defined), scope_of(defined, local)
            _unread.extend((hint, scope, local) for name, hint in hints.items() if names is None or name in names)
            continue
        hint, scope, local = entry = _unread.pop(0)
        found = list(named_by(hint, scope))
        for each in found:
            if isinstance(each, str):
                _undefined.add(each)
            else:
                _add(each, local)
        if any(isinstance(each, str) for each in found):
            _open.append(entry)


def _add(cls: type[Any], local: Scope) -> None:
    is_general = cls.__module__ in GENERAL or cls.__module__.startswith(("zmqcluster.", "collections."))
    if cls in _declared or cls in TO_PAYLOAD:
        return
    _annotated.add(cls)
    is_registered = register_declared(cls)
    if is_general and not cls.__module__.startswith("zmqcluster.demo") and "[" not in cls.__name__:
        return
    _declared[cls] = None
    _moved.clear()
    local = local if "<locals>" in cls.__qualname__ else {}
    if is_registered or hasattr(cls, "__total__"):  # a TypedDict
        for each in cls.__mro__:
            if not each.__module__.startswith("pydantic."):
                declare(each, local)
    if is_model(cls):
        generic = cls.__pydantic_generic_metadata__
        hints = [generic["origin"], *generic["args"], *(field.annotation for field in cls.model_fields.values())]
        _unread.extend((hint, scope_of(cls, local), local) for hint in hints)
    if cls.__module__ == "pydantic.networks":  # before version 2.10 all its URLs were of these two classes
        _unread.append(("Url | MultiHostUrl", vars(sys.modules["pydantic_core"]), {}))
    for subclass in type.__subclasses__(cls):
        _add(subclass, local)


def _candidates(tag: str) -> list[type[Any]]:
    """Return the declared classes that may have had this default tag."""
    module, _, name = tag.partition(":")
    if not name:
        return []
    _declare_late_classes()
    there = _class_in(module, name)
    if there is not None and there.__name__ in _undefined:
        _add(there, {})
        _read()
    if tag in MESSAGE_TYPES_BY_TAG:
        return [MESSAGE_TYPES_BY_TAG[tag].cls]
    if there is not None:  # it has not moved, or its old module imports it
        return [there] if there in _declared and there in MESSAGE_TYPES else []
    return list(_named(name)) or list(_named(name.partition("[")[0]))  # Page[Item] is a Page


def _declare_late_classes() -> None:
    """Declare the subclasses, and the names in annotations, that were defined since these were read."""
    _unread.extend(_open)
    _open.clear()
    for cls in list(_declared):
        for subclass in type.__subclasses__(cls):
            _add(subclass, {})
    _read()


def _class_in(module: str, name: str) -> type[Any] | None:
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) else None


def _named(name: str) -> Iterator[type[Any]]:
    for cls in _declared:
        if cls.__qualname__ == name and (found := MESSAGE_TYPES_BY_TAG.get(wire_name(cls))) and found.cls is cls:
            yield cls


def _bytearray_parts(value: bytearray) -> Sequence[object]:
    """Return the parts of a bytearray, which is a newer type unless an annotation names it."""
    try:
        check_newer_type(value)
    except EncodeError:
        with _lock:
            _read()
            if bytearray not in _annotated:
                raise
    return (bytes(value),)


def _register_bytearray() -> None:
    """Let a bytearray be sent without a declaration, with the tag that an annotation gives it."""
    register_declared(bytearray)
    shape = MESSAGE_TYPES[bytearray].shape
    assert isinstance(shape, LibraryShape)
    shape.take = _bytearray_parts


_register_bytearray()
