"""The fields of a durable class: which attributes are saved, their defaults, and how a server gets them back.

    class Donor(zc.GenServer, durable="donors"):     # "donors" is its *kind*: its name in the store
        total: int = 0                               # a *field*: all fields are saved together, as the *state*
        gifts: zc.Log[Gift]                          # a *collection*: its items are rows of their own
        currency: ClassVar[str] = "AED"              # not saved

A state is an encoded dict. Its entries that are not fields of the class are the *extra fields*. There are two sorts:

- Entries of features such as alarms and jobs. Their names contain a dot, as in ``zc.jobs``.
- *Unknown attributes*, which another release of the class has saved. They are written back unchanged, so two releases
  can run side by side, until a ``code_change`` that names them has run. Each is logged once.
"""

import ast
import copy
import dataclasses
import inspect
import logging
import re
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.durable.state.state_format import decode_entries, encode_state
from zmqcluster.errors import ConfigError, DecodeError, EncodeError, StateNotEncodable, StateTooLarge, UsageError
from zmqcluster.native.annotations import annotations_of
from zmqcluster.native.codec import encode_stored
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.reachable_code import mentioned_names
from zmqcluster.native.shapes.library_shape import EMPTY_WHEN_CALLED
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.server.durability import OF_HANDLES
from zmqcluster.runtime.process import is_duration
from zmqcluster.support.constants import STATE_BYTES_MAX

log = logging.getLogger("zmqcluster.durable")

IMMUTABLE = (type(None), bool, int, float, str, bytes)
EXT_8, EXT_32 = 0xC7, 0xC9  # the first byte of an encoded value that is no number, text, list or dict
HIDDEN_DEFAULTS = "_hidden_defaults"  # class attribute: the defaults that were removed to uncover a class method
UNKNOWN_COLLECTION = re.compile(r"\b(Log|Table)\[")
NOT_SAVED = ". If it is no state, such as a client, remove `{}: ...` from the body of the class, and set it in init"
NOT_IMPORTED = ". If it is a Log or a Table of zmqcluster, import that class also outside of `if TYPE_CHECKING`"

Factory = Callable[[], Any]

_classes: dict[str, str] = {}  # the wire name of the class of each kind


def claim_kind(kind: object, cls: type[Any]) -> None:
    """Reserve a name in the store for ``cls``. Raises ConfigError if it is invalid, or another class has it."""
    if not isinstance(kind, str) or not kind:
        raise ConfigError(f"durable={kind!r}: it is the name of {cls.__qualname__} in the store, a non-empty string")
    owner = _classes.setdefault(kind, wire_name(cls))
    if owner != wire_name(cls):
        raise ConfigError(f"durable={kind!r} is the name of {owner} in the store: {cls.__qualname__} needs another")


