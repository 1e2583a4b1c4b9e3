"""Declarations: a class needs no ``@message`` if the annotation of a durable attribute or a typed method names it.

The classes that its own fields name, and its subclasses, are declared too. Annotations are read when a class or a tag
is first missed, because then the names in them are defined. Only numpy is imported for a tag, and a message
never builds another class.

A tag that no class has stands for the one declared class of the same name: that class has moved to another module.

The fields of a class with ``@message`` declare classes too. These are kept apart and searched last, because what
release 0.4.0 has saved depends on the others alone: which class has moved, and the fingerprints of steps. So are
the classes that a Bus sends or expects.

The next OS process may not have met the classes of a Bus yet, so they count as *undeclared* for fingerprints. A store
needs no declaration: it takes each class that has a name in its module, and finds it there if that module is imported.

A class is *only served* if nothing but the parameters or results of a service have declared it. The result of a request
never has such a class, so a caller gets the same types whether or not the service runs in its OS process.
"""

import sys
import threading
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import suppress
from datetime import date
from functools import partial
from itertools import chain
from typing import Any

from zmqcluster.errors import EncodeError
from zmqcluster.native.annotations import Scope, local_names
from zmqcluster.native.declared_classes import DeclaredClasses, class_in
from zmqcluster.native.extension_types import TO_PAYLOAD
from zmqcluster.native.message_types import (
    MESSAGE_TYPES,
    MESSAGE_TYPES_BY_TAG,
    UNREAD_MESSAGES,
    MessageType,
    can_register,
    register_declared,
    register_numpy,
)
from zmqcluster.native.newer_types import check_newer_type, fingerprinting, is_fingerprinting, refuses_field_classes
from zmqcluster.native.notes import warn_once
from zmqcluster.native.shapes.library_shape import LibraryShape
from zmqcluster.native.shapes.numpy_shapes import NUMPY_PREFIX
from zmqcluster.native.shapes.shape import is_in_optional_part
from zmqcluster.native.wire_names import imported_module, wire_name
from zmqcluster.support.lazy_imports import find_lazily_imported, import_all, import_common, import_if_lazy

STORED_UNDECLARED = (
    "a stored value has the class {}, which this program does not declare. It can be read only while the class has "
    "that name and its module is imported: name the class in the annotation of a typed method or a durable attribute"
)


class _Undeclared(threading.local):
    """The running call of ``without_undeclared`` in this thread."""

    refused: dict[type[Any], None] | None = None  # None outside of one
    allowed: Container[type[Any]] = ()


_lock = threading.RLock()
_of_servers = DeclaredClasses(is_of_field=False)
_of_messages = DeclaredClasses(is_of_field=True)
_of_buses = DeclaredClasses(is_of_field=True)
_of_stores = DeclaredClasses(is_of_field=True)
_of_readers = DeclaredClasses(is_of_field=True)  # as ``_of_buses``, without the parameters of services
_sent: set[type[Any]] = {bytearray}  # by a Bus, other than in the result of a service
_undeclared = _Undeclared()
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


def declare_received(cls: type[Any], *, is_of_service: bool = False) -> None:
    """Declare a class that the type of a subscription, a contract, or the parameter of a service names."""
    local = local_names(cls)
    with _lock:
        _of_buses.declare_class(cls, local)
        if not is_of_service:
            _of_readers.declare_class(cls, local)


def declare_sent(cls: type[Any]) -> None:
    """The encoder has met ``cls`` in a message of a Bus, or in an argument of a request."""
    _sent.add(cls)


def is_only_served(cls: type[Any]) -> bool:
    """Return whether this program would lack a registered class if its services ran in another program."""
    with _lock:
        return not (cls in _sent or _is_declared(cls) or _of_readers.reaches(cls) or _of_stores.reaches(cls))


def find_by_class(cls: type[Any], *, declares: bool = False) -> MessageType | None:
    """Return the type of a class that the encoder has not met yet, if it is declared or ``declares``."""
    if cls.__module__ == "freezegun.api" and issubclass(cls, date):
        TO_PAYLOAD[cls] = TO_PAYLOAD[next(each for each in cls.__mro__ if each in TO_PAYLOAD)]
        return None
    with _lock:
        if cls.__module__ == "numpy":
            register_numpy()
        for classes in chain(_in_order(), [_of_stores]):
            if cls not in MESSAGE_TYPES:
                classes.reaches(cls)
        if declares or cls in _undeclared.allowed:
            register_declared(cls, is_of_field=True)
    if _undeclared.refused is not None and cls not in MESSAGE_TYPES and can_register(cls):
        _undeclared.refused[cls] = None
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
        if tag not in MESSAGE_TYPES_BY_TAG:
            return find_lazily_imported(tag.partition(":")[0], partial(MESSAGE_TYPES_BY_TAG.get, tag))
    elif import_if_lazy(tag.partition(":")[0]):  # only that module, because a Bus often gets classes that it lacks
        return find_by_tag(tag)
    return MESSAGE_TYPES_BY_TAG.get(tag)


