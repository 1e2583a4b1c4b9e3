"""Builds the copy of a step's exception from its stored form. Each ``except`` that matches the original matches it.

The class of the copy depends on what was saved, and on the deployed code:

    all of it was saved                                   its own class
    an attribute is lost, or its text would differ        a subclass of the same name, which explains the loss
    the code lacks its class                              all bases that it has
    its module is not loaded                              a class of that name, with all bases that are
    several classes have its name, as those of a factory  a subclass of all of them

The stored form is (the wire names of its class and its bases, its text, its plain attributes, the members of a group).
The attribute DETAILS holds all other attributes. Classes that have the same name are *namesakes*.

Attributes are stored as *parts*: tuples of a tag, which BUILDERS lists, and its arguments. A library's object, such as
a response, comes back as a *stand-in* with the attributes that were saved. Reading one that was *lost* raises an
AttributeError that says why.

Nothing is unpickled or imported, and no ``__init__`` of an exception runs.
"""

import json
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import EnumType
from functools import lru_cache, partial, reduce
from inspect import getattr_static
from pathlib import Path
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from zmqcluster.core import decode
from zmqcluster.durable.jobs.saved_errors.secrets import text_of
from zmqcluster.durable.jobs.saved_errors.writer import DETAILS, LINE_ERRORS, Part
from zmqcluster.errors import DecodeError
from zmqcluster.native.codec import decode_stored
from zmqcluster.native.wire_names import imported_module, present_module, wire_name
from zmqcluster.support.lazy_imports import find_lazily_imported

NO_CLASS = "its class is not loaded"
LOST = (
    "{0}.{1} was not saved with the exception of the step: {2}. A job gets a copy of that exception on each attempt. "
    "Catch the original inside the step's function, and return or raise what the job needs"
)
TEXT = "_zc_text"  # attribute of the subclasses, and of their instances
NAMESAKES_MAX = 32

Class = type[Exception]


class ErrorState(NamedTuple):
    """What was read of an exception. ``lost`` has the reason for each attribute that was not saved."""

    text: str
    arguments: tuple[Any, ...]
    attributes: dict[str, Any]
    lost: dict[str, str]


def decode_error(encoded: bytes) -> Exception:
    """Return a copy of what ``encode_error`` was given."""
    saved: Any = decode(encoded)
    names, text, plain, members = saved
    details: Any = decode(plain.pop(DETAILS)) if DETAILS in plain else None
    parts = {} if details is None else details[0]
    attributes: dict[str, Any] = {"args": (text,)}
    lost: dict[str, str] = {}
    for name, stored in (plain | parts).items():
        try:
            part: Any = ("value", decode_stored(stored)) if name in plain else decode_stored(stored)
            if part[0] == "lost":
                lost[name] = part[1]
            else:
                attributes[name] = _value(part)
        except (DecodeError, LookupError):
            lost[name] = NO_CLASS
    arguments = attributes.pop("args")
    if members:
        arguments = (*arguments, [decode_error(each) for each in members])
    lost = {name: reason for name, reason in lost.items() if name != "args" and not name.startswith("__")}
    state = ErrorState(text, arguments, attributes, lost)
    if details is None:
        return build_copy_of_0_2(names, state)
    return build_copy(names, state)


def _value(part: Part) -> Any:
    return BUILDERS[part[0]](*part[1:])


def _container(parts: Any) -> Any:
    if isinstance(parts, dict):
        return {key: _value(each) for key, each in parts.items()}
    return type(parts)(map(_value, parts))


def _object(kind: str, parts: dict[str, Part]) -> SavedObject:
    return SavedObject(kind, {name: _value(each) for name, each in parts.items() if each[0] != "lost"})


def _enum(module: str, qualname: str, name: str) -> Any:
    found = find_class(module, qualname)
    if not isinstance(found, EnumType):
        raise LookupError(qualname)
    return found[name]


# --- the class of the copy


def find_class(module: str, qualname: str) -> object:
    """Return a class of a loaded module, or one that a loaded package above it exports, perhaps lazily; else None.

    An ``except`` can name no other. Only the program's lazy imports are performed: stored data must not choose code to
    run.
    """
    module = present_module(module)
    if imported_module(module) is None:
        find_lazily_imported(module, partial(imported_module, module))
    names = qualname.split(".")
    while module and all(each.lstrip("_")[:1].isupper() for each in names):  # not the name of a lazy submodule
        with suppress(Exception):  # it is not loaded, or lacks the class
            return reduce(getattr, names, sys.modules[module])
        module = module.rpartition(".")[0]
    return None