class DurableFields:
    """The fields and the settings of one durable class.

    Attributes:
        names: the fields.
        collections: the descriptors of its Logs and Tables, by name. They are not among ``names``.
        indexes, indexed_names: the definitions of its indexes, and the fields that they read. A subclass sets them.
        unannotated: its public class attributes without an annotation, which are not saved. A subclass sets them.
        has_init: whether the class has an ``init`` of its own, or the ``initial`` of a state machine.
        defaults, factories: for each field that has a default, its value or the function that makes it.
        first_state: the state of a new server; empty unless each field has a fixed default.
    """

    __slots__ = (
        "_has_mutable_defaults",
        "_has_warned_of_size",
        "_reported_names",
        "cls",
        "collections",
        "defaults",
        "encode",
        "factories",
        "first_state",
        "forget_after_s",
        "has_init",
        "has_jobs",
        "indexed_names",
        "indexes",
        "kind",
        "names",
        "names_set",
        "roll_back_refusals",
        "sleep_after_s",
        "unannotated",
        "version",
    )

    def __init__(
        self, cls: type[Any], kind: str, names: tuple[str, ...], has_init: bool, collections: Mapping[str, Any]
    ) -> None:
        self.cls = cls
        self.kind = kind
        self.names = names
        self.names_set = frozenset(names)
        self.collections = collections
        self.indexes: tuple[Any, ...] = ()
        self.indexed_names: tuple[str, ...] = ()
        self.unannotated: tuple[str, ...] = ()
        self.encode = encode_state  # the core calls it after each handler
        self.has_init = has_init
        self.has_jobs: bool = getattr(cls, "_has_jobs", False)
        self.forget_after_s = _forget_after_s(cls, (*names, *collections))
        self.roll_back_refusals = _roll_back_refusals(cls, names)
        self.defaults, self.factories = _take_defaults(cls, names)
        _check_once_window(cls, self.defaults)
        self._has_mutable_defaults = any(type(value) not in IMMUTABLE for value in self.defaults.values())
        self.first_state = self._encoded_defaults() if len(self.defaults) == len(names) else b""
        self.version = _version(cls)
        self.sleep_after_s = _sleep_after_s(cls)
        self._has_warned_of_size = False
        self._reported_names: set[str] = set()  # the unknown attributes that were logged

    def _encoded_defaults(self) -> bytes:
        extra_fields: dict[str, Any] = {}
        for name, attribute in self.collections.items():
            attribute.cls._create(extra_fields, name)  # adds the entry of an empty collection
        try:
            return self.encode({**extra_fields, **self.defaults})
        except EncodeError as error:
            raise self.problem(self.defaults, error) from None

    # --- loading

    def set_defaults(self, server: Any) -> None:
        """Give a server the default of each field that it does not have. A mutable default is copied."""
        defaults = self._copied_defaults() if self._has_mutable_defaults else self.defaults
        attributes = vars(server)
        # They are assigned one by one, because after ``update`` a server no longer shares its dict's keys with others.
        for name, default in defaults.items():
            if name not in attributes:
                attributes[name] = default
        for name, factory in self.factories.items():
            if name not in attributes:
                attributes[name] = factory()

    def _copied_defaults(self) -> dict[str, Any]:
        """Most mutable defaults are empty, and ``deepcopy`` is slow."""
        copies = {}
        for name, default in self.defaults.items():
            is_empty = type(default) in (list, dict, set) and not default
            copies[name] = default.copy() if is_empty else copy.deepcopy(default)
        return copies

    def load(self, server: Any, state: bytes, key: str = "") -> dict[str, Any]:
        """Set the fields to what was saved, and new ones to their defaults. Return the extra fields.

        Raises:
            DecodeError: the saved value of a field, or of a feature, does not fit the classes of this program.
        """
        saved = decode_entries(state)
        for name, value in saved.items():
            if type(value) is Undecoded and value.error is not None:
                is_needed = name in self.names_set or "." in name  # an unknown attribute can stay undecoded
                if is_needed:
                    place = f"{self.cls.__qualname__}.{name} of {self.kind} {key!r}"
                    problem = f"{value.error.problem}, in {place}, whose state stays as it is"
                    raise DecodeError(value.error.offset, problem)
        attributes = vars(server)
        is_complete = True
        for name in self.names:
            if name in saved:
                attributes[name] = saved.pop(name)  # one by one, as in ``set_defaults``
            else:
                is_complete = False
        if not is_complete:
            self.set_defaults(server)
        return dict(saved.items()) if saved else {}  # ``copy`` would keep the memory of the removed fields

    def unchanged(self, server: Any, extra_fields: dict[str, Any], state: bytes) -> bytes:
        """Return the bytes that count as "not changed" for a server that has just loaded ``state``.

        The same values may be encoded differently if another release of a class, or of this package, has saved them.
        This returns the present encoding then, so that a call that only reads causes no write. If the load has added
        a value, such as the random default of a new field, it returns ``state``, so that the value is saved.
        """
        has_only_plain_values = EXT_8 not in state and EXT_32 not in state
        if has_only_plain_values:
            return state
        values = {name: vars(server)[name] for name in self.names if name in vars(server)}
        encoded = self.encode({**extra_fields, **values})
        if encoded == state:
            return state
        saved_extra_fields = decode_entries(state)
        saved_values = {name: saved_extra_fields.pop(name) for name in self.names if name in saved_extra_fields}
        has_same_values = self.encode({**saved_extra_fields, **saved_values}) == encoded
        return encoded if has_same_values else state

    # --- unknown attributes

    def restore_unknown(self, server: Any, extra_fields: dict[str, Any]) -> None:
        """Give a server that has just got this class the saved values of fields that its old class did not know."""
        known = self.names_set & extra_fields.keys()
        vars(server).update({name: decode(encode(extra_fields[name])) for name in known - vars(server).keys()})

    def warn_of_unknown(self, saved_names: Iterable[str], key: str) -> None:
        """Log each unknown attribute among the names of extra fields and of saved collections, once for the class."""
        for name in saved_names:
            is_unknown = "." not in name and name not in self.collections
            if is_unknown and name not in self._reported_names:
                self._reported_names.add(name)
                log.warning(
                    "%s %r has the saved attribute %r, which %s does not know; it stays in the store. If it was "
                    "renamed or removed, raise the version of the class, and copy or delete self.%s in code_change",
                    *(self.kind, key, name, self.cls.__qualname__, name),
                )

    # --- saving

    def problem(self, attributes: dict[str, Any], error: Exception) -> Exception:
        """Return an error that names the field, in place of the ``error`` with which a state could not be encoded."""
        if not isinstance(error, EncodeError):
            missing = next(name for name in self.names if name not in attributes)
            hints = " ".join(str(annotations_of(each).get(missing)) for each in self.cls.__mro__)
            advice = NOT_IMPORTED if UNKNOWN_COLLECTION.search(hints) else ""
            return UsageError(f"{self.cls.__qualname__}.{missing} has no value: give it one, or a default{advice}")
        for name in self.names:
            try:
                encode_stored(attributes.get(name))
            except EncodeError as of_field:
                path = of_field.path.replace("message", f"{self.cls.__qualname__}.{name}", 1)
                is_whole_value = of_field.path == "message" and "cannot be encoded" in of_field.problem
                advice = NOT_SAVED.format(name) if is_whole_value else ""
                return StateNotEncodable(path, of_field.problem + advice)
        # The cause is a reply stored by ``once``, or the content of a state machine's timeout.
        return StateNotEncodable(error.path, error.problem)

    def check_size(self, name: str, size_bytes: int) -> None:
        """Warn of the first large state of the class. The core calls this for each one above LARGE_STATE_BYTES.

        Raises:
            StateTooLarge: the state is not saved.
        """
        if size_bytes > STATE_BYTES_MAX:
            raise StateTooLarge(self.kind, name, size_bytes, STATE_BYTES_MAX)
        if not self._has_warned_of_size:
            self._has_warned_of_size = True
            log.warning(
                "the state of %s %r has %d bytes, which are written at each change: keep a list that grows in a "
                "zc.Log, a dict that grows in a zc.Table, and large values in files",
                *(self.kind, name, size_bytes),
            )

    # --- an ``init`` that erases what was loaded

    def encoded_fields(self, server: Any) -> dict[str, bytes]:
        """Return the encoding of each field that has a value."""
        return {name: encode(vars(server)[name]) for name in self.names if name in vars(server)}

    def check_kept(self, before: dict[str, bytes], server: Any) -> None:
        """Raise UsageError if ``init`` has set a field back to its default, or has changed a field without a default.

        ``init`` must set the latter in a new server, and the same line would erase the value at each later start.
        ``before`` are the fields before ``init``.
        """
        init = "initial" if hasattr(self.cls, "initial") else "init"  # a state machine has ``initial``
        now = self.encoded_fields(server)
        for name, encoded in before.items():
            if encoded == now.get(name) or name in self.factories:
                continue
            if name not in self.defaults:
                raise UsageError(
                    f"{self.cls.__qualname__}.{init} overwrites the saved value of {name!r}, which has no default: "
                    f"write a default beside the annotation, and set {name!r} in {init} only if each start should"
                    " change it"
                )
            if now.get(name) == encode(self.defaults[name]):
                raise UsageError(
                    f"{self.cls.__qualname__}.{init} sets {name!r} to {self.defaults[name]!r}, and another value was "
                    f"saved: write the default beside the annotation, and leave it out of {init}"
                )


