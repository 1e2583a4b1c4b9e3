"""IndexDefinition: an index of one class, checked against its annotations, and the bytes of the entry that it makes.

An *entry* is a *key*, by which entries are sorted and found, and the *columns*, for SQL reports. The store keeps the
``stored`` form of a definition, by which nodes compare theirs during a deploy.

Invariant: two classes with equal stored definitions give each saved state the same entry. The stored form therefore has
a *fingerprint* of the defaults, and of the version of the class, whose ``code_change`` may set any attribute.

The key is the values of the indexed attributes, one after another, in an encoding that preserves their order:

    None                  tag; it is the lowest
    bytes, str            tag | the bytes, with each zero escaped | 00
    tuple                 tag | its items | 00
    int, Decimal, bool    tag | sign | exponent, 4 bytes | digits | 00; complemented if it is negative
    UUID, date, datetime  tag | a fixed number of bytes, as in the keys of a Table
    a member of an enum   its value

Equal numbers have equal bytes, whatever their types. A long value is cut, and ends with a hash: equality stays exact.

The columns are a JSON object. Both SQLite and PostgreSQL must be able to parse each one, or a query of the view fails.
"""

import ast
import math
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import UTC, date, datetime
from decimal import Decimal
from difflib import get_close_matches
from enum import Enum
from hashlib import blake2b
from json.encoder import encode_basestring
from types import UnionType
from typing import Any, Union
from uuid import UUID
from zlib import crc32

from zmqcluster.durable.indexes.catalog import Definition
from zmqcluster.durable.rows.stored_format import (
    AFTER_ALL_KEYS,
    AWARE_TAG,
    DATE_TAG,
    ESCAPED_ZERO,
    ID_TAG,
    NAIVE_TAG,
    TERMINATOR,
    encode_table_key,
)
from zmqcluster.errors import ConfigError, StateNotEncodable, UsageError
from zmqcluster.native.annotations import Scope, named_by

Hints = Mapping[str, tuple[Any, Scope]]
MACHINE_STATE = "_state"  # the field that a StateMachine names as "state"
NO_TYPES: tuple[object, ...] = (type(None), UnionType, Union)
NO_COLUMNS = b"{}"
ORDERED = "str, int, Decimal, bool, bytes, UUID, date, datetime, enums of these, tuples of these, and None"
IN_JSON = "the types of an index, float, and lists and dicts of these"
# Pydantic's classes that only stand for another type, by the end of their names: EmailStr, AwareDatetime, PastDate.
STAND_INS: dict[str, type[Any]] = {"EmailStr": str, "Datetime": datetime, "Date": date}

VALUE_BYTES_MAX = 200
HASH_BYTES = 16
NONE, BYTES, STR, TUPLE, NUMBER = (bytes([tag]) for tag in range(1, 6))
NEGATIVE, NOUGHT, POSITIVE = (NUMBER + bytes([sign]) for sign in range(3))
COMPLEMENT = bytes(range(255, -1, -1))
EXPONENT_BIAS = 2**31
FIXED_BYTES = {NONE: 1, ID_TAG: 17, DATE_TAG: 5, NAIVE_TAG: 9, AWARE_TAG: 9}  # the lengths include the tag
# The names are stored in catalogs. A subclass stands before its base.
TYPE_NAMES: dict[type[Any], str] = {
    str: "str", bool: "bool", int: "number", Decimal: "number", datetime: "datetime", date: "date",
    UUID: "uuid", bytes: "bytes", tuple: "tuple",
}

COLUMN_TYPES = (type(None), str, int, float, Decimal, date, UUID, bytes, Enum, list, tuple, dict, frozendict)
NOT_IN_JSONB = re.compile("[\0\ud800-\udfff]")
DIGITS_MAX = 16_383  # the digits after the point that PostgreSQL's numeric can have


