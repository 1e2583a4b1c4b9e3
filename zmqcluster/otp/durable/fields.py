"""Fields of a durable server class: its annotated attributes, which are saved together.

    class Donor(zc.GenServer, durable="donors"):
        total: int = 0                       # a field
        gifts: zc.Log[Gift]                  # a collection: its items are rows, see rows/
        currency: ClassVar[str] = "AED"      # not a field

The state of a server is a dict of them, see state_format.py. Fields that the class does not know, because another
release wrote them, are kept and written back, so two releases of a program can run side by side.
"""

from __future__ import annotations

import copy
import logging
import re
from typing import Any, ClassVar, get_origin

from zmqcluster.constants import STATE_BYTES_MAX
from zmqcluster.core import decode, encode
from zmqcluster.errors import ConfigError, DecodeError, EncodeError, StateNotEncodable, StateTooLarge, UsageError
from zmqcluster.native.annotations import Scope, annotations_of, named_by, scope_of
from zmqcluster.native.declarations import declare
from zmqcluster.native.notes import Undecoded
from zmqcluster.native.wire_names import wire_name
from zmqcluster.otp.durable.field_defaults import take_defaults
from zmqcluster.otp.durable.indexes.definition import Hints
from zmqcluster.otp.durable.indexes.index import Index, indexes_in, install_indexes
from zmqcluster.otp.durable.rows.declarations import CollectionAttribute, install_collections
from zmqcluster.otp.durable.state_format import decode_entries, encode_state
from zmqcluster.otp.server.near_misses import DURABLE_SETTINGS, SETTINGS
from zmqcluster.runtime.process import is_duration

__all__ = ["IMMUTABLE", "DurableFields", "durable_fields"]

log = logging.getLogger("zmqcluster.durable")

IMMUTABLE = (type(None), bool, int, float, str, bytes)
CLASS_VARIABLE = re.compile(r"(\w+\.)?ClassVar\b")  # an annotation that is text
NOT_SAVED = ". If it is no state, such as a client, remove `{}: ...` from the body of the class, and set it in init"
UNKNOWN_COLLECTION = re.compile(r"\b(Log|Table)\[")
NOT_IMPORTED = ". If it is a Log or a Table of zmqcluster, import that class also outside of `if TYPE_CHECKING`"
_classes: dict[str, str] = {}  # name in the store -> wire name of the class


def durable_fields(cls: type[Any], kind: str | None, base: type[Any], local: Scope) -> DurableFields | None:
    """Return the fields of a server class that was defined with ``durable=kind``; None: its state is not saved.

    The classes that their annotations name are declared. ``local`` are the names around the definition of the class.

    Raises:
        ConfigError: the class has nothing to save, or its name in the store is missing or taken.
    """
    hints = _annotations(cls, base, local)
    collections = install_collections(cls, hints, is_durable=kind is not None)
    if kind is None:
        parent = next((each for each in cls.__mro__[1:] if getattr(each, "_durable", None) is not None), None)
        if parent is not None:
            raise ConfigError(
                f"{cls.__qualname__} has a durable parent, and needs a name of its own in the store: "
                f'class {cls.__name__}({parent.__name__}, durable="...")'
            )
        return None
    if not isinstance(kind, str) or not kind:
        raise ConfigError(f"durable={kind!r}: it is the name of {cls.__qualname__} in the store, a non-empty string")
    if _classes.setdefault(kind, wire_name(cls)) != wire_name(cls):
        raise ConfigError(
            f"durable={kind!r} is the name of {_classes[kind]} in the store: {cls.__qualname__} needs another"
        )
    has_init = hasattr(cls, "initial") or cls.init is not base.init
    for each in cls.__mro__:
        if each not in base.__mro__:
            declare(each, local, tuple(hints))
    for name in indexes_in(cls).keys() & hints.keys():
        if Index not in named_by(*hints.pop(name)):
            raise ConfigError(f"{cls.__qualname__}.{name} is an attribute and an Index: name the index by_{name}")
    if not (hints or collections or cls._has_jobs or _has_only_alarms(cls, base)):
        raise ConfigError(
            f"{cls.__qualname__} is durable and has nothing to save: annotate its state, as in `total: int = 0`"
        )
    return DurableFields(cls, kind, hints, has_init, collections)


def _has_only_alarms(cls: type[Any], base: type[Any]) -> bool:
    """Whether the class handles alarms, and has nothing like ``total = 0``, which probably lacks its annotation."""
    own = [item for each in cls.__mro__ if each not in base.__mro__ for item in vars(each).items()]
    variables = {name for name, value in own if name[:1].islower() and not hasattr(value, "__get__")}
    return cls.handle_info is not base.handle_info and variables <= {*SETTINGS, *DURABLE_SETTINGS}


