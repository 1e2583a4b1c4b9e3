"""Encoding of an exception. Each value becomes a Part: a tag, and what reader.py needs to build it again."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from types import MemberDescriptorType
from typing import Any

from zmqcluster.core import encode
from zmqcluster.errors import EncodeError
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.durable.jobs.saved_errors.own_errors import is_data, is_of_program
from zmqcluster.otp.durable.jobs.saved_errors.secrets import (
    TEXT_LENGTH_MAX,
    has_secret,
    is_secret,
    is_secret_header,
    masked_content,
    masked_message,
    text_of,
)
from zmqcluster.otp.durable.jobs.saved_errors.stand_ins import readable_fields
from zmqcluster.otp.durable.rows.stored_format import encode_value
from zmqcluster.shown_text import MASK

__all__ = ["DETAILS", "LINE_ERRORS", "Part", "encode_error"]

DETAILS = "_zc_details"  # ({attribute: encoded Part},); a later release may append fields
LINE_ERRORS = "_zc_line_errors"  # the title and the errors of pydantic's ValidationError
ATTRIBUTES_BYTES_MAX = 64 * 1024
MEMBERS_MAX = 100  # of an ExceptionGroup, and as many again of other classes
DEPTH_MAX = 32
MESSAGES = ("args", "message", "_message", "msg", "url", "real_url", "filename", "cmd", "__notes__")

Part = tuple[Any, ...]

SECRET: Part = ("lost", "it may hold a secret")
TOO_LARGE: Part = ("lost", f"the attributes of an exception have at most {ATTRIBUTES_BYTES_MAX} bytes")


def encode_error(error: Exception, server: type | None = None) -> bytes:
    """Never raises: an attribute that cannot be stored is recorded as lost. ``server`` is the class with the job."""
    return ErrorWriter([id(error)], server).error(error)


class ErrorWriter:
    """Encodes one exception. ``path`` has the ids of the values that contain the current one."""

    def __init__(self, path: list[int], server: type | None = None) -> None:
        self._path, self._server = path, server
        self._left_count = ATTRIBUTES_BYTES_MAX  # of values and characters: it bounds the work for one attribute

    def error(self, error: Exception, *, is_nested: bool = False) -> bytes:
        encoded: list[tuple[str, bool, bytes]] = []
        is_own = self._server is not None and is_of_program(type(error), self._server)
        for name, value in _attributes_of(error).items():
            if not is_nested:
                self._left_count = ATTRIBUTES_BYTES_MAX
            part = ("value", value) if is_own and is_data(name, value) else self.part(name, value)
            encoded.append((name, *_encoded(part)))
        plain: dict[str, bytes] = {}
        parts: dict[str, bytes] = {}
        left_bytes = ATTRIBUTES_BYTES_MAX
        for name, is_plain, stored in sorted(encoded, key=lambda each: len(each[2])):
            left_bytes -= len(stored)
            (plain if is_plain and left_bytes >= 0 else parts)[name] = stored if left_bytes >= 0 else encode(TOO_LARGE)
        classes = type(error).__mro__
        plain[DETAILS] = encode((parts,))
        members = _sample(error.exceptions) if isinstance(error, ExceptionGroup) else []
        saved = [self.error(each, is_nested=is_nested) for each in members]
        return encode(([*map(wire_name, classes)], text_of(error), plain, saved))

    def part(self, name: object, value: Any) -> Part:
        size = 1 + len(value) if isinstance(value, str | bytes) else 1
        if size > self._left_count or len(self._path) > DEPTH_MAX:
            return TOO_LARGE
        self._left_count -= size
        if is_secret(name, value):
            return SECRET
        if id(value) in self._path:
            return "lost", "it contains itself"
        self._path.append(id(value))
        try:
            return self._by_type(name, value)
        except Exception:  # the properties of a library's object may raise anything
            return _unknown(value)
        finally:
            self._path.pop()

    def _by_type(self, name: object, value: Any) -> Part:
        if type(value) is str:
            return "value", masked_message(value) if name in MESSAGES else masked_content(value)
        if type(value) is bytes:
            return "value", masked_content(value.decode(errors="surrogateescape")).encode(errors="surrogateescape")
        if isinstance(name, str) and name.lower().endswith(("headers", "hdrs")) and hasattr(value, "items"):
            return "value" if type(value) is dict else "headers", _masked_headers(value)
        if type(value) in (list, tuple, dict):
            return self._container(name, value)
        if isinstance(value, Exception):
            return "error", self.error(value, is_nested=True)
        try:
            size_bytes = len(encode_value(value))
        except EncodeError:
            return self._object(name, value)
        return TOO_LARGE if size_bytes > ATTRIBUTES_BYTES_MAX else SECRET if has_secret(value) else ("value", value)

    def _container(self, name: object, value: Any) -> Part:
        if len(value) > self._left_count:
            return TOO_LARGE
        if isinstance(value, dict):
            is_request = name == "request" or ("method" in value and "url" in value)
            parts = [SECRET if is_request and key == "headers" else self.part(key, value[key]) for key in value]
        else:
            parts = [self.part(_name_of_item(name, value, index), each) for index, each in enumerate(value)]
        if any(each is TOO_LARGE for each in parts):
            return TOO_LARGE
        parts = [("value", MASK) if each is SECRET else each for each in parts]
        is_plain = all(each[0] == "value" for each in parts)
        items = [each[1] for each in parts] if is_plain else parts
        built = dict(zip(value, items, strict=True)) if isinstance(value, dict) else type(value)(items)
        return "value" if is_plain else "container", built

    def _object(self, name: object, value: Any) -> Part:
        if isinstance(value, Enum):
            return "enum", type(value).__module__, type(value).__qualname__, value.name
        if isinstance(value, Path):
            return "path", str(value)
        if name in ("url", "real_url"):
            return "url", masked_message(str(value))
        if isinstance(value, str):
            return self._by_type(name, str.__str__(value))
        if (name == "error" or dict in type(value).__mro__) and hasattr(value, "to_dict"):  # the parsed body of an SDK
            body = self._container(name, dict(value.to_dict()))
            return body if body is TOO_LARGE else ("record", body)
        if not (fields := readable_fields(value)):
            return _unknown(value)
        if len(fields.get("content") or "") > ATTRIBUTES_BYTES_MAX // 2:  # it must not displace the status
            del fields["content"]
        return "object", type(value).__name__, {key: self.part(key, each) for key, each in fields.items()}


def _unknown(value: object) -> Part:
    return "lost", f"a {type(value).__name__} cannot be stored"


def _encoded(part: Part) -> tuple[bool, bytes]:
    """Return whether it is a plain value, which needs no class to be read, and its bytes."""
    try:
        return part[0] == "value", encode_value(part[1] if part[0] == "value" else part)
    except EncodeError:
        return False, encode(("lost", "it cannot be encoded"))


def _name_of_item(name: object, items: Sequence[object], index: int) -> object:
    """The value of a header's pair, or of a command's option, is named by the item before it."""
    before = items[index - 1] if index else None
    is_pair = type(items) is tuple and len(items) == 2 and name != "args" and name != "loc"
    is_option = isinstance(before, str) and before.startswith("--")
    return before if (is_pair or is_option) and is_secret(before, "") else name


def _masked_headers(headers: Mapping[Any, Any]) -> dict[str, Any]:
    return {
        str.__str__(name): MASK if is_secret_header(name) else masked_message(str(value))
        for name, value in headers.items()
    }


def _attributes_of(error: Exception) -> dict[str, Any]:
    """Return its arguments, attributes, slots and cause, and the fields of builtins, such as ``errno``."""
    found: dict[str, Any] = {"args": error.args, **vars(error)}
    for cls in type(error).__mro__:
        for name, member in vars(cls).items() if cls not in (BaseException, BaseExceptionGroup, AttributeError) else ():
            if isinstance(member, MemberDescriptorType) or name in ("diag", "characters_written"):
                with suppress(Exception):  # it is not set
                    if (value := getattr(error, name)) is not None or cls.__module__ != "builtins":
                        found[name] = value
    if isinstance(error, ExceptionGroup):
        found["args"] = (error.message[:TEXT_LENGTH_MAX].encode(errors="replace").decode(),)
    if isinstance(error.__cause__, Exception):
        found["__cause__"] = error.__cause__
    if hasattr(type(error), "from_exception_data"):
        with suppress(Exception):  # it is not pydantic's
            found[LINE_ERRORS] = _line_errors(error)
    return found


def _line_errors(error: Any) -> list[Any]:
    """Each error may have the whole input. Large inputs are dropped first, then the last errors."""
    lines, left_bytes = [], ATTRIBUTES_BYTES_MAX * 3 // 4
    for line in error.errors(include_url=False):
        if any(is_secret(each, "") for each in line["loc"]):
            line["input"] = MASK
        elif len(ascii(line["input"])) > ATTRIBUTES_BYTES_MAX // 4 // error.error_count():
            line["input"] = "<not saved: it is too large>"
        if (left_bytes := left_bytes - len(_encoded(ErrorWriter([]).part("", line))[1])) < 0:
            break
        lines.append(line)
    return [error.title, lines]


def _sample(members: Sequence[Exception]) -> list[Exception]:
    """Return the first members, and one of each further class, so that the same ``except*`` clauses match."""
    seen = {type(each) for each in members[:MEMBERS_MAX]}
    others = {type(each): each for each in members[MEMBERS_MAX:] if type(each) not in seen}
    return [*members[:MEMBERS_MAX], *others.values()][: 2 * MEMBERS_MAX]