class IndexDefinition:
    """One index of one class.

    Attributes:
        fields: the DurableFields of the class.
        place: the class and the index, for the texts of errors.
        names: the fields that an entry depends on, those of the key first.
        sources: in their place, the fields from which the key of a ComputedIndex is computed.
    Raises:
        ConfigError: an attribute is missing, or has a type or a default that does not fit.
    """

    sources: tuple[str, ...] = ()

    def __init__(self, fields: Any, hints: Hints, name: str, attributes: Sequence[str], columns: Sequence[str]) -> None:
        self.fields = fields
        self.name = name
        self.place = f"{fields.cls.__qualname__}.{name}"
        named = {each: self._field(each) for each in (*attributes, *columns)}
        self.names = tuple(named.values())
        self._keys = [(named[each], self._types_of(named[each], hints)) for each in attributes]
        self._columns = [(field, f"{json_of(each)}:") for each, field in named.items()] if columns else []
        for each in columns:
            self._check_column(named[each], hints)
        self.stored: Definition = {
            "attributes": [[each, types] for each, (_, types) in zip(attributes, self._keys, strict=True)],
            "columns": list(columns),
            "fingerprint": self._fingerprint(),
        }

    def key_of(self, attributes: Mapping[str, Any]) -> bytes:
        """Return the key of the entry of a state. Raises StateNotEncodable."""
        key = b""
        for name, types in self._keys:
            try:
                key += encode_value(attributes.get(name), types)
            except ValueError as problem:
                raise self._misfit(name, problem) from None
        return key

    def entries_of(self, attributes: Mapping[str, Any]) -> dict[bytes, bytes]:
        """Return the one entry of a state. Raises StateNotEncodable."""
        if not self._columns:
            return {self.key_of(attributes): NO_COLUMNS}
        parts = []
        for name, label in self._columns:
            try:
                parts.append(label + json_of(attributes.get(name)))
            except ValueError as problem:
                raise self._misfit(name, problem) from None
        return {self.key_of(attributes): f"{{{','.join(parts)}}}".encode()}

    def _misfit(self, name: str, problem: ValueError) -> StateNotEncodable:
        return StateNotEncodable(f"{self.fields.cls.__qualname__}.{name} in the index {self.name}", str(problem))

    # --- when the class is defined

    def _field(self, name: str) -> str:
        """Return the field that the declaration means by ``name``."""
        names: tuple[str, ...] = self.fields.names
        if name in names:
            return name
        if name == "state" and MACHINE_STATE in names:
            return MACHINE_STATE
        if name in self.fields.collections:
            raise ConfigError(f"{self.place} names {name!r}, a Log or a Table: index a plain attribute instead")
        similar = get_close_matches(name, names, 1)
        advice = f"did you mean {similar[0]!r}?" if similar else f"these are {', '.join(names) or 'none'}"
        raise ConfigError(f"{self.place} names {name!r}, which is no annotated attribute of the class: {advice}")

    def _types_of(self, name: str, hints: Hints) -> list[str]:
        """Return which of TYPE_NAMES the values of an attribute of the key may have, by its annotation."""
        if name == MACHINE_STATE:
            return ["number", "str"]
        found: set[str] = set()
        for cls in self._classes_of(name, hints):
            value_types = [type(member.value) for member in cls] if issubclass(cls, Enum) else [cls]
            for each in value_types:
                known = type_name(each)
                if known is not None:
                    has_unknown_items = known == "tuple" and cls is not tuple  # a NamedTuple, or an enum
                    found.update(TYPE_NAMES.values() if has_unknown_items else [known])
                elif each not in NO_TYPES:
                    raise ConfigError(f"{self.place} cannot order {name!r} by {each.__qualname__}: it takes {ORDERED}")
        if found == {"tuple"}:  # the annotation does not name the types of its items
            found = set(TYPE_NAMES.values())
        return sorted(found)

    def _check_column(self, name: str, hints: Hints) -> None:
        for cls in self._classes_of(name, hints):
            if not issubclass(cls, COLUMN_TYPES) and cls not in (Any, object):
                raise ConfigError(f"{self.place} cannot have {name!r} with {cls.__name__} as a column, only {IN_JSON}")

    def _classes_of(self, name: str, hints: Hints) -> list[type[Any]]:
        """Return all classes that the annotation of an attribute names."""
        hint, scope = hints[name]
        found = [each for each in (*named_by(hint, scope), *_literal_types(hint)) if each not in NO_TYPES]
        classes = [_type_of_values(each) for each in found if isinstance(each, type)]
        if not classes or len(classes) < len(found):
            raise ConfigError(
                f"{self.place} needs the type of {name!r}, and {hint!r} is not known when the class is defined: "
                "define or import it before the class, also outside of `if TYPE_CHECKING`"
            )
        return classes

    def _fingerprint(self) -> str:
        """Return a text that changes with the defaults, and with the version of the class."""
        fields = self.fields
        try:
            self.entries_of(fields.defaults)
        except StateNotEncodable as error:
            raise ConfigError(f"the default of {error.path} does not fit: {error.problem}") from None
        defaults = [fields.defaults.get(name) for name in self.names]
        for name, default in zip(self.names, defaults, strict=True):
            if isinstance(default, datetime) and default.microsecond not in (0, datetime.max.microsecond):
                raise ConfigError(
                    f"{self.place} needs the same default of {name!r} on all nodes, and {default} looks like the time "
                    "of the import: use None, whole seconds, or dataclasses.field(default_factory=zc.now)"
                )
        return f"{fields.version}-{crc32(json_of(defaults).encode()):08x}"


