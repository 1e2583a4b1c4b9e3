"""Public class attributes without an annotation, such as ``balance = 0``. They look like fields, but are not saved.

Most are constants, and some stand for what ``init`` sets up, as ``client = None`` does. So such an attribute is an
error only when a handler gives it a value that could have been saved, or changes its contents through ``self``.
"""

from collections import deque
from typing import Any

from zmqcluster.core import Call, encode
from zmqcluster.durable.state.fields import IMMUTABLE
from zmqcluster.errors import EncodeError, UsageError
from zmqcluster.ids import Pid, Ref

NOT_ASSIGNED = object()
CONTAINERS = (list, dict, set, deque)
WATCHED_BYTES_MAX = 1024  # a larger container is a table of constants, which is too slow to compare for each message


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
    """Those of one server whose ``init`` has returned. The core calls ``check`` before it settles the state."""

    __slots__ = ("_values", "used")

    def __init__(self, server: Any, names: tuple[str, ...]) -> None:
        self._values = {name: _value_of(server, name) for name in names}
        self.used: set[ClassContainer] = set()  # since the last check

    def check(self, server: Any) -> None:
        """Raise UsageError if one of the attributes has got a value that would be lost."""
        attributes = vars(server)
        for name in [name for name, before in self._values.items() if attributes.get(name, before) is not before]:
            before, value = self._values[name], attributes[name]
            if not (_looks_saved(before) and _looks_saved(value)):
                del self._values[name]  # it holds a client or the like, and may be None when that is closed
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
