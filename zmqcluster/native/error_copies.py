"""Copies of the errors with which servers refuse calls, for callers on other nodes.

    error ── describe_error ──> (classes, kind, text, args, attributes, is_declared) ── rebuild_error ──> its copy

    the method has declared it, and the caller's program too     the same class
    a Refusal of a builtin, or of a class that is declared       a subclass of that class and of CallRefused
    any other class                                              the same, of the nearest base that may be built

The caller of a service gets the same copies, but each CallRefused is a RemoteError too. Only the ``raises=`` of its
proxy counts as declared, so the copy does not depend on what else runs in the caller's OS process.

Rules: a copy gets the arguments and attributes of the error, and no ``__init__`` of the program runs. Each value is
encoded by itself, so one that either node cannot handle does not affect the others; a note on the copy names it.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, NamedTuple

from zmqcluster.errors import CallRefused, ClusterError, RemoteError
from zmqcluster.native.codec import decode, encode_noted
from zmqcluster.native.declared_errors import ErrorClasses, is_builtin, known_classes
from zmqcluster.native.wire_names import wire_name

Value = bytes | str  # encoded, or why it cannot be
MISFIT = re.compile(r"\S+\(\) (got|takes|missing) ")  # Python's text for arguments that do not fit
ADVICE_FOR_REQUEST = "To get {0} itself, call the service through bus.proxy(name, function, raises={0})."


class ErrorDescription(NamedTuple):
    """The detail of a FAIL envelope with the code ``raised``. A later release may append fields."""

    classes: tuple[str, ...]  # the wire names of its class and its bases
    kind: str
    text: str
    args: tuple[Value, ...]
    attributes: dict[str, Value]
    is_declared: bool  # by the method that has raised it


class NoRoom(ClusterError):
    """A durable server's method has hit a capacity limit with a stored message. None of its changes were saved."""


class CallWithdrawn(ClusterError):
    """The consumer of a stored message has withdrawn the call from the mailbox, so the method did not start."""


# Each of these travels as a LinkBusy whose first field is its label, because release 0.10 reads only that form.
REFUSAL_LABELS = {NoRoom: "no room", CallWithdrawn: "a withdrawn call"}


class RefusedCopy(CallRefused):
    """Base of the copies that are a CallRefused too. They read like the error that the server has raised."""

    original_class: type[Exception]
    _refused_text: str

    def __str__(self) -> str:
        return self._refused_text

    def explain(self, cause: str) -> None:
        """Append what the caller knows about the cause to the message."""
        self._refused_text += f". {cause}"

    def __reduce__(self) -> tuple[Any, ...]:
        base = ServiceRefusal if isinstance(self, ServiceRefusal) else RefusedCopy
        return _refused_copy, (self.original_class, *_state_of(self), base)


class ServiceRefusal(RefusedCopy, RemoteError):
    """The copy of an error with which a service has refused a request, or the base of that copy."""

    FIELDS = RemoteError.FIELDS  # type: ignore[assignment]
    original_class = RemoteError


def describe_error(error: BaseException, text: str, is_declared: bool) -> tuple[Any, ...]:
    """Return what another node needs to build a copy of ``error``, whose ``str`` is ``text``."""
    cls = error.original_class if isinstance(error, RefusedCopy) else type(error)
    classes = tuple(wire_name(base) for base in cls.__mro__ if issubclass(base, Exception))
    args, attributes = _state_of(error)
    encoded = {name: _encoded(value) for name, value in attributes.items()}
    kind = error.kind if isinstance(error, RefusedCopy) and is_builtin(cls) else cls.__name__
    is_exact = is_declared and not isinstance(error, RefusedCopy)
    return tuple(ErrorDescription(classes, kind, text, tuple(map(_encoded, args)), encoded, is_exact))


def rebuild_error(detail: tuple[Any, ...], server: Any) -> Exception:
    """Return a copy of the error that ``server`` has raised. Raises TypeError or ValueError for a malformed detail."""
    found, args, attributes, notes = _opened(detail)
    classes = known_classes(found.classes)
    is_known = bool(classes) and wire_name(classes[0]) == found.classes[0]
    if found.is_declared and is_known:
        with suppress(Exception):  # such as a class of a C extension; then a base stands for it
            return _with_notes(_build(classes[0], args, attributes), notes)
    if not is_known:
        args, notes = (found.text,), [_advice(found.kind)] if found.classes else []
    return _refusal(classes, CallRefused(server, found.kind, found.text), args, attributes, notes)