def _type_of_values(cls: type[Any]) -> type[Any]:
    """Return the class that a stand-in of Pydantic stands for, or ``cls`` itself."""
    if not cls.__module__.startswith("pydantic."):
        return cls
    return next((meant for end, meant in STAND_INS.items() if cls.__name__.endswith(end)), cls)


def _literal_types(hint: object) -> Iterator[type[Any]]:
    """Yield the types of the constants of a ``Literal`` in an annotation that is text."""
    if isinstance(hint, str) and "Literal[" in hint:
        for node in ast.walk(ast.parse(hint.strip(), mode="eval")):
            if isinstance(node, ast.Subscript) and ast.unparse(node.value).endswith("Literal"):
                yield from (type(each.value) for each in ast.walk(node.slice) if isinstance(each, ast.Constant))


# --- keys


class EncodedValue(bytes):
    """A value as it stands in a key. A query takes it in place of the value."""

    __slots__ = ()


def type_name(cls: type[Any]) -> str | None:
    """Return which of TYPE_NAMES a class belongs to."""
    return next((name for base, name in TYPE_NAMES.items() if issubclass(cls, base)), None)


def encode_value(value: object, types: Collection[str]) -> bytes:
    """Return the bytes of a value in a key. ``types`` are those of TYPE_NAMES that the attribute may have.

    Raises:
        ValueError: the value is not None, and has another type. The error does not show the value.
    """
    encoded = _encoded(value, types)
    if "tuple" in types and encoded[:1] not in (TUPLE, NONE):
        raise ValueError(f"its type is {type(value).__qualname__}, and the index has tuple")
    if len(encoded) <= VALUE_BYTES_MAX:
        return encoded
    return encoded[:VALUE_BYTES_MAX] + AFTER_ALL_KEYS + blake2b(encoded, digest_size=HASH_BYTES).digest()


def first_value(key: bytes) -> EncodedValue:
    """Return the value with which a key, or the rest of one, begins."""
    try:
        end = _end_of(key, 0)
    except (ValueError, KeyError):  # a value that was cut has no end
        end = None
    if end is None or end > VALUE_BYTES_MAX:
        end = VALUE_BYTES_MAX + len(AFTER_ALL_KEYS) + HASH_BYTES
    return EncodedValue(key[:end])


def _end_of(key: bytes, at: int) -> int:
    """Return the position after the value that begins at ``at``."""
    tag = key[at : at + 1]
    if tag in (STR, BYTES):
        end = key.index(TERMINATOR, at)
        while key.startswith(ESCAPED_ZERO, end):
            end = key.index(TERMINATOR, end + len(ESCAPED_ZERO))
        return end + 1
    if tag == NUMBER:
        if key.startswith(NOUGHT, at):
            return at + len(NOUGHT)
        last = TERMINATOR if key.startswith(POSITIVE, at) else TERMINATOR.translate(COMPLEMENT)
        return key.index(last, at + len(POSITIVE) + 4) + 1  # after the exponent
    if tag == TUPLE:
        at += 1
        while not key.startswith(TERMINATOR, at):
            at = _end_of(key, at)
        return at + 1
    return at + FIXED_BYTES[tag]


