"""Checks of a running server for two mistakes in its class that would silently lose the value of an attribute.

An attribute that was *renamed* without a migration would start again from its default. The state then has the version
of the class, lacks a declared attribute, and has an unknown one whose value fits the declared one. A release that only
adds attributes finds no unknown one, and the release before it lacks none.

An *unannotated* public class attribute, such as ``balance = 0``, looks like a field, but is not saved.
Most are constants, and some stand for what ``init`` sets up, as ``client = None`` does. So such an attribute is an
error only when a handler gives it a value that could have been saved, or changes its contents through ``self``.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any

from zmqcluster.core import Call, encode
from zmqcluster.durable.rows.stored_format import ROWS
from zmqcluster.durable.state.fields import IMMUTABLE, DurableFields
from zmqcluster.durable.state.state_format import split_entries
from zmqcluster.errors import ClusterError, EncodeError, UsageError
from zmqcluster.ids import Pid, Ref
from zmqcluster.native.notes import Undecoded
lazy from zmqcluster.values.converter import Making, Misfit
lazy from zmqcluster.values.hint import field_hints
lazy from zmqcluster.values.reader import HintReader
lazy from zmqcluster.values.rules import BUS

NOT_ASSIGNED = object()
CONTAINERS = (list, dict, set, deque)
WATCHED_BYTES_MAX = 1024  # a larger container is a table of constants, which is too slow to compare for each message


# --- renamed attributes


def check_not_renamed(fields: DurableFields, server: Any, state: bytes, extra_fields: dict[str, Any], key: str) -> None:
    """Raise UsageError if a server that has just loaded ``state`` seems to have a renamed attribute."""
    renamed = next(_fields(fields, server, state, extra_fields), None) or next(_collections(fields, extra_fields), None)
    if renamed is not None:
        old, new = renamed
        cls = fields.cls.__qualname__
        raise UsageError(
            f"{fields.kind} {key!r} has no saved {new!r}, but has {old!r}, which {cls} does not declare. If the "
            f"attribute was renamed, raise the version of {cls}, and move self.{old} to self.{new} in code_change. If "
            f"{new!r} is new, declare {old!r} again, or delete it in code_change. The saved state stays as it is"
        )


def _fields(fields: DurableFields, server: Any, state: bytes, entries: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield the old and the new name of each field that may be renamed, and would then lose its value."""
    unknown = [name for name in entries if "." not in name and name not in fields.collections]
    if not unknown:
        return
    saved = split_entries(state)
    for new in fields.names:
        if new not in saved and new not in entries.get(ROWS, ()):
            for old in unknown:
                is_default = new in vars(server) and _is_same(vars(server)[new], entries[old])
                if not is_default and _fits(entries[old], fields.cls, new):
                    yield old, new


def _collections(fields: DurableFields, entries: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """As ``_fields``, for Logs and Tables."""
    heads = entries.get(ROWS, {})
    for new, attribute in fields.collections.items():
        if new not in heads and new not in entries:
            for old, (saved_as, *_) in heads.items():
                if saved_as == attribute.cls._TYPE and old not in fields.collections and old not in fields.names_set:
                    yield old, new


def _fits(value: object, cls: type[Any], name: str) -> bool:
    """Return whether a value has the type of an attribute, without a conversion."""
    if type(value) is Undecoded:  # this program lacks its class
        return False
    try:
        converter = HintReader(BUS, making=Making.NEVER).converter(field_hints(cls, [])[name])
        return _is_same(converter.convert(value), value)
    except (Misfit, ClusterError):
        return False


def _is_same(one: object, other: object) -> bool:
    try:
        return encode(one) == encode(other)
    except ClusterError:
        return False


# --- unannotated attributes


def watch_containers(cls: type[Any], names: tuple[str, ...]) -> None:
    """Replace the containers among these attributes of a class by descriptors. A name in capitals is a constant's."""
    for name in names:
        if isinstance(value := getattr(cls, name), CONTAINERS) and not name.isupper():
            setattr(cls, name, ClassContainer(name, value))


class ClassContainer:
    """A container like ``items = []``, which all servers of the class share.

    The program may change it through the class, and ``init`` through ``self``. So it is compared only from a handler's
    first use until that handler returns, and only if nobody else has used it in between.
    """

    __slots__ = ("_before", "_is_large", "_name", "_user", "_value", "_was_changed")

    def __init__(self, name: str, value: object) -> None:
        self._name = name
        self._value = value
        self._user: UnannotatedAttributes | None = None
        self._before = b""
        self._is_large = False
        self._was_changed = False

    def __get__(self, server: Any, cls: object = None) -> Any:
        user = getattr(getattr(server, "_saved", None), "unannotated", None)
        if user is not self._user and not self._is_large:
            self._user = user
            if user is not None:
                self._before = _encoding_of(self._value)
                self._is_large = len(self._before) > WATCHED_BYTES_MAX and not self._was_changed
                user.used.add(self)
        return self._value

    def check(self, user: UnannotatedAttributes, server: Any) -> None:
        if self._user is user:
            self._user = None
            after = _encoding_of(self._value)
            if self._before and after and after != self._before:  # else it holds clients or the like
                self._was_changed = True
                cure = "If all servers of the class should share it, annotate it with ClassVar"
                raise _not_saved(server, self._name, self._value, "changed", cure)


class UnannotatedAttributes:
    """The unannotated attributes of one started server. The core calls ``check`` before it settles the state."""

    __slots__ = ("_values", "used")

    def __init__(self, server: Any, names: tuple[str, ...]) -> None:
        self._values = {name: _value_of(server, name) for name in names}
        self.used: set[ClassContainer] = set()  # the containers that were used since the last check

    def check(self, server: Any) -> None:
        """Raise UsageError if one of the attributes has got a value that would be lost."""
        attributes = vars(server)
        for name in [name for name, before in self._values.items() if attributes.get(name, before) is not before]:
            before, value = self._values[name], attributes[name]
            if not (_looks_saved(before) and _looks_saved(value)):
                del self._values[name]  # the attribute holds a client or the like, and may later be None
            elif before is not NOT_ASSIGNED and encode(value) == encode(before):
                self._values[name] = value
            else:
                cure = f"If it should not be saved, name it _{name}, or set it in init instead of the body of the class"
                raise _not_saved(server, name, value, "assigned", cure)
        while self.used:
            self.used.pop().check(self, server)


def _not_saved(server: Any, name: str, value: object, verb: str, other_cure: str) -> UsageError:
    cls = type(server).__qualname__
    return UsageError(
        f"{cls}.{name} was {verb}, but has no annotation, so it would not be saved. To save it, write "
        f"`{name}: {type(value).__name__} = ...` in the body of {cls}. {other_cure}"
    )


def _value_of(server: Any, name: str) -> object:
    """``self.items += [item]`` assigns the list of the class itself, so that list cannot stand for "unchanged"."""
    value = getattr(server, name)
    return value if name in vars(server) or type(value) in IMMUTABLE else NOT_ASSIGNED


def _looks_saved(value: object) -> bool:
    if isinstance(value, Call | Pid | Ref):  # these can be encoded, but mean nothing after a restart
        return False
    return value is NOT_ASSIGNED or bool(_encoding_of(value))


def _encoding_of(value: object) -> bytes:
    """Return b"" for a value that cannot be saved."""
    try:
        return encode(value)
    except EncodeError:
        return b""