def _annotations(cls: type[Any], base: type[Any], local: Scope) -> dict[str, tuple[Any, Scope]]:
    """Return the annotations of ``cls`` and its parents, except ``base`` and its parents, each with its scope."""
    classes = [each for each in reversed(cls.__mro__) if each not in base.__mro__]
    found = {name: (hint, scope_of(each, local)) for each in classes for name, hint in annotations_of(each).items()}
    return {name: (hint, scope) for name, (hint, scope) in found.items() if not _is_class_variable(hint)}


def _is_class_variable(hint: Any) -> bool:
    text = getattr(hint, "__forward_arg__", hint)  # from Python 3.14 on a ForwardRef stands for unknown names
    if isinstance(text, str):
        return CLASS_VARIABLE.match(text) is not None
    return hint is ClassVar or get_origin(hint) is ClassVar


def _forget_after_s(cls: type[Any], names: tuple[str, ...]) -> float | None:
    """Return the setting. A class of an earlier release may have a field of this name, which deletes nothing."""
    if "forget_after_s" in names:
        text = "%s.forget_after_s is a saved attribute, so nothing is forgotten. The setting is `forget_after_s = ...`"
        log.warning(text + ", without an annotation or with ClassVar", cls.__qualname__)
        return None
    period_s: float | None = getattr(cls, "forget_after_s", None)
    if period_s is not None and not (is_duration(period_s) and period_s > 0):
        raise ConfigError(f"{cls.__qualname__}.forget_after_s is None or a number of seconds above 0, not {period_s!r}")
    return period_s


def _roll_back_refusals(cls: type[Any], names: tuple[str, ...]) -> bool | None:
    setting: object = getattr(cls, "roll_back_refusals", None)
    if "roll_back_refusals" in names or not (setting is None or isinstance(setting, bool)):
        advice = "write `roll_back_refusals = True` or False, without an annotation or with ClassVar"
        raise ConfigError(f"{cls.__qualname__}.roll_back_refusals is a setting of the class: {advice}")
    return setting


def _has_extensions(state: bytes) -> bool:
    """Whether the state may have more than numbers, texts, lists and dicts."""
    return 0xC7 in state or 0xC9 in state