async def convert(
    server: Any, extra_fields: dict[str, Any], old_version: int, changing_code: AbstractContextManager[None]
) -> None:
    """Run ``code_change`` on a state of an older version, with its unknown attributes as attributes of the server.

    Those that ``code_change`` names or deletes are removed from ``extra_fields``; the others stay saved.

    Args:
        changing_code: surrounds ``code_change``, and does the same for Logs and Tables.
    """
    attributes = vars(server)
    unknown = {name: value for name, value in extra_fields.items() if "." not in name}
    decoded = {name: decode(encode(value)) for name, value in unknown.items() if type(value) is not Undecoded}
    attributes.update(decoded)
    # A list or a dict may have become a collection. Its ``take_old_value`` takes the value, or reports its error.
    now_collections = unknown.keys() & server._durable.collections.keys()
    attributes.update((name, unknown[name]) for name in now_collections - decoded.keys())
    with changing_code:
        await server._change_code(old_version, None)
    if not unknown:
        return
    cls: Any = type(server)
    used = mentioned_names(cls, "code_change") | now_collections
    for name in unknown:
        if name in decoded:
            was_deleted = name not in vars(server)
            if name in used or was_deleted:
                del extra_fields[name]
            vars(server).pop(name, None)
        elif name in used:  # the class of its value is gone, so the code can only mean to drop it
            del extra_fields[name]


