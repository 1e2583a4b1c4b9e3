"""The stored form of a step's exception, so that each attempt takes the same ``except`` branch as the first.

    (the wire names of its class and its bases, its text, {plain attribute: encoded value}, the members of a group)

Release 0.3 unpacks exactly these four fields, so the attribute DETAILS holds all other attributes. Each is stored as a
*part*: a tuple of a tag, which BUILDERS lists, and what is needed to build the value again. An attribute that cannot be
stored is *lost*, and becomes the part ("lost", reason).

``encode_error`` stores an exception without its secrets:

- An exception of the program's own classes may carry a value for the job, such as the URL of a payment. The job would
  use a masked value without noticing. So its attributes are stored like a result, except for credentials.
- All other values are masked. The *message* of an exception is its text. *Content* is any other text in it, such as the
  body of a response. Both lose what looks like a credential. A message also loses the query values and the tokens of
  its URLs, because libraries put the URL of a request there. Content keeps those, because a job may need them.
- A library's object, such as a response, is recognised by its attributes, and some of these are stored. So one rule
  serves all HTTP clients, and the SDKs that are built on them.

``decode_error`` builds a copy, which each ``except`` matches that matches the original. The class of the copy depends
on what was saved, and on the deployed code. Classes that have the same name are *namesakes*.

    all of it was saved                                   its own class
    an attribute is lost, or its text would differ        a subclass of the same name, which explains the loss
    the code lacks its class                              all bases that it has
    its module is not loaded                              a class of that name, with all bases that are
    several classes have its name, as those of a factory  a subclass of all of them

A library's object comes back as a *stand-in* with the attributes that were saved. Reading one that was lost raises an
AttributeError that says why. Nothing is unpickled, and no ``__init__`` of an exception runs. No module is imported,
unless the program has named it in a ``lazy import``.
"""

import json
import logging
import re
import sys
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, EnumType
from functools import lru_cache, partial, reduce
from inspect import getattr_static
from pathlib import Path
from types import GetSetDescriptorType, MemberDescriptorType
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from zmqcluster.core import decode, encode
from zmqcluster.durable.rows.stored_format import encode_value
from zmqcluster.errors import DecodeError, EncodeError
from zmqcluster.native.codec import decode_stored
from zmqcluster.native.declarations import without_undeclared
from zmqcluster.native.shapes.record_shapes import has_fields, record_fields
from zmqcluster.native.wire_names import imported_module, present_module, wire_name
from zmqcluster.support.constants import MASK
from zmqcluster.support.lazy_imports import find_lazily_imported
from zmqcluster.support.private_names import changed_in
from zmqcluster.support.secret_text import is_secret_name, masked_text

log = logging.getLogger("zmqcluster.durable")

DETAILS = "_zc_details"  # ({attribute: encoded Part},); a later release may append fields
LINE_ERRORS = "_zc_line_errors"  # the title and the errors of pydantic's ValidationError
ATTRIBUTES_BYTES_MAX = 64 * 1024
MEMBERS_MAX = 100  # members of an ExceptionGroup, and as many again of other classes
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

TEXT_LENGTH_MAX = 1_000
SCANNED_LENGTH_MAX = 8 * TEXT_LENGTH_MAX  # a secret that is cut in two would not be recognised
NAME = re.compile(r"_*(?:auth|pwd|request_?headers)", re.IGNORECASE)
HEADER = re.compile(r"auth(?!enticate)|(?<!idempotency-)key|session|signature|jwt", re.IGNORECASE)
IN_TEXT = (
    re.compile(r"(://)[^\s/?\"']{1,700}(?=@)"),  # a user name may be an API key
    re.compile(r"\b([sr]k[-_])[\w-]{16,}"),
    re.compile(r"(?i)\b((?:authorization|cookie|api-key): )[^\r\n\"']+"),
    re.compile(r"(?i)(header value:? b?['\"])[^\r\n\"']+"),
    re.compile(r"(?i)(--(?:password|token|secret|api-key)(?: |', '))[^\s\"']+"),
)
IN_MESSAGE = (
    re.compile(r"([?&][\w.%\[\]-]{1,100}=)[^\s&\"')>]+"),
    re.compile(r"(input_value=).{1,200}(?=, input_type=)"),  # pydantic
)
URL = re.compile(r"(?:://|\burl: )[^\s\"']+")
TOKEN_IN_PATH = re.compile(r"(?<=[^/]/)(?=[\w:%-]*[A-Z])(?=[\w:%-]*[a-z])[\w:%-]{24,}")  # as in the URL of a webhook

NO_CLASS = "its class is not loaded"
LOST = (
    "{0}.{1} was not saved with the exception of the step: {2}. A job gets a copy of that exception on each attempt. "
    "Catch the original inside the step's function, and return or raise what the job needs"
)
TEXT = "_zc_text"  # attribute of the subclasses, and of their instances
NAMESAKES_MAX = 32

Class = type[Exception]


# --- encoding


def encode_error(error: Exception, server: type | None = None) -> bytes:
    """Return the stored form of an exception. It never raises. ``server`` is the class that has the job."""
    return ErrorWriter([id(error)], server).error(error)


