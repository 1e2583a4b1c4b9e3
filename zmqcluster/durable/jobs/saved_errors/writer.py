"""Encodes the exception of a step, without its secrets, so that the job can get a copy on each attempt.

Each attribute becomes a *part*: a tuple of a tag and what is needed to build the value again. An attribute that cannot
be stored becomes the part ("lost", reason).

Rules:

- An exception of the program's own classes may carry a value for the job, such as the URL of a payment. The job would
  use a masked value without noticing. So its attributes are stored like a result, except for credentials.
- All other values are masked.
- A library's object, such as a response, is recognised by its attributes, and some of these are stored. So one rule
  serves all HTTP clients, and the SDKs that are built on them.
"""

import logging
import re
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from types import MemberDescriptorType
from typing import Any

from zmqcluster.core import encode
from zmqcluster.durable.jobs.saved_errors.secrets import (
    TEXT_LENGTH_MAX,
    has_secret,
    is_secret,
    is_secret_header,
    masked_content,
    masked_message,
    text_of,
)
from zmqcluster.durable.rows.stored_format import encode_value
from zmqcluster.errors import EncodeError
from zmqcluster.native.declarations import without_undeclared
from zmqcluster.native.wire_names import wire_name
from zmqcluster.support.constants import MASK
from zmqcluster.support.private_names import changed_in

log = logging.getLogger("zmqcluster.durable")

DETAILS = "_zc_details"  # ({attribute: encoded Part},); a later release may append fields
LINE_ERRORS = "_zc_line_errors"  # the title and the errors of pydantic's ValidationError
ATTRIBUTES_BYTES_MAX = 64 * 1024
MEMBERS_MAX = 100  # of an ExceptionGroup, and as many again of other classes
DEPTH_MAX = 32
# Attributes that lose more than other text when they are masked, because libraries put URLs into them.
MESSAGES = ("args", "message", "_message", "msg", "url", "real_url", "filename", "cmd", "__notes__")

Part = tuple[Any, ...]

SECRET: Part = ("lost", "it may hold a secret")
TOO_LARGE: Part = ("lost", f"the attributes of an exception have at most {ATTRIBUTES_BYTES_MAX} bytes")

# For the program's own exceptions.
INSTALLED = re.compile(r"/(?:site|dist)-packages/")
CREDENTIAL = re.compile(  # in ``name=repr``
    r"(?:pass(?:word|wd|phrase)|(?:api|access|private|secret|signing)[-_]?key|(?:api|access|refresh|auth)[-_]?token"
    r"""|\b_*(?:auth|pwd|secret)|credential|cookie|header)s?["']?[=:,]|\bauthorization["':]"""
    r"|\b(?:Bearer|Basic) \S{8}|\b[sr]k[-_][\w-]{16}|://[^\s/?]{1,700}@|\bSecret(?:Str|Bytes)?\(",
    re.IGNORECASE,
)
OWN_MESSAGES = ("args", "message", "_message", "msg", "__notes__")
SCANNED_BYTES_MAX = 64 * 1024

# For the objects of libraries.
RESPONSE = (
    "status_code status reason reason_phrase ok is_success is_error is_client_error is_server_error is_redirect "
    "http_version encoding elapsed url request headers"
)
DIAGNOSTIC = (
    "sqlstate severity severity_nonlocalized message_primary message_detail message_hint statement_position context "
    "schema_name table_name column_name datatype_name constraint_name"
)
SHAPES = (  # the attributes by which an object is recognised, and those that are saved
    ("status_code headers", RESPONSE),
    ("status headers", RESPONSE),
    ("method url", "method url real_url"),
    ("sqlstate message_primary", DIAGNOSTIC),
    ("host port", "scheme host port is_ssl"),
)


def encode_error(error: Exception, server: type | None = None) -> bytes:
    """Return the stored form of an exception. It never raises. ``server`` is the class that has the job."""
    return ErrorWriter([id(error)], server).error(error)


class ErrorWriter:
    """Encodes one exception. ``path`` has the ids of the values that contain the current one."""

    def __init__(self, path: list[int], server: type | None = None) -> None:
        self._path = path
        self._server = server
        self._left_count = ATTRIBUTES_BYTES_MAX  # of values and characters: it bounds the work for one attribute
        self._unknown_count = 0  # of the values that had no stored form

    def error(self, error: Exception, *, is_nested: bool = False) -> bytes:
        """Return the stored form of an exception. A nested one shares the budget of the attribute that contains it."""
        encoded: list[tuple[str, bool, bytes]] = []
        is_own = self._server is not None and _is_of_program(type(error), self._server)
        for name, value in _attributes_of(error).items():
            if not is_nested:
                self._left_count = ATTRIBUTES_BYTES_MAX
            part = self._own_part(name, value) if is_own else self.part(name, value)
            encoded.append((name, *_encoded(part)))
        plain: dict[str, bytes] = {}
        parts: dict[str, bytes] = {}
        left_bytes = ATTRIBUTES_BYTES_MAX
        for name, is_plain, stored in sorted(encoded, key=lambda each: len(each[2])):
            left_bytes -= len(stored)
            if left_bytes < 0:  # the largest attributes are lost
                parts[name] = encode(TOO_LARGE)
            elif is_plain:
                plain[name] = stored
            else:
                parts[name] = stored
        classes = type(error).__mro__
        plain[DETAILS] = encode((parts,))
        members = _sample(error.exceptions) if isinstance(error, ExceptionGroup) else []
        saved = [self.error(each, is_nested=is_nested) for each in members]
        return encode(([*map(wire_name, classes)], text_of(error), plain, saved))

    def _own_part(self, name: str, value: Any) -> Part:
        """As ``part``, for an error of the program. An undeclared class is stored only if it would be lost."""
        if without_undeclared(lambda: _is_data(name, value))[0]:
            return "value", value
        unknown_count = self._unknown_count
        part = self.part(name, value)
        return ("value", value) if self._unknown_count > unknown_count and _is_data(name, value) else part

    def part(self, name: object, value: Any) -> Part:
        """Return the part for a value. ``name`` is that of its attribute or key, which may say that it is a secret."""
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
            return self._unknown(value)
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
            size_bytes, _ = without_undeclared(lambda: len(encode_value(value)))
        except EncodeError:
            return self._object(name, value)
        if size_bytes > ATTRIBUTES_BYTES_MAX:
            return TOO_LARGE
        return SECRET if has_secret(value) else ("value", value)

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
        fields = _readable_fields(value)
        if not fields:
            return self._unknown(value)
        if len(fields.get("content") or "") > ATTRIBUTES_BYTES_MAX // 2:  # it must not displace the status
            del fields["content"]
        return "object", type(value).__name__, {key: self.part(key, each) for key, each in fields.items()}

    def _unknown(self, value: object) -> Part:
        self._unknown_count += 1
        return "lost", f"a {type(value).__name__} cannot be stored"