# --- the settings of a class


def _version(cls: type[Any]) -> int:
    version = getattr(cls, "version", 1)
    if type(version) is not int or version < 1:
        raise ConfigError(
            f"{cls.__qualname__}.version is an int of at least 1, not {version!r}: it is the version of the "
            "class, so an attribute of its state needs another name"
        )
    return version


def _sleep_after_s(cls: type[Any]) -> float | None:
    idle_s: float | None = getattr(cls, "sleep_after_s", None)
    if idle_s is not None and not is_duration(idle_s):
        raise ConfigError(f"{cls.__qualname__}.sleep_after_s is None or a number of seconds, not {idle_s!r}")
    return idle_s


def _forget_after_s(cls: type[Any], names: tuple[str, ...]) -> float | None:
    if "forget_after_s" in names:
        raise ConfigError(
            f"{cls.__qualname__}.forget_after_s is a setting, and cannot be a saved attribute: write it without an "
            "annotation, or give the attribute another name"
        )
    period_s: float | None = getattr(cls, "forget_after_s", None)
    if period_s is not None and not (is_duration(period_s) and period_s > 0):
        raise ConfigError(f"{cls.__qualname__}.forget_after_s is None or a number of seconds above 0, not {period_s!r}")
    return period_s


def _check_once_window(cls: type[Any], defaults: Mapping[str, Any]) -> None:
    window_s = defaults.get("once_window_s", getattr(cls, "once_window_s", 0))
    if not is_duration(window_s):
        raise ConfigError(f"{cls.__qualname__}.once_window_s is a number of seconds, not {window_s!r}")


def _roll_back_refusals(cls: type[Any], names: tuple[str, ...]) -> bool:
    setting: object = getattr(cls, "roll_back_refusals", None)
    if "roll_back_refusals" in names or not (setting is None or isinstance(setting, bool)):
        advice = "write `roll_back_refusals = True` or False, without an annotation or with ClassVar"
        raise ConfigError(f"{cls.__qualname__}.roll_back_refusals is a setting of the class: {advice}")
    return setting is not False


# --- defaults


def _take_defaults(cls: type[Any], names: tuple[str, ...]) -> tuple[dict[str, Any], dict[str, Factory]]:
    """Return the fixed defaults of these fields, and the factories of ``field(default_factory=...)``.

    Raises:
        ConfigError: a field has the name of a callback.
    """
    written = _written_defaults(cls, names)
    for name in names:
        _uncover_method(cls, name, written)
    defaults: dict[str, Any] = {}
    factories: dict[str, Factory] = {}
    for name, default in written.items():
        factory, value = _factory_and_value(default)
        if factory is None:
            if value is not dataclasses.MISSING:
                defaults[name] = value
        elif factory in EMPTY_WHEN_CALLED:  # such as ``list``, whose result is always the same
            defaults[name] = factory()
        else:
            factories[name] = factory
    return defaults, factories