class DurableFields:
    """The fields of one class.

    Args:
        cls: a server class with the name ``kind`` in the store.
        has_init: whether the class has an ``init`` of its own, or the ``initial`` of a state machine.
        collections: its Logs and Tables, which are not among ``names``.
    """

    __slots__ = (
        *("cls", "defaults", "encode", "factories", "first_state", "has_init", "has_mutable_defaults", "has_warned"),
        *("collections", "has_jobs", "kind", "names", "names_set", "reported_names", "sleep_after_s", "version"),
        *("forget_after_s", "indexed_names", "indexes", "roll_back_refusals"),
    )

    def __init__(
        self,
        cls: type[Any],
        kind: str,
        hints: Hints,
        has_init: bool,
        collections: dict[str, CollectionAttribute],
    ) -> None:
        self.collections = collections
        self.cls = cls
        self.kind = kind
        self.encode = encode_state
        names = self.names = tuple(name for name in hints if name not in collections)
        self.names_set = frozenset(names)
        self.has_init = has_init
        self.has_jobs: bool = getattr(cls, "_has_jobs", False)
        self.version: int = getattr(cls, "version", 1)
        self.sleep_after_s: float | None = getattr(cls, "sleep_after_s", None)
        self.forget_after_s = _forget_after_s(cls, (*names, *collections))
        self.roll_back_refusals = _roll_back_refusals(cls, names)
        self.defaults, self.factories = take_defaults(cls, names)
        self.has_mutable_defaults = any(type(value) not in IMMUTABLE for value in self.defaults.values())
        self.first_state = self._encoded_defaults() if len(self.defaults) == len(names) else b""
        self.has_warned = False
        self.reported_names: set[str] = set()  # see unknown_attributes.py
        if type(self.version) is not int or self.version < 1:
            raise ConfigError(
                f"{cls.__qualname__}.version is an int of at least 1, not {self.version!r}: it is the version of the "
                "class, so an attribute of its state needs another name"
            )
        if self.sleep_after_s is not None and not is_duration(self.sleep_after_s):
            raise ConfigError(
                f"{cls.__qualname__}.sleep_after_s is None or a number of seconds, not {self.sleep_after_s!r}"
            )
        self.indexes = install_indexes(self, hints)
        self.indexed_names = tuple(dict.fromkeys(name for index in self.indexes for name in index.names))

    def _encoded_defaults(self) -> bytes:
        heads: dict[str, Any] = {}
        for name, attribute in self.collections.items():
            attribute.cls._create(heads, name)
        try:
            return self.encode({**heads, **self.defaults})
        except EncodeError as error:
            raise self.problem(self.defaults, error) from None

    def set_defaults(self, server: Any) -> None:
        """Give a server the defaults of fields that it does not have. A mutable one is copied."""
        defaults = copy.deepcopy(self.defaults) if self.has_mutable_defaults else self.defaults
        attributes = vars(server)
        for name, default in defaults.items():
            if name not in attributes:
                attributes[name] = default  # ``update`` would give each server a table of keys of its own
        for name, factory in self.factories.items():
            if name not in attributes:
                attributes[name] = factory()

    def load(self, server: Any, state: bytes, key: str = "") -> dict[str, Any]:
        """Set the fields to what was saved, new ones to their defaults; return the other entries.

        Raises:
            DecodeError: the saved value of a field does not fit the classes of this program.
        """
        saved = decode_entries(state)
        for name, value in saved.items():
            if type(value) is Undecoded and value.error is not None and (name in self.names_set or "." in name):
                place = f"{self.cls.__qualname__}.{name} of {self.kind} {key!r}"
                raise DecodeError(value.error.offset, f"{value.error.problem}, in {place}, whose state stays as it is")
        attributes, is_complete = vars(server), True
        for name in self.names:
            if name in saved:
                attributes[name] = saved.pop(name)  # see ``set_defaults``
            else:
                is_complete = False
        if not is_complete:
            self.set_defaults(server)
        return dict(saved.items()) if saved else {}  # a plain copy would be larger

    def unchanged(self, server: Any, extra_fields: dict[str, Any], state: bytes) -> bytes:
        """Return the encoding of the state as ``load`` has left it, so that a read-only call causes no write.

        They differ from ``state`` if another release of a class, or of this package, saved it. If a new field has a
        random default, the result is ``state``, so that the default is saved.
        """
        if not _has_extensions(state):
            return state
        values = {name: vars(server)[name] for name in self.names if name in vars(server)}
        encoded = self.encode({**extra_fields, **values})
        if encoded == state:
            return state
        again = decode_entries(state)
        own = {name: again.pop(name) for name in self.names if name in again}
        return encoded if self.encode({**again, **own}) == encoded else state

    def problem(self, attributes: dict[str, Any], error: Exception) -> Exception:
        """Return the error for a state that cannot be saved; it names the field."""
        if not isinstance(error, EncodeError):
            missing = next(name for name in self.names if name not in attributes)
            hints = " ".join(str(annotations_of(each).get(missing)) for each in self.cls.__mro__)
            advice = NOT_IMPORTED if UNKNOWN_COLLECTION.search(hints) else ""
            return UsageError(f"{self.cls.__qualname__}.{missing} has no value: give it one, or a default{advice}")
        for name in self.names:
            try:
                encode(attributes.get(name))
            except EncodeError as of_field:
                path = of_field.path.replace("message", f"{self.cls.__qualname__}.{name}", 1)
                advice = NOT_SAVED if of_field.path == "message" and "cannot be encoded" in of_field.problem else ""
                return StateNotEncodable(path, of_field.problem + advice.format(name))
        # The cause is a reply stored by ``once``, or the content of a state machine's timeout.
        return StateNotEncodable(error.path, error.problem)

    def check_size(self, name: str, size_bytes: int) -> None:
        """Check a state above LARGE_STATE_BYTES: warn at the first one of the class.

        Raises:
            StateTooLarge: it is not saved.
        """
        if size_bytes > STATE_BYTES_MAX:
            raise StateTooLarge(self.kind, name, size_bytes, STATE_BYTES_MAX)
        if not self.has_warned:
            self.has_warned = True
            log.warning(
                "the state of %s %r has %d bytes, which are written at each change: keep a list that grows in a "
                "zc.Log, a dict that grows in a zc.Table, and large values in files",
                *(self.kind, name, size_bytes),
            )

    def encoded_fields(self, server: Any) -> dict[str, bytes]:
        """Return each field that has a value."""
        return {name: encode(vars(server)[name]) for name in self.names if name in vars(server)}

    def check_kept(self, before: dict[str, bytes], server: Any) -> None:
        """Raise UsageError if ``init`` has set a field back to its default. ``before`` are the fields before it."""
        init = "initial" if hasattr(self.cls, "initial") else "init"  # of a state machine
        now = self.encoded_fields(server)
        for name, default in self.defaults.items():
            if name in before and before[name] != now.get(name) == encode(default):
                saved = decode(before[name])
                raise UsageError(
                    f"{self.cls.__qualname__}.{init} sets {name!r} to {default!r}, and {saved!r:.100} was saved: "
                    f"write the default beside the annotation, and leave it out of {init}"
                )
