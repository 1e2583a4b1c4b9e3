"""Shape: how the values of one class of a program are taken apart and put together again, by the names of their fields.

A value is put together without its constructor, so validation that changes or refuses it does not run a second time.
Only if the value lacks something that the class's own code derives, that code runs, on copies; then the fields that
were sent replace what it has made of them.

Names in a note: ``x`` is a field, ``.x`` another attribute, and ``#x`` a fact about the value.
"""

import copy
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from zmqcluster.errors import DecodeError, EncodeError
from zmqcluster.native.newer_types import is_fingerprinting, without_buffers
from zmqcluster.native.notes import DETAIL, ESSENTIAL, LAYOUT, Undecoded, warn_once

MISSING: Final[Any] = object()
PARTIAL = "#partial"  # an attribute was left out, because it cannot be encoded
EXCLUDED = "#excluded"  # the fields that the class leaves out when it is exported, which the gateway does too
STRUCT_TAG = "#tag"  # a dict with the tag of a Struct, which the gateway adds to its fields
OPTIONAL_DEPTH_MAX = 4  # of attributes that may be left out, within each other: more are a cycle, as of parent links
REPORTED_MAX = 100  # attributes of one class that the log names as left out
IMMUTABLE = frozenset((type(None), bool, int, float, str, bytes))
SIMPLE_TYPES = {"str": (str,), "bytes": (bytes,), "bool": (bool, int), "int": (int, float), "float": (int, float)}

EncodePart = Callable[[object, int], bytes]  # a part and its depth

_nesting = threading.local()


class FieldError(ValueError):
    """The fields of a value do not fit its class. The text names both, and shows no value."""


class _Cycle(Exception):
    """Attributes that may be left out lead to ever more of them: the outermost one is left out."""


def is_partial(encoded: bytes) -> bool:
    """Whether an attribute may have been left out of an encoded value."""
    return b"\xa8#partial\xc3" in encoded


def is_in_optional_part() -> bool:
    """Whether this thread is encoding an attribute that may be left out."""
    return getattr(_nesting, "level", 0) > 0


def excluded_pairs(fields: dict[str, Any]) -> tuple[object, ...]:
    """Return the ``bus_pairs`` of a class with these fields of pydantic."""
    names = [name for name, field in fields.items() if field.exclude]
    return (EXCLUDED, names) if names else ()


def not_set(name: str) -> EncodeError:
    return EncodeError("message", f"its field {name!r} is not set")