def _encoded(value: Any, types: Collection[str]) -> bytes:
    name = TYPE_NAMES.get(type(value))
    if name not in types:
        if value is None:
            return NONE
        if isinstance(value, Enum):
            return _encoded(value.value, types)
        name = _accepted_type(value, types)
    if name == "str":
        return STR + str.encode(value, "utf-8", "surrogatepass").replace(TERMINATOR, ESCAPED_ZERO) + TERMINATOR
    if name in ("number", "bool"):
        return _encoded_number(value)
    if name == "bytes":
        return BYTES + bytes.replace(value, TERMINATOR, ESCAPED_ZERO) + TERMINATOR
    if name == "tuple":
        return TUPLE + b"".join([_encoded(each, types) for each in value]) + TERMINATOR
    try:
        return encode_table_key(value)
    except UsageError:
        raise ValueError("in UTC it is not in the years 1 to 9999") from None


def _accepted_type(value: object, types: Collection[str]) -> str:
    """Return which of ``types`` a value counts as, although its own class is not one of them. Raises ValueError."""
    name = "number" if isinstance(value, float | bool) else type_name(type(value))
    if name == "number" and "bool" in types and value in (0, 1):
        return name
    if name is not None and name in types:
        return name
    raise ValueError(f"its type is {type(value).__qualname__}, and the index has {' or '.join(types)}")


def _encoded_number(value: float | Decimal) -> bytes:
    if not value:
        return NOUGHT
    if isinstance(value, int):
        digits = b"%d" % abs(value)
        exponent = len(digits) - 1
    else:
        exact = value if isinstance(value, Decimal) else Decimal(str(value))
        exponent = exact.adjusted()
        if not exact.is_finite() or abs(exponent) >= EXPONENT_BIAS:
            raise ValueError("it is not a finite number")
        digits = "".join(map(str, exact.as_tuple().digits)).encode()
    magnitude = (exponent + EXPONENT_BIAS).to_bytes(4) + digits.rstrip(b"0") + TERMINATOR
    return POSITIVE + magnitude if value > 0 else NEGATIVE + magnitude.translate(COMPLEMENT)


# --- columns


def json_of(value: Any) -> str:
    """Return the JSON of a column. Raises ValueError.

    The module ``json`` is not used, because it cannot write a Decimal as a number with all its digits.
    """
    if isinstance(value, str):
        return encode_basestring(value if value.isprintable() else NOT_IN_JSONB.sub("\ufffd", value))
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return int.__repr__(value)  # also for a member of an IntEnum
    if value is None:
        return "null"
    if isinstance(value, Enum):
        return json_of(value.value)
    if isinstance(value, Decimal):
        text = str(value)
        fits_a_number = value.is_finite() and abs(value.adjusted()) + len(text) < DIGITS_MAX
        return text if fits_a_number else f'"{text}"'
    if isinstance(value, float):
        return float.__repr__(value) if math.isfinite(value) else f'"{Decimal(value)}"'
    if isinstance(value, list | tuple):
        return f"[{','.join(map(json_of, value))}]"
    if isinstance(value, dict | frozendict):
        return "{" + ",".join([f"{_json_of_key(key)}:{json_of(each)}" for key, each in value.items()]) + "}"
    return f'"{_text_of(value)}"'


def _json_of_key(key: object) -> str:
    text = json_of(key)
    return text if text.startswith('"') else encode_basestring(text)


def _text_of(value: object) -> str:
    if isinstance(value, datetime):  # in UTC and of one length, so that SQLite orders it as text
        is_convertible = value.utcoffset() is not None and datetime.min.year < value.year < datetime.max.year
        return (value.astimezone(UTC) if is_convertible else value).isoformat(timespec="microseconds")
    if isinstance(value, date | UUID):
        return str(value)
    if isinstance(value, bytes):
        return value.hex()
    raise ValueError(f"a column cannot hold the type {type(value).__qualname__}")