def rebuild_for_request(detail: tuple[Any, ...], remote: RemoteError, raises: ErrorClasses) -> Exception:
    """As ``rebuild_error``, for the refusal of a service. ``remote`` is what the caller would get for a failure."""
    found, args, attributes, notes = _opened(detail)
    classes = known_classes(found.classes, raises)
    fields = {**vars(remote), "server": f"the service {remote.function!r}"}
    if not classes or wire_name(classes[0]) != found.classes[0]:
        args, attributes, notes = (found.text,), {}, [ADVICE_FOR_REQUEST.format(found.kind)]
    elif found.is_declared and issubclass(classes[0], raises):
        with suppress(Exception):
            return _with_notes(_build(classes[0], args, attributes), notes)
    for cls in classes:
        if cls is not Exception:
            with suppress(Exception):
                copy = _refused_copy(cls, args, {**fields, **attributes, "_refused_text": found.text}, ServiceRefusal)
                return _with_notes(copy, [str(remote), *notes])
    return _with_notes(_build(ServiceRefusal, remote.args, {**fields, "_refused_text": str(remote)}), notes)


def _opened(detail: tuple[Any, ...]) -> tuple[ErrorDescription, tuple[Any, ...], dict[str, Any], list[str]]:
    """Return the description, its decoded arguments and attributes, and the notes about those that are missing."""
    found = ErrorDescription(*detail[: len(ErrorDescription._fields)])
    notes: list[str] = []
    args = tuple(_decoded(f"args[{index}]", value, notes) for index, value in enumerate(found.args))
    attributes = {name: _decoded(name, value, notes) for name, value in dict(found.attributes).items()}
    return found, args, attributes, notes


def refusal_by_text(server: Any, kind: str, text: str) -> Exception:
    """Return the error of a node that has sent only the name of its class and its text."""
    return _refusal(known_classes((f"builtins:{kind}",)), CallRefused(server, kind, text), (text,), {}, [])


def _advice(kind: str) -> str:
    return f"To get {kind} itself on every node, declare it with @zc.call(raises={kind}), and import it on all nodes."


def _refusal(
    classes: list[type[Exception]],
    refused: CallRefused,
    args: tuple[Any, ...],
    attributes: dict[str, Any],
    notes: list[str],
) -> Exception:
    """Return ``refused`` as an instance of the first of ``classes`` that can be built."""
    fields = {**vars(refused), **attributes, "_refused_text": refused.text}
    node = getattr(refused.server, "node", None)  # of a pid; for workers see durable/workers/call.py
    if node and refused.kind == "TypeError" and MISFIT.match(refused.text):
        notes = [*notes, f"If the arguments fit the method of this program, {node} runs another release."]
    for cls in classes:
        if cls is not Exception:
            with suppress(Exception):  # its arguments have not arrived, or the class allows no subclass
                return _with_notes(_refused_copy(cls, args, fields), [str(refused), *notes])
    return _with_notes(refused, notes)


def _refused_copy(cls: type, args: tuple[Any, ...], attributes: dict[str, Any], base: Any = RefusedCopy) -> Exception:
    is_of_unknown_class = cls is RemoteError and base is ServiceRefusal
    return _build(base if is_of_unknown_class else _refused_class(cls, base), args, attributes)


@lru_cache(maxsize=256)
def _refused_class(cls: type, base: Any) -> type[Exception]:
    members = {"original_class": cls, "__str__": RefusedCopy.__str__, "__reduce__": RefusedCopy.__reduce__}
    return type(cls.__name__, (cls, base), {**members, "__module__": __name__})


def _with_notes(error: Exception, notes: list[str]) -> Exception:
    if notes:
        vars(error)["__notes__"] = [*vars(error).get("__notes__", ()), *notes]  # ``add_note`` fails if it is frozen
    return error


# --- the state of an exception


def _builtin_base(cls: type) -> Any:
    """Return the builtin class whose fields the instances of ``cls`` have."""
    while not is_builtin(cls):
        cls = cls.__base__ or object
    return cls


def _slots_of(cls: type) -> Iterable[str]:
    members = (vars(base).items() for base in cls.__mro__ if not is_builtin(base))
    return [name for each in members for name, value in each if isinstance(value, MemberDescriptorType)]


def _state_of(error: BaseException) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the arguments of the builtin base, such as the file name of an OSError, and all attributes."""
    _, args, *others = _builtin_base(type(error)).__reduce__(error)
    slots = {name: getattr(error, name) for name in _slots_of(type(error)) if hasattr(error, name)}
    attributes = {**(others[0] if others else {}), **slots}
    return args, {name: value for name, value in attributes.items() if name != "args"}


def _build(cls: type[Exception], args: tuple[Any, ...], attributes: dict[str, Any]) -> Exception:
    base = _builtin_base(cls)
    error: Exception = base.__new__(cls, *args)
    base.__init__(error, *args)
    for name, value in attributes.items():
        member = getattr(cls, name, None)
        if isinstance(member, MemberDescriptorType):
            member.__set__(error, value)
        else:
            vars(error)[name] = value
    return error


def _encoded(value: Any) -> Value:
    try:
        return encode_noted(value)[0]
    except Exception:
        return f"a value of the type {type(value).__qualname__} cannot be sent"


def _decoded(name: str, value: Value, notes: list[str]) -> Any:
    """Return the value. If it has not arrived, add a note that says why, and return None."""
    if isinstance(value, bytes):
        try:
            return decode(value)
        except Exception as problem:
            value = str(problem)
    notes.append(f"Its {name} is None in this copy: {value}")
    return None