def _is_base_class(cls: type[Any]) -> bool:
    """Return whether a class is one of this package, such as GenServer, and not one of the program."""
    return cls.__module__.startswith("zmqcluster.otp.")


def _written_defaults(cls: type[Any], names: tuple[str, ...]) -> dict[str, Any]:
    """Return what the program has assigned to these names in the body of the class, or of a parent."""
    written = {}
    for name in names:
        for each in cls.__mro__:
            hidden = vars(each).get(HIDDEN_DEFAULTS, {})
            if name in hidden:
                written[name] = hidden[name]
                break
            if name in vars(each) and not _is_base_class(each):
                written[name] = getattr(each, name)
                break
    return written


def _uncover_method(cls: type[Any], name: str, written: dict[str, Any]) -> None:
    """Remove a default that hides a class method such as ``start``: a server has the field, and the class the method.

    Raises:
        ConfigError: the field would hide a method that is called on the server itself.
    """
    inherited = next((vars(each)[name] for each in cls.__mro__ if _is_base_class(each) and name in vars(each)), None)
    if isinstance(inherited, classmethod) and name in written:
        hidden = {**vars(cls).get(HIDDEN_DEFAULTS, {}), name: written[name]}  # subclasses inherit the default
        setattr(cls, HIDDEN_DEFAULTS, hidden)
        setattr(cls, name, inherited)
    elif inspect.isfunction(inherited) and name not in OF_HANDLES:
        raise ConfigError(
            f"{cls.__qualname__}.{name} cannot be an attribute: {name}() is a method of every such server. "
            f"Give the attribute another name, such as {name}_"
        )


def _factory_and_value(default: Any) -> tuple[Factory | None, Any]:
    """Unwrap a ``field()`` of dataclasses or a ``Field()`` of pydantic. The value is MISSING if there is none."""
    if isinstance(default, dataclasses.Field):
        factory = None if default.default_factory is dataclasses.MISSING else default.default_factory
        return factory, default.default
    if type(default).__module__ == "pydantic.fields":
        value = dataclasses.MISSING if default.is_required() else default.default
        return default.default_factory, value
    return None, default


# --- annotations that look like fields


def check_annotations_in_init(cls: type[Any], names: Container[str]) -> None:
    """Raise ConfigError for a ``self.items: list = []`` in ``init`` or ``initial`` that is public and not in ``names``.

    The line looks like a field, but Python drops such an annotation, so the attribute would not be saved.
    """
    for owner in cls.__mro__:
        if _is_base_class(owner):
            continue
        for method in ("init", "initial"):
            for name, annotation in _annotated_attributes(vars(owner).get(method)):
                if name not in names and not name.startswith("_"):
                    raise ConfigError(
                        f"{owner.__qualname__}.{method} annotates self.{name}, which would not be saved. To save it, "
                        f"write `{name}: {annotation} = ...` in the body of {cls.__qualname__}, and not in {method}. "
                        f"If it should not be saved, write `self.{name} = ...` or `self._{name}: {annotation} = ...`"
                    )


def _annotated_attributes(function: Any) -> Iterator[tuple[str, str]]:
    """Yield name and annotation of each ``self.name: annotation``; nothing without source, as in ``python -c``."""
    try:
        source = inspect.getsource(function)
        is_indented = source[0].isspace()
        tree = ast.parse(f"if True:\n{source}" if is_indented else source)
        names_of_self = inspect.unwrap(function).__code__.co_varnames[:1]
    except (OSError, TypeError, SyntaxError, AttributeError):
        return
    nodes: list[ast.AST] = [tree]
    for node in nodes:
        if not isinstance(node, ast.ClassDef):  # the methods of a local class have another ``self``
            nodes += ast.iter_child_nodes(node)
        if not isinstance(node, ast.AnnAssign) or not isinstance(node.target, ast.Attribute):
            continue
        if ast.unparse(node.target.value) in names_of_self:
            yield node.target.attr, ast.unparse(node.annotation)
