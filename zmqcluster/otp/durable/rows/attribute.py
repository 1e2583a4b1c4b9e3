"""Descriptor of an attribute that is annotated as a Log or a Table, and how such annotations are recognised."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from dataclasses import MISSING
from datetime import date
from inspect import getattr_static
from types import GenericAlias, SimpleNamespace
from typing import Annotated, Any, Final, NoReturn, get_args, get_origin
from uuid import UUID

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.native.annotations import Scope, named_by
from zmqcluster.otp.durable.rows.collection import Collection
from zmqcluster.otp.durable.rows.log import Log
from zmqcluster.otp.durable.rows.server_rows import rows_of
from zmqcluster.otp.durable.rows.stored_format import DROPPED, ROWS
from zmqcluster.otp.durable.rows.table import Table
from zmqcluster.otp.durable.rows.table_bounds import KeyType
from zmqcluster.otp.durable.saved_state import SavedState

__all__ = ["CollectionAttribute", "install_collections"]

_new = object.__new__

ORDERED_KEYS = (str, bytes, int, tuple)  # a prefix or a bound of another type would match nothing
INSTEAD: dict[type[Collection], str] = {
    Log: "extend(items) adds to it, and trim(keep=0) empties it",
    Table: "update(entries) adds to it, and clear() empties it",
}


class CollectionAttribute:
    """Gives each server a view of its own rows, and refuses an assignment, which would save nothing."""

    __slots__ = ("cls", "key_type", "name")

    def __init__(self, cls: type[Collection], name: str, key_type: KeyType) -> None:
        self.cls = cls
        self.name = name
        self.key_type = key_type

    def __get__(self, server: Any, owner: type[Any] | None = None) -> Any:
        if server is None:
            return self
        if server._durable is None:
            self._refuse_plain(server)
        rows = server._saved.rows
        view = _new(self.cls)  # as ``Collection._of``, whose call would take as long as the rest
        view._source, view._name = (rows and rows.reads) or rows_of(server._saved), self.name
        return view

    def __set__(self, server: Any, value: object) -> None:
        if server._durable is None:
            self._refuse_plain(server)
        if not (type(value) is self.cls and self._rename(server, value._name)):
            raise UsageError(
                f"{type(server).__qualname__}.{self.name} is a {self.cls.__name__}, which is never assigned: it "
                f"begins empty, {INSTEAD[self.cls]}"
            )

    def __delete__(self, server: Any) -> None:
        raise UsageError(f"to drop {type(server).__qualname__}.{self.name}, also remove its annotation from the class")

    def _rename(self, server: Any, old_name: str) -> bool:
        """Take over a collection that the class no longer declares, in ``code_change``, if this one is new."""
        state: SavedState = server._saved
        rows = state.pending_rows()
        if rows.created is None or self.name not in rows.created or old_name in server._durable.collections:
            return False
        heads = state.extra_fields[ROWS]
        unused = heads[self.name]
        writes = rows.unsettled
        if writes is not None and unused[1] in writes.collections():
            return False
        heads[self.name] = heads.pop(old_name)
        rows.created.remove(self.name)
        state.extra_fields[DROPPED] = state.extra_fields.get(DROPPED, 0) + 1  # the old name may be declared again
        return True

    def _refuse_plain(self, server: Any) -> NoReturn:
        name = type(server).__name__
        raise UsageError(
            f"{name}.{self.name} is a {self.cls.__name__}, whose rows are in the store, and {name} is not durable: "
            f'write class {name}(..., durable="..."), or use a list or a dict'
        )


def install_collections(
    cls: type[Any], hints: Mapping[str, tuple[Any, Scope]], *, is_durable: bool
) -> dict[str, CollectionAttribute]:
    """Give ``cls`` a descriptor for each Log and Table among its annotations, and return these.

    Raises:
        ConfigError: one has a default or the name of a method, or is part of another type.
    """
    found = {}
    for name, (hint, scope) in hints.items():
        outer, arguments = _split(hint, scope)
        place, present = f"{cls.__qualname__}.{name}", getattr_static(cls, name, MISSING)
        is_collection = outer is Log or outer is Table
        inner = arguments if is_collection else [hint] if is_durable else []
        if any(each is Log or each is Table for part in inner for each in named_by(part, scope)):
            raise ConfigError(
                f"{place} has a Log or a Table inside another type, but each is an attribute by itself. For many "
                "lists in one attribute, use a Table whose keys are tuples: zc.Table[tuple[str, int], Item]"
            )
        if not is_collection:
            if isinstance(present, CollectionAttribute):
                if outer is not None:  # else the annotation has a name that was local to the parent's definition
                    raise ConfigError(f"{place} is a {present.cls.__name__} in a parent class: give it another name")
                found[name] = present
            continue
        if present is not MISSING and not isinstance(present, CollectionAttribute):
            problem = "has the name of a method" if hasattr(present, "__get__") else "begins empty: remove its default"
            raise ConfigError(f"{place} is a {outer.__name__}, and {problem}")
        found[name] = CollectionAttribute(outer, name, _key_type(arguments[0] if arguments else Any, scope))
        setattr(cls, name, found[name])
    return found


def _key_type(hint: Any, scope: Scope) -> KeyType:
    outer = _split(hint, scope)[0]
    return KeyType(outer if outer in ORDERED_KEYS else None, not _is_one_type(hint, scope))


def _is_one_type(hint: Any, scope: Scope, depth: int = 0) -> bool:
    """Whether an annotation is known to allow only one type at each place of a key."""
    outer, arguments = _split(hint, scope, depth)
    if outer is tuple:
        return bool(arguments) and all(_is_one_type(each, scope, depth + 1) for each in arguments)
    if hasattr(outer, "__supertype__"):  # a NewType
        return _is_one_type(outer.__supertype__, scope, depth + 1)
    if isinstance(outer, type) and issubclass(outer, tuple):  # a NamedTuple
        return _is_one_type(GenericAlias(tuple, (*getattr(outer, "__annotations__", {}).values(),)), scope, depth + 1)
    return outer is ... or (isinstance(outer, type) and issubclass(outer, str | bytes | int | UUID | date))


def _split(hint: Any, scope: Scope, depth: int = 0) -> tuple[Any, list[Any]]:
    """Return the outer class of an annotation, and its arguments: ``Table`` and ``[str, Order]``."""
    text = getattr(hint, "__forward_arg__", hint)
    if depth > 8:  # an alias of itself
        return None, []
    if isinstance(text, str):
        return _split_text(text, {**(getattr(hint, "__extra_names__", None) or {})}, scope, depth + 1)
    origin, arguments = get_origin(hint), list(get_args(hint))
    if origin is Annotated or origin is Final:
        return _split(arguments[0], scope, depth + 1)
    if hasattr(type(origin or hint), "__value__"):  # a type statement
        return next(named_by(origin or hint, scope), None), []
    return origin or hint, arguments


def _split_text(text: str, extra_names: dict[str, Any], scope: Scope, depth: int) -> tuple[Any, list[Any]]:
    try:
        node = ast.parse(text.strip(), mode="eval").body
    except (SyntaxError, ValueError):  # an annotation may be any text
        return None, []
    arguments: list[Any] = []
    if isinstance(node, ast.Constant):
        return _split(node.value, scope, depth)
    if isinstance(node, ast.Subscript):
        arguments = [
            ast.unparse(each) for each in (node.slice.elts if isinstance(node.slice, ast.Tuple) else [node.slice])
        ]
        node = node.value
    if not isinstance(node, ast.Name | ast.Attribute):
        return None, []
    first, *others = ast.unparse(node).split(".")
    outer = extra_names.get(first, scope.get(first))
    if outer is None and first in ("zc", "zmqcluster"):  # imported in a function, or only for type checkers
        outer = SimpleNamespace(Log=Log, Table=Table)
    for name in others:
        outer = getattr(outer, name, None)
    if outer is Annotated or outer is Final:
        return _split(arguments[0], scope, depth) if arguments else (None, [])
    outer, of_alias = _split(outer, scope, depth)
    return outer, arguments if arguments and not of_alias else [*of_alias, *arguments]