def _encoded(part: Part) -> tuple[bool, bytes]:
    """Return whether it is a plain value, which needs no class to be read, and its bytes."""
    try:
        return part[0] == "value", encode_value(part[1] if part[0] == "value" else part)
    except EncodeError:
        return False, encode(("lost", "it cannot be encoded"))


def _name_of_item(name: object, items: Sequence[object], index: int) -> object:
    """Return the name of an item. In a header's pair, or after a command's option, that is the item before it."""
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
        if cls in (BaseException, BaseExceptionGroup, AttributeError):
            continue
        for name, member in vars(cls).items():
            if isinstance(member, MemberDescriptorType) or name in ("diag", "characters_written"):
                with suppress(Exception):  # it is not set
                    value = getattr(error, name)
                    if value is not None or cls.__module__ != "builtins":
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
    """Return the title and the errors of a ValidationError of pydantic.

    Each error may have the whole input. To fit, large inputs are dropped first, and then the last errors.
    """
    lines = []
    left_bytes = ATTRIBUTES_BYTES_MAX * 3 // 4
    for line in error.errors(include_url=False):
        if any(is_secret(each, "") for each in line["loc"]):
            line["input"] = MASK
        elif len(ascii(line["input"])) > ATTRIBUTES_BYTES_MAX // 4 // error.error_count():
            line["input"] = "<not saved: it is too large>"
        _, stored = _encoded(ErrorWriter([]).part("", line))
        left_bytes -= len(stored)
        if left_bytes < 0:
            break
        lines.append(line)
    return [error.title, lines]


def _sample(members: Sequence[Exception]) -> list[Exception]:
    """Return the first members, and one of each further class, so that the same ``except*`` clauses match."""
    seen = {type(each) for each in members[:MEMBERS_MAX]}
    others = {type(each): each for each in members[MEMBERS_MAX:] if type(each) not in seen}
    return [*members[:MEMBERS_MAX], *others.values()][: 2 * MEMBERS_MAX]


# --- the program's own exceptions


def _is_of_program(cls: type, server: type) -> bool:
    """Whether a class is in the package of the job's server, or in a file that is no installed library."""
    package = str(cls.__module__).partition(".")[0]
    if package == server.__module__.partition(".")[0]:
        return True
    file = getattr(sys.modules.get(cls.__module__), "__file__", "")
    return bool(file) and package not in (*sys.stdlib_module_names, "zmqcluster") and not INSTALLED.search(file)


def _is_data(name: str, value: object) -> bool:
    """Whether an attribute is stored as it is. A sentence is not, which may quote the error of a library."""
    items = value if isinstance(value, tuple | list) else [value]
    if any(isinstance(each, Exception) or (name in OWN_MESSAGES and _is_sentence_with_secret(each)) for each in items):
        return False
    try:
        return len(encode_value(value)) <= SCANNED_BYTES_MAX and not CREDENTIAL.search(f"{name}={value!r}")
    except Exception:  # it cannot be encoded, or its ``__repr__`` raises
        return False


def _is_sentence_with_secret(value: object) -> bool:
    return isinstance(value, str) and " " in value and masked_message(value[:SCANNED_BYTES_MAX]) != value


# --- the objects of libraries


def _readable_fields(value: Any) -> dict[str, Any]:
    """Return what is saved of an object; nothing if its shape is unknown. It never reads from a socket."""
    names = next((names for marks, names in SHAPES if all(hasattr(value, each) for each in marks.split())), "")
    found = {}
    for name in names.split():
        with suppress(Exception):  # it lacks this one, or its property raises
            found[name] = getattr(value, name)
    if names is RESPONSE and isinstance(content := _received_body(value), bytes):
        found["content"] = content
    return found


def _received_body(response: Any) -> object:
    """Return the body of a response if it has been received already, and otherwise something that is not bytes."""
    if hasattr(response, "is_stream_consumed"):  # httpx raises instead of reading
        with suppress(RuntimeError):
            return response.content
        return None
    # The ``content`` of requests, and of the libraries that imitate it, would read from the socket.
    if type(response).__module__.startswith("requests.") and not hasattr(response, "_content"):
        log.error("the body of a response is not saved: %s", changed_in("requests", "Response._content"))
    return getattr(response, "_content", None)
