"""Declarations: a class needs no ``@message`` if the annotation of a durable attribute or a typed method names it.

The classes that its own fields name, and its subclasses, are declared too. Annotations are read when a class or a tag
is first missed, because then the names in them are defined. Only numpy is imported for a tag, and no other
class is ever built.

A tag that no class has stands for the one declared class of the same name: that class has moved to another module.

The fields of a class with ``@message`` declare classes too. These are kept apart and searched last, because what
release 0.4.0 has saved depends on the others alone: which class has moved, and the fingerprints of steps. So are
the classes that a Bus sends or expects.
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
from zmqcluster.native.annotations import Scope, local_names
from zmqcluster.native.declared_classes import DeclaredClasses
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.message_types import (
    MESSAGE_TYPES,
    MESSAGE_TYPES_BY_TAG,
    UNREAD_MESSAGES,
    MessageType,
    register_declared,
    register_numpy,
)
from zmqcluster.native.newer_types import check_newer_type, refuses_field_classes
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.numpy_shapes import NUMPY_PREFIX
from zmqcluster.native.wire_names import wire_name

__all__ = [
    "COPIES_BY_TAG",
    "check_field_class",
    "declare",
    "declare_received",
    "find_by_class",
    "find_by_name",
    "find_by_tag",
    "unknown_tag",
]

_lock = threading.RLock()
_of_servers = DeclaredClasses(is_of_field=False)
_of_messages = DeclaredClasses(is_of_field=True)
_of_buses = DeclaredClasses(is_of_field=True)
COPIES_BY_TAG = _of_buses.moved  # this program's copies of the classes of other programs, as far as they were found


def declare(defined: Any, local: Scope | None = None, names: Container[str] | None = None) -> None:
    """Declare the classes that the annotations of a function or a class name.

    Args:
        local: the local names where it was defined.
        names: of the annotations that count; by default all.
    """
    with _lock:
        _of_servers.declare(defined, local or {}, names)
        _of_buses.forget_moved()


def declare_received(cls: type[Any]) -> None:
    """Declare a class that the type of a subscription names."""
    with _lock:
        _of_buses.declare_class(cls, local_names(cls))


def find_by_class(cls: type[Any], *, declares: bool = False) -> MessageType | None:
    """Return the type of a class that the encoder has not met yet, if it is declared or ``declares``."""
    if cls.__module__ == "freezegun.api" and issubclass(cls, date):
        TO_PAYLOAD[cls] = TO_PAYLOAD[next(each for each in cls.__mro__ if each in TO_PAYLOAD)]
        return None
    with _lock:
        if cls.__module__ == "numpy":
            register_numpy()
        for classes in _in_order():
            if cls not in MESSAGE_TYPES:
                classes.reaches(cls)
        if declares:
            register_declared(cls, is_of_field=True)
    return MESSAGE_TYPES.get(cls)


def find_by_tag(tag: str) -> MessageType | None:
    """Return the type with ``tag``, or that of the class that had it before it moved."""
    if tag in MESSAGE_TYPES_BY_TAG:
        return MESSAGE_TYPES_BY_TAG[tag]
    with _lock:
        # Another program's copy of a class is found for each message, and the search of the other sets is slow.
        if tag in COPIES_BY_TAG and not UNREAD_MESSAGES:
            return _of_buses.find_by_tag(tag)
        if tag.startswith(NUMPY_PREFIX):
            with suppress(ImportError):  # ``unknown_tag`` reports it
                register_numpy()
        for classes in _in_order():
            if classes.is_empty():
                continue
            found = classes.find_by_tag(tag)
            if found is not None:
                return found
            if classes.candidates(tag):  # several, and a later set must not choose among them
                break
    if tag not in MESSAGE_TYPES_BY_TAG and (":" not in tag or tag.startswith("zmqcluster.")):
        import_common()  # what the program has not used of this package
        if tag not in MESSAGE_TYPES_BY_TAG:
            import_all()
    return MESSAGE_TYPES_BY_TAG.get(tag)


def find_by_name(name: str) -> type[Any] | None:
    """Return the declared class with this bare name, if there is exactly one."""
    with _lock:
        _of_servers.read()
        found = [cls for cls in _of_servers.declared if cls.__name__ == name]
    return found[0] if len(found) == 1 else None


def unknown_tag(tag: str) -> str:
    """Return the text of the DecodeError for a tag that ``find_by_tag`` has not found."""
    if tag.startswith(NUMPY_PREFIX) and sys.modules.get("numpy") is None:
        return f"a {tag} needs numpy, which this node cannot import: pip install numpy"
    with _lock:
        found = sorted({wire_name(cls) for classes in _in_order() for cls in classes.candidates(tag)})
    if not found:
        return f"unknown tag {tag!r}"
    return f"unknown tag {tag!r}, which may be {' or '.join(found)}: give that class @zc.message(tag={tag!r})"


def check_field_class(cls: type[Any]) -> None:
    """Raise EncodeError within ``without_field_classes``, if ``cls`` is a field class."""
    if refuses_field_classes():
        with _lock:
            if MESSAGE_TYPES[cls].is_newer or not _of_servers.reaches(cls):
                raise EncodeError("message", f"a value of type {cls.__name__} is left out here")


def _in_order() -> Iterator[DeclaredClasses]:
    """Yield the sets of declared classes, in the order in which they are searched."""
    yield _of_servers
    while UNREAD_MESSAGES:
        _of_messages.declare_fields(*UNREAD_MESSAGES.pop(0))
        _of_buses.forget_moved()
    yield _of_messages
    yield _of_buses


def _bytearray_parts(value: bytearray) -> Sequence[object]:
    """Return the parts of a bytearray, which is a newer type unless an annotation names it."""
    try:
        check_newer_type(value)
    except EncodeError:
        with _lock:
            _of_servers.read()
            if bytearray not in _of_servers.annotated:
                raise
    return (bytes(value),)


def _register_bytearray() -> None:
    """Let a bytearray be sent without a declaration, with the tag that an annotation gives it."""
    register_declared(bytearray)
    shape = MESSAGE_TYPES[bytearray].shape
    assert isinstance(shape, LibraryShape)
    shape.take = _bytearray_parts


_register_bytearray()