def build_copy(names: list[str], state: ErrorState) -> Exception:
    """Return the copy. ``names`` are those of the original's class and its bases."""
    for name in names:  # let packages load the classes that they export lazily
        find_class(*name.partition(":")[::2])
    classes = _classes(names)
    leaves = tuple(cls for cls in classes if not any(cls in other.__mro__[1:] for other in classes))
    if names[0] not in map(wire_name, leaves) and names[0].partition(":")[0] not in sys.modules:
        with suppress(Exception):  # they allow no subclass
            leaves = (_namesake(names[0], leaves),)  # type: ignore[arg-type]
    for bases in (leaves, *((cls,) for cls in classes)):
        with suppress(Exception):  # a class of an extension may need what was not stored: try its base
            return _build(bases, state)
    return Exception(state.text)


def build_copy_of_0_2(names: list[str], state: ErrorState) -> Exception:
    """Return what release 0.2 has raised for its record, so that a job stays on the branch that it took there."""
    for cls in _classes(names):
        with suppress(Exception):
            error = cls.__new__(cls, *state.arguments)
            error.args = state.arguments
            vars(error).update(state.attributes)
            str(error)
            return error
    return Exception(state.text)


def _classes(names: list[str]) -> list[Class]:
    """Return the classes with these names in their order, and of those with one name the newest first."""
    found: dict[str, dict[Class, None]] = {name: {} for name in names}
    queue: list[Class] = [Exception]
    for cls in queue:
        if TEXT in vars(cls):  # a subclass that this file has made for an earlier copy
            continue
        name = wire_name(cls)
        if name in found:
            found[name][cls] = None
            queue += cls.__subclasses__()
    classes: list[Class] = []
    for namesakes in found.values():
        newest = [*filter(_is_global, namesakes)] or [*reversed(namesakes)][:NAMESAKES_MAX]
        with_saved_bases = [cls for cls in newest if all(wire_name(base) in found for base in cls.__mro__)]
        classes += with_saved_bases or newest[:1]
    return classes


@lru_cache(maxsize=256)
def _namesake(name: str, bases: tuple[Class, ...]) -> Class:
    """Make a class with the saved name, in place of one whose module is not loaded."""
    module, _, qualname = name.partition(":")
    return type(qualname.rpartition(".")[2], bases, {"__module__": module, "__qualname__": qualname, TEXT: ""})


def _is_global(cls: Class) -> bool:
    return getattr(sys.modules.get(cls.__module__), "__dict__", {}).get(cls.__qualname__) is cls


def _build(bases: tuple[Class, ...], state: ErrorState) -> Exception:
    """Return an instance of the first base, or of a subclass of all if that instance would be a poor copy."""
    if LINE_ERRORS in state.attributes and hasattr(bases[0], "from_exception_data"):
        attributes = dict(state.attributes)
        error = _validation_error(bases[0], *attributes.pop(LINE_ERRORS))
        _fill(error, attributes)
        return error
    error = _new(bases[0], state.arguments)
    read_only = _fill(error, state.attributes)
    if len(bases) > 1 or state.lost or read_only or text_of(error) != state.text:
        with suppress(Exception):  # it allows no subclass
            make: Any = _shared_subclass if len(bases) == 1 else _subclass  # a cache would keep namesakes alive
            error = _new(make(bases, tuple(state.lost.items()), read_only), state.arguments)
            _fill(error, {**state.attributes, TEXT: state.text})
    return error


def _new(cls: Class, arguments: tuple[Any, ...]) -> Exception:
    """Return an instance without running any Python code of its class."""
    base: Any = cls
    while isinstance(getattr_static(base, "__new__"), staticmethod):  # written in Python, with parameters of its own
        base = base.__base__
    error: Exception = base.__new__(cls, *(() if issubclass(cls, OSError) else arguments))
    vars(BaseException)["args"].__set__(error, arguments)
    return error


def _fill(error: Exception, attributes: dict[str, Any]) -> tuple[str, ...]:
    """Set attributes, also of a frozen class. Return the names of those that the class computes."""
    read_only = []
    for name, value in attributes.items():
        member = getattr_static(type(error), name, None)
        if isinstance(member, MemberDescriptorType | GetSetDescriptorType):
            with suppress(AttributeError, TypeError):
                member.__set__(error, value)
                continue
        vars(error)[name] = value
        if hasattr(member, "__set__"):
            read_only.append(name)
    return tuple(read_only)


