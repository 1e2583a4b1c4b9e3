"""IndexDefinition: an index of one class, checked against its annotations. It makes the entry of a state.

An *entry* is a key, which is made of the indexed attributes, and a JSON object with the columns. The store keeps the
``stored`` form of a definition, by which nodes compare theirs during a deploy.

Invariant: two classes with equal stored definitions give each saved state the same entry. The stored form therefore has
a *fingerprint* of the defaults, and of the version of the class, whose ``code_change`` may set any attribute.
"""

import ast
from collections.abc import Iterator, Mapping, Sequence
from datetime import date, datetime
from difflib import get_close_matches
from enum import Enum
from types import UnionType
from typing import Any, Union
from zlib import crc32

from zmqcluster.durable.indexes.catalog import Definition
from zmqcluster.durable.indexes.keys import COLUMN_TYPES, TYPE_NAMES, encode_value, json_of, type_name
from zmqcluster.errors import ConfigError, StateNotEncodable
from zmqcluster.native.annotations import Scope, named_by

Hints = Mapping[str, tuple[Any, Scope]]
MACHINE_STATE = "_state"  # the field that a StateMachine names as "state"
NO_TYPES: tuple[object, ...] = (type(None), UnionType, Union)
NO_COLUMNS = b"{}"
ORDERED = "str, int, Decimal, bool, bytes, UUID, date, datetime, enums of these, tuples of these, and None"
IN_JSON = "the types of an index, float, and lists and dicts of these"
# Pydantic's classes that only stand for another type, by the end of their names: EmailStr, AwareDatetime, PastDate.
STAND_INS: dict[str, type[Any]] = {"EmailStr": str, "Datetime": datetime, "Date": date}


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