class Shape:
    """Base of shapes.

    Args:
        names: of the fields that are sent by position.
    """

    is_newer = False  # release 0.4.0 cannot encode this kind of class: see newer_types.py
    has_hooks = False  # whether the class has code that runs when a value is made
    derived_names: frozenset[str] = frozenset()  # attributes which that code may set
    # Not None: the codec reads and sets the fields itself, of a value whose __dict__ has this many entries (-1: none).
    plain_size: int | None = None
    # Not None: no code of the class runs when such a value is made, filled, read or dropped. Each field then has a
    # place, which is the descriptor of its slot, or else its name.
    places: tuple[object, ...] | None = None
    is_plain_model = False  # the codec reads the fields from __dict__, and the note depends only on which were set
    # Further pairs of the note, only on a Bus: what is saved, and the hashes of arguments, must not change.
    bus_pairs: tuple[object, ...] = ()
    # ``numpy.empty`` in the shape of arrays. The codec makes most arrays itself, and passes a bytearray for the others.
    new_array: Callable[..., Any] | None = None

    def __init__(self, cls: type[Any], names: tuple[str, ...], all_names: Iterable[str] = ()) -> None:
        self.cls: Any = cls
        self.names = names
        self.all_names = frozenset((*names, *all_names))
        self.rank = ESSENTIAL  # the lowest of its notes
        self.kept: dict[int, dict[str, object]] = {}  # by the id of a value: its fields that this class does not have
        self._reported: set[str] = set()

    def make_notes_optional(self) -> None:
        """Values of this class can be read without their notes."""
        self.rank = DETAIL if self.has_hooks else LAYOUT

    # --- what a subclass knows of its kind of classes

    def values(self, value: Any) -> Sequence[object]:
        """Return the fields of ``names``. Raises EncodeError."""
        values = [getattr(value, name, MISSING) for name in self.names]
        for name, part in zip(self.names, values, strict=True):
            if part is MISSING:
                raise not_set(name)
        return values

    def further(self, value: Any) -> tuple[dict[str, object], dict[str, object]]:
        """Return what else ``value`` has: the parts that must be sent, and those that are if they can be encoded."""
        return {}, {}

    def is_default(self, name: str, part: object) -> bool:
        """Whether a receiver that lacks this further part makes an equal one."""
        return False

    def has_default(self, name: str) -> bool:
        """Whether a value can be made without this field."""
        return False

    def annotation(self, name: str) -> object:
        return None

    def takes_unknown(self) -> bool:
        """Whether values may have fields that the class does not name."""
        return False

    def assemble(self, fields: dict[str, Any], others: dict[str, Any], must_derive: bool) -> Any:
        """Return a value with these fields. ``others`` are the attributes and facts, with their prefixes."""
        raise NotImplementedError

    # --- encoding

    def parts(self, value: Any) -> dict[str, object]:
        """Return the parts without which ``value`` cannot be sent, by name."""
        return {**dict(zip(self.names, self.values(value), strict=True)), **self.further(value)[0]}

    def pairs(self, value: Any, encode_part: EncodePart, depth: int) -> tuple[int, list[object]]:
        """Return the rank of the note of ``value``, and what follows the names in it."""
        required, optional = self.further(value)
        kept = self.kept.get(id(value))
        if not (required or optional or kept):
            return self.rank, []
        is_layout = not (required or kept) and all(self.is_default(name, part) for name, part in optional.items())
        found = {**required, **(kept or {})}
        for name, part in optional.items():
            try:
                found[name] = _encoded(part, encode_part, depth)
            except EncodeError as error:
                found[PARTIAL] = True
                self._report_left_out(name, error.problem)
        return max(self.rank, LAYOUT if is_layout else DETAIL), [each for pair in found.items() for each in pair]

    def _report_left_out(self, name: str, problem: str) -> None:
        """Warn once that an optional part is not encoded."""
        if name in self._reported or len(self._reported) >= REPORTED_MAX:
            return
        if is_fingerprinting():  # nothing is sent or saved
            return
        if name.startswith(".") and name[1:] in self.derived_names:  # such as a lock, which the receiver makes again
            return
        self._reported.add(name)
        warn_once(f"{self._place(name)} is left out when its object is saved or sent to another node: {problem}")

    def _place(self, name: str) -> str:
        escaped = repr(name.removeprefix("."))[1:-1]  # it may come from a peer
        return f"{self.cls.__qualname__}.{escaped:.80}"

    # --- decoding

    def by_name(self, found: dict[str, Any]) -> Any:
        """Return the value with these parts.

        Raises:
            DecodeError: a field could not be decoded. FieldError: one is missing.
        """
        fields: dict[str, Any] = {}
        others: dict[str, Any] = {}
        unknown: dict[str, Any] = {}
        for name, part in found.items():
            if name in self.all_names:
                if type(part) is Undecoded:
                    self._check_optional(name, part)
                    self._report_undecoded(name, part)
                    others[PARTIAL] = True
                else:
                    fields[name] = part
            elif name[:1] in (".", "#"):
                if type(part) is Undecoded:
                    self._report_undecoded(name, part)
                    others[PARTIAL] = True
                else:
                    others[name] = part
            else:
                (fields if self.takes_unknown() and type(part) is not Undecoded else unknown)[name] = part
        is_complete = self._check_missing(fields)
        must_derive = self.has_hooks and (
            not is_complete
            or PARTIAL in others
            or any(name not in fields and f".{name}" not in others for name in self.derived_names)
        )
        value = self.assemble(fields, others, must_derive)
        if unknown:
            self._keep(value, unknown)
        return value

    def by_position(self, values: Sequence[Any]) -> Any:
        """Return the value with these fields, which may lack the last ones. Raises FieldError if they do not fit."""
        fields = dict(zip(self.names, values, strict=False))
        self._check_missing(fields)
        if len(values) < len(self.names):
            self._check_types(fields)
            warn_once(
                f"a {self.cls.__qualname__} without the names of its fields has only {len(values)} of them, which are "
                f"read as the first ones: {', '.join(self.names[len(values) :])} must be the new fields"
            )
        return self.assemble(fields, {}, self.has_hooks)

    def derive(self, run: Callable[[dict[str, Any]], object], fields: dict[str, Any]) -> None:
        """Let ``run`` call the class's code with copies of the fields. If it refuses them, they still count."""
        try:
            run({name: part if type(part) in IMMUTABLE else copy.deepcopy(part) for name, part in fields.items()})
        except Exception as error:
            if lacking := ", ".join(sorted(self.derived_names - fields.keys())):
                warn_once(
                    f"{self.cls.__qualname__} raised {type(error).__name__} while it derived {lacking} for a value "
                    "that was sent or saved: the value has its fields, and may lack these attributes"
                )

    def missing(self, name: str) -> FieldError:
        return FieldError(f"{self.cls.__qualname__}.{name} is missing, and has no default: give the field one")

    def _check_missing(self, fields: dict[str, Any]) -> bool:
        """Return whether no field is missing. Raises FieldError for one without a default."""
        if self.all_names <= fields.keys():
            return True
        for name in sorted(self.all_names - fields.keys()):
            if not self.has_default(name):
                raise self.missing(name)
        return False

    def _check_optional(self, name: str, part: Undecoded) -> None:
        assert part.error is not None
        if name in self.names or not self.has_default(name):
            raise DecodeError(part.error.offset, f"{part.error.problem}, in {self.cls.__qualname__}.{name}")

    def _report_undecoded(self, name: str, part: Undecoded) -> None:
        assert part.error is not None
        problem = part.error.problem
        warn_once(f"{self._place(name)} of a sent or saved value cannot be decoded, and is left out: {problem:.300}")

    def _check_types(self, fields: dict[str, Any]) -> None:
        """Raise FieldError if the types show that a new field is not the last one."""
        for name, part in fields.items():
            hint = self.annotation(name)
            expected = SIMPLE_TYPES.get(hint if isinstance(hint, str) else getattr(hint, "__name__", ""))
            if expected is not None and part is not None and not isinstance(part, expected):
                raise FieldError(
                    f"{self.cls.__qualname__}.{name} would be a {type(part).__name__}: this value has no names of "
                    "fields, so new fields must be the last ones of the class"
                )

    def _keep(self, value: Any, unknown: dict[str, object]) -> None:
        """Remember fields that another release of the class has, and encode them with ``value`` again."""
        try:
            weakref.finalize(value, self.kept.pop, id(value), None).atexit = False
        except TypeError:  # a tuple, or a class with slots
            fate = "it is dropped"
        else:
            self.kept[id(value)] = unknown
            fate = "it stays with that object, but not with a copy of it"
        for name in unknown:
            warn_once(f"{self.cls.__qualname__} has no field {name!r:.80}, which a sent or saved value has: {fate}")


def _encoded(part: object, encode_part: EncodePart, depth: int) -> object:
    """Return ``part``, or its bytes. Raises EncodeError if it is to be left out."""
    if type(part) in IMMUTABLE and type(part) is not str:
        return part
    level: int = getattr(_nesting, "level", 0)
    if level >= OPTIONAL_DEPTH_MAX:
        raise _Cycle
    _nesting.level = level + 1
    try:
        if is_fingerprinting():
            return Undecoded(without_buffers(encode_part, part, depth))
        return Undecoded(encode_part(part, depth))
    except _Cycle:
        if level:
            raise
        problem = f"it is part of a cycle, or of more than {OPTIONAL_DEPTH_MAX} such attributes within each other"
        raise EncodeError("message", problem) from None
    finally:
        _nesting.level = level