def _subclass(bases: tuple[Class, ...], lost: tuple[tuple[str, str], ...], read_only: tuple[str, ...]) -> Class:
    """Return a subclass with the name of the first base, whose instances have the saved text and explain losses."""
    cls: Any = bases[0]

    def text(error: Exception) -> str:
        with suppress(Exception):  # its own may be longer than the saved one
            own = str(cls.__str__(error))
            if TEXT not in vars(error) or isinstance(error, ExceptionGroup) or own.startswith(vars(error)[TEXT]):
                return own
        return str(getattr(error, TEXT))

    def delegate(error: Exception, name: str) -> Any:
        try:
            return cls.__getattr__(error, name)
        except Exception:  # it needs a lost attribute, as urllib's HTTPError needs its socket
            raise lost_attribute(cls.__name__, name) from None

    members: dict[str, Any] = {"__module__": cls.__module__, "__qualname__": cls.__qualname__, TEXT: ""}
    members |= {"__str__": text, "__repr__": lambda error: f"{cls.__name__}({str(error)!r})"}
    members |= dict.fromkeys(read_only) | {name: LostAttribute(name, reason) for name, reason in lost}
    if hasattr(cls, "__getattr__"):
        members["__getattr__"] = delegate
    return type(cls.__name__, bases, members)


_shared_subclass = lru_cache(maxsize=256)(_subclass)


def _validation_error(cls: Any, title: str, lines: list[dict[str, Any]]) -> Exception:
    """Build pydantic's error, whose state is private to its extension."""

    def as_given(line: dict[str, Any]) -> dict[str, Any]:
        with suppress(Exception):  # the type is not one of pydantic's own
            if cls.from_exception_data(title, [line]).errors()[0]["msg"] == line["msg"]:
                return line
        custom = sys.modules["pydantic_core"].PydanticCustomError(line["type"], line["msg"], line.get("ctx"))
        return {**line, "type": custom}

    error: Exception = cls.from_exception_data(title, [*map(as_given, lines)])
    return error


# --- lost attributes, and stand-ins


def lost_attribute(kind: str, name: str, reason: str = "it cannot be stored") -> AttributeError:
    return AttributeError(LOST.format(kind, name, reason))


class LostAttribute:
    """Raises when it is read. It also hides a default of the class, which would pass for the original's value."""

    def __init__(self, name: str, reason: str) -> None:
        self._name = name
        self._reason = reason

    def __get__(self, error: object, owner: type) -> Any:
        if error is None:
            return self
        raise lost_attribute(owner.__name__, self._name, self._reason)


class SavedObject:
    """The saved attributes of an object of the class ``kind``."""

    _kind = "object"

    def __init__(self, kind: str, fields: dict[str, Any]) -> None:
        vars(self).update(fields, _kind=kind)

    def __getattr__(self, name: str) -> Any:
        if name == "text" and "content" in vars(self):
            with suppress(LookupError):
                return self.content.decode(vars(self).get("encoding") or "utf-8", "replace")
            return self.content.decode(errors="replace")
        raise lost_attribute(self._kind, name, "it may hold a secret, is too large, or cannot be stored")

    def json(self, **options: Any) -> Any:
        return json.loads(self.content, **options)

    def __bool__(self) -> bool:
        return bool(vars(self).get("ok", True))  # as a response of requests

    def __repr__(self) -> str:
        return f"<saved {self._kind}>"


class SavedRecord(dict[str, Any]):
    """A parsed body whose keys are attributes too, as in Stripe's ``error.error.payment_intent.id``."""

    @classmethod
    def of(cls, value: Any) -> Any:
        if isinstance(value, dict):
            return cls({key: cls.of(each) for key, each in value.items()})
        return [*map(cls.of, value)] if isinstance(value, list) else value

    def __getattr__(self, name: str) -> Any:
        if name not in self:
            raise lost_attribute("error", name, "the body has no such field")
        return self[name]


class SavedUrl(str):
    """The masked text of a URL object, with its main parts."""

    __slots__ = ()

    def __getattr__(self, name: str) -> Any:
        if name not in ("scheme", "host", "port", "path"):
            raise lost_attribute("URL", name)
        return getattr(urlsplit(self), "hostname" if name == "host" else name)


class SavedHeaders(Mapping[str, str]):
    """The headers of a response, whose names are case-insensitive."""

    def __init__(self, headers: dict[str, str]) -> None:
        self._headers = {name.lower(): value for name, value in headers.items()}

    def __getitem__(self, name: str) -> str:
        return self._headers[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._headers)

    def __len__(self) -> int:
        return len(self._headers)

    def __getattr__(self, name: str) -> Any:
        raise lost_attribute("headers", name)

    def __repr__(self) -> str:
        return repr(self._headers)


BUILDERS: dict[str, Callable[..., Any]] = {
    "value": lambda value: value,
    "lost": "<not saved: {}>".format,  # as an item of a container
    "container": _container,
    "enum": _enum,
    "error": decode_error,
    "headers": SavedHeaders,
    "object": _object,
    "path": Path,
    "record": lambda part: SavedRecord.of(_value(part)),
    "url": SavedUrl,
}