class ErrorWriter:
    """Encodes one exception. ``path`` has the ids of the values that contain the current one."""

    def __init__(self, path: list[int], server: type | None = None) -> None:
        self._path = path
        self._server = server
        self._left_count = ATTRIBUTES_BYTES_MAX  # values and characters: this bounds the work for one attribute
        self._unknown_count = 0  # the values that had no stored form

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
        if _is_name_of_headers(name) and hasattr(value, "items"):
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
        return SECRET if has_secret(name, value) else ("value", value)

    def _container(self, name: object, value: Any) -> Part:
        if len(value) > self._left_count:
            return TOO_LARGE
        if isinstance(value, dict):
            is_request = _is_request(name, value)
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
        if len(fields.get("content") or "") > ATTRIBUTES_BYTES_MAX // 2:  # the body must not displace the status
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


def _is_name_of_headers(name: object) -> bool:
    return isinstance(name, str) and name.lower().endswith(("headers", "hdrs"))


def _is_request(name: object, fields: Mapping[Any, Any]) -> bool:
    return name == "request" or ("method" in fields and "url" in fields)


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
                with suppress(Exception):  # the attribute is not set
                    value = getattr(error, name)
                    if value is not None or cls.__module__ != "builtins":
                        found[name] = value
    if isinstance(error, ExceptionGroup):
        found["args"] = (error.message[:TEXT_LENGTH_MAX].encode(errors="replace").decode(),)
    if isinstance(error.__cause__, Exception):
        found["__cause__"] = error.__cause__
    if hasattr(type(error), "from_exception_data"):
        with suppress(Exception):  # the error is not pydantic's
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
        with suppress(Exception):  # the object lacks this attribute, or its property raises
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


# --- masking of secrets


def text_of(error: BaseException) -> str:
    """Return the text of an error without secrets, even if its ``__str__`` raises or has lone surrogates."""
    try:
        text = f"{error}, first {_summary(error.exceptions[0])}" if isinstance(error, ExceptionGroup) else str(error)
        return masked_message(text[:SCANNED_LENGTH_MAX])[:TEXT_LENGTH_MAX].encode(errors="replace").decode()
    except Exception:
        return f"<a {type(error).__name__} whose __str__ raises>"


def _summary(error: BaseException) -> str:
    """Describe an error in a group. The ``repr`` of a library's error is avoided: it may show a request's headers."""
    is_plain = type(error).__repr__ is BaseException.__repr__ and all(type(each) in (str, int) for each in error.args)
    return repr(error) if is_plain else f"{type(error).__name__}({text_of(error)!r})"


def masked_message(text: str) -> str:
    """Return an error's message without credentials, the values in URL queries, and the tokens in URL paths."""
    text = masked_content(text)
    for pattern in IN_MESSAGE:
        text = pattern.sub(rf"\1{MASK}", text)
    return URL.sub(lambda url: TOKEN_IN_PATH.sub(MASK, url[0]), text)


def masked_content(text: str) -> str:
    """Return ``text`` without credentials. JSON stays JSON."""
    if text.lstrip().startswith(("{", "[")):
        with suppress(ValueError, RecursionError):
            parsed = json.loads(text)
            masked = _masked_json(parsed)
            return text if masked == parsed else json.dumps(masked)
    for pattern in IN_TEXT:
        text = pattern.sub(rf"\1{MASK}", text)
    return masked_text(text)


def _masked_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: MASK if is_secret(name, part) else _masked_json(part) for name, part in value.items()}
    if isinstance(value, list):
        return [_masked_json(part) for part in value]
    return masked_content(value) if isinstance(value, str) else value


def is_secret(name: object, value: object) -> bool:
    """Whether a value is a secret by its name. A number, such as ``token_count``, is none."""
    name = name.decode("latin-1") if isinstance(name, bytes) else name
    if value is None or isinstance(value, int | float) or not isinstance(name, str) or " " in name:
        return False
    return is_secret_name(name) or NAME.fullmatch(name) is not None


def is_secret_header(name: str) -> bool:
    return is_secret_name(name) or HEADER.search(name) is not None


def has_secret(name: object, value: Any) -> bool:
    """Whether a value that can be encoded, such as a model, has anything that would be masked in a dict or a list."""
    if hasattr(value, "get_secret_value"):
        return True
    if has_fields(type(value)):
        value = {each.name: getattr(value, each.name) for each in record_fields(type(value))}
    elif hasattr(value, "_asdict"):
        value = value._asdict()
    elif hasattr(value, "__pydantic_fields_set__"):
        value = vars(value)
    if isinstance(value, dict | frozendict):
        if _is_request(name, value) and value.get("headers"):
            return True
        if _is_name_of_headers(name):
            return any(is_secret_header(str(key)) or has_secret("url", part) for key, part in value.items())
        return any(is_secret(key, part) or has_secret(key, part) for key, part in value.items())
    if isinstance(value, list | tuple | set | frozenset | deque):
        items = value if isinstance(value, tuple) else list(value)
        named = ((_name_of_item(name, items, index), each) for index, each in enumerate(items))
        return any(is_secret(*each) or has_secret(*each) for each in named)
    if isinstance(value, int):
        return False
    text = str(value)
    return (masked_message(text) if name in MESSAGES else masked_content(text)) != text


# --- decoding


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
        with suppress(Exception):  # the module is not loaded, or lacks the class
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
        with suppress(Exception):  # the classes allow no subclass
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
        with suppress(Exception):  # the class allows no subclass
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
        with suppress(Exception):  # the class's own text may be longer than the saved one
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