def find_stored(tag: str) -> MessageType | None:
    """As ``find_by_tag``, but an undeclared class of an imported module is found too, and before a moved one."""
    return _find_stored(tag) or find_lazily_imported(tag.partition(":")[0], partial(_find_stored, tag))


def _find_stored(tag: str) -> MessageType | None:
    cls = _class_named(tag)
    with _lock:
        is_undeclared = cls is not None and can_register(cls) and not _is_declared(cls)
    if cls is None or not is_undeclared or tag in MESSAGE_TYPES_BY_TAG:
        return find_by_tag(tag)
    declare_stored(cls)
    return MESSAGE_TYPES_BY_TAG.get(tag) or MESSAGE_TYPES.get(cls)


def _class_named(tag: str) -> type[Any] | None:
    """Return the class of an imported module that has this default tag. For ``Page[Item]`` that is ``Page``."""
    module, _, name = tag.partition(":")
    return class_in(imported_module(module), name.partition("[")[0])


def declare_by_name(cls: type[Any]) -> bool:
    """Declare ``cls`` for stores if ``find_stored`` finds it in each OS process that imports it. Return whether so."""
    if is_in_optional_part() or is_fingerprinting():  # what may be left out needs a declaration
        return False
    if cls.__module__.startswith("zmqcluster.") or not can_register(cls):
        return False
    if _class_named(wire_name(cls)) not in cls.__mro__:
        return False
    declare_stored(cls)
    return cls in MESSAGE_TYPES


def declare_stored(cls: type[Any]) -> None:
    """Declare a class that a store has, or is about to get."""
    with _lock:
        if _is_declared(cls) or _of_stores.reaches(cls):
            return
        _of_stores.declare_class(cls, {})
    if cls in MESSAGE_TYPES:
        warn_once(STORED_UNDECLARED.format(wire_name(cls)))


def declare_stored_factory(name: object) -> None:
    """As ``declare_stored``, for the class that a stored defaultdict calls."""
    if isinstance(name, str) and ":" in name and (found := find_stored(name)) is not None:
        declare_stored(found.cls)


def is_storable(cls: Any) -> bool:
    """Return False for a registered class that the next OS process may not find, such as a local one of a Bus."""
    if isinstance(cls, type) and declare_by_name(cls):
        return True
    with _lock:
        return cls not in MESSAGE_TYPES or _is_declared(cls) or _of_stores.reaches(cls)


def without_undeclared[T](function: Callable[[], T], allowed: Container[type[Any]] = ()) -> tuple[T, list[type[Any]]]:
    """Call ``function``, in which the encoder refuses undeclared classes, whatever a Bus or a store has declared.

    Returns its result, and the classes that were refused. The ``allowed`` ones are encoded, as after a ``publish``.
    """
    before = _undeclared.refused, _undeclared.allowed
    refused: dict[type[Any], None] = {}
    _undeclared.refused = refused
    _undeclared.allowed = allowed
    try:
        return fingerprinting(function), list(refused)
    finally:
        _undeclared.refused, _undeclared.allowed = before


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
    """Raise EncodeError if a running call of ``without_field_classes`` or ``without_undeclared`` refuses ``cls``."""
    with _lock:
        if refuses_field_classes():
            is_refused = MESSAGE_TYPES[cls].is_newer or not _of_servers.reaches(cls)
        elif _undeclared.refused is not None and cls not in _undeclared.allowed and not _is_declared(cls):
            is_refused = True
            _undeclared.refused[cls] = None
        else:
            is_refused = False
    if is_refused:
        raise EncodeError("message", f"a value of type {cls.__name__} is left out here")


def _is_declared(cls: type[Any]) -> bool:
    """Whether every OS process of this program knows ``cls``: it has ``@message``, or an annotation reaches it."""
    if cls in MESSAGE_TYPES and not MESSAGE_TYPES[cls].may_be_of_bus:
        return True
    return any(classes.reaches(cls) for classes in _in_order() if classes is not _of_buses)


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
    shape.take_parts_with(_bytearray_parts)


_register_bytearray()
