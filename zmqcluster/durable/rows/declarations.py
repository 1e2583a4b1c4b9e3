"""Declarations of a class's Logs and Tables, and the schema changes when a saved state has other ones.

An attribute that is annotated as a Log or a Table becomes a descriptor, which gives each server a view of its own rows.
Annotations may be texts whose names are not defined, so this file parses them itself.

When a server starts, the Logs and Tables of its saved state are compared with those that its class declares:

    the state has            the class declares      what happens
    nothing                  a Log or Table          it begins empty
    a list or a dict         a Log or Table          ``code_change`` takes the old value, or the server does not start
    a Log or Table           nothing                 it is kept, until ``code_change`` deletes or renames it
    a Log or Table           a plain attribute       ``code_change`` replaces it, or the server does not start
"""

import ast
import copy
from collections.abc import Container, Generator, Mapping
from contextlib import contextmanager
from dataclasses import MISSING
from datetime import date
from inspect import getattr_static
from types import GenericAlias, SimpleNamespace
from typing import Annotated, Any, Final, get_args, get_origin
from uuid import UUID

from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.rows.collection import Collection, CollectionAttribute, KeyType, drop, rows_of
from zmqcluster.durable.rows.log import Log
from zmqcluster.durable.rows.stored_format import DROPPED, GARBAGE, ROWS, heads_of
from zmqcluster.durable.rows.table import Table
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.native.annotations import Scope, annotations_of, named_by
from zmqcluster.stores.row_store import Stage
from zmqcluster.support.lazy_imports import resolved

ORDERED_KEYS = (str, bytes, int, tuple)  # a prefix or a bound of another type would match nothing
CLASSES: dict[str, type[Collection]] = {Log._TYPE: Log, Table._TYPE: Table}
STAYS = "Its saved state stays as it is"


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
        place = f"{cls.__qualname__}.{name}"
        present = getattr_static(cls, name, MISSING)
        is_collection = outer is Log or outer is Table
        inner = []  # the annotations in which no Log or Table may occur
        if is_collection:
            inner = arguments
        elif is_durable:
            inner = [hint]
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
        return _is_one_type(GenericAlias(tuple, (*annotations_of(outer).values(),)), scope, depth + 1)
    return outer is ... or (isinstance(outer, type) and issubclass(outer, str | bytes | int | UUID | date))


def _split(hint: Any, scope: Scope, depth: int = 0) -> tuple[Any, list[Any]]:
    """Return the outer class of an annotation, and its arguments: ``Table`` and ``[str, Order]``."""
    text = getattr(hint, "__forward_arg__", hint)
    if depth > 8:  # an alias of itself
        return None, []
    if isinstance(text, str):
        return _split_text(text, {**(getattr(hint, "__extra_names__", None) or {})}, scope, depth + 1)
    origin = get_origin(hint)
    arguments = list(get_args(hint))
    if origin is Annotated or origin is Final:
        return _split(arguments[0], scope, depth + 1)
    if hasattr(type(origin or hint), "__value__"):  # a type statement
        return next(named_by(origin or hint, scope), None), []
    return origin or hint, arguments


def _split_text(text: str, extra_names: dict[str, Any], scope: Scope, depth: int) -> tuple[Any, list[Any]]:
    """As ``_split``, for an annotation that is a text."""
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
    outer = resolved(extra_names.get(first, scope.get(first)))
    if outer is None and first in ("zc", "zmqcluster"):  # imported in a function, or only for type checkers
        outer = SimpleNamespace(Log=Log, Table=Table)
    for name in others:
        outer = getattr(outer, name, None)
    if outer is Annotated or outer is Final:
        return _split(arguments[0], scope, depth) if arguments else (None, [])
    outer, of_alias = _split(outer, scope, depth)
    return outer, arguments if arguments and not of_alias else [*of_alias, *arguments]


def open_collections(state: SavedState, fields: Any) -> None:
    """Add the missing Logs and Tables to a loaded state that has the version of its class.

    Raises:
        ConfigError: the store has no rows. UsageError: the state has something else under one of the names.
    """
    _create_missing(state, fields)
    _check_moved(state, fields, state.extra_fields)
    for name in state.extra_fields.get(ROWS, ()):
        if name in fields.names_set:
            raise _still_rows(state, fields, name)


@contextmanager
def changing_code(server: Any) -> Generator[None]:
    """Surrounds ``code_change``, which sees undeclared Logs and Tables too. If it raises, its writes are undone."""
    state: SavedState = server._saved
    fields = server._durable
    if not fields.collections and ROWS not in state.extra_fields:
        yield
        return
    rows = state.pending_rows()
    before = {name: copy.deepcopy(state.extra_fields.get(name)) for name in (ROWS, GARBAGE, DROPPED, LIFE)}
    state.pause_settling()
    try:
        created = _create_missing(state, fields)
        with rows.during_code_change(created):
            undeclared = _show_undeclared(server)
            yield
            _check_moved(state, fields, vars(server))
            _drop_deleted(server, undeclared)
            rows_of(state).check(None)
    except BaseException:
        rows_of(state).discard_reads()
        for name, entry in before.items():
            if entry is None:
                state.extra_fields.pop(name, None)
            else:
                state.extra_fields[name] = entry
        raise
    finally:
        state.resume_settling()


def _create_missing(state: SavedState, fields: Any) -> list[str]:
    """Add the declared Logs and Tables that the state lacks, and return their names."""
    if fields.collections and state.writer.stage is Stage.NO_ROWS:
        name, attribute = next(iter(fields.collections.items()))
        raise ConfigError(
            f"{fields.cls.__qualname__}.{name} is a {attribute.cls.__name__}, which needs a store with rows, and "
            f"{state.writer.store!r} has none: use SQLite or PostgreSQL, or a list or a dict as the attribute"
        )
    heads = state.extra_fields.get(ROWS, {})
    missing = []
    for name, attribute in fields.collections.items():
        if name not in heads:
            attribute.cls._create(state.extra_fields, name)
            missing.append(name)
        elif heads[name][0] != attribute.cls._TYPE:
            raise UsageError(
                f"{_place(state, fields, name)} was saved as a {heads[name][0].title()}: give the "
                f"{attribute.cls.__name__} another name, and copy the rows in code_change. {STAYS}"
            )
    return missing


def _check_moved(state: SavedState, fields: Any, attributes: Container[str]) -> None:
    """Raise UsageError if a plain value is left under the name of a declared Log or Table."""
    for name, attribute in fields.collections.items():
        if name in attributes:
            method = "extend" if attribute.cls is Log else "update"
            raise UsageError(
                f"{_place(state, fields, name)} was saved as a plain attribute, and is now a {attribute.cls.__name__}: "
                f"raise the version of the class, and write self.{name}.{method}(self.{name}.take_old_value()) in "
                f"code_change. {STAYS}"
            )


def _show_undeclared(server: Any) -> list[str]:
    """Give ``code_change`` the saved Logs and Tables that the class no longer declares, and return their names."""
    state: SavedState = server._saved
    heads = {
        name: head for name, head in heads_of(state.extra_fields).items() if name not in server._durable.collections
    }
    vars(server).update((name, CLASSES[head.type]._of(rows_of(state), name)) for name, head in heads.items())
    return list(heads)


def _drop_deleted(server: Any, undeclared: list[str]) -> None:
    """Drop the undeclared Logs and Tables that ``code_change`` has deleted or replaced, and hide the others again."""
    state: SavedState = server._saved
    fields = server._durable
    for name in undeclared:
        if isinstance(vars(server).get(name), Collection):
            if name in fields.names_set:
                raise _still_rows(state, fields, name)
            del vars(server)[name]
        elif name in state.extra_fields.get(ROWS, ()):  # else it was renamed
            drop(state, name)


def _still_rows(state: SavedState, fields: Any, name: str) -> UsageError:
    saved_as = state.extra_fields[ROWS][name][0].title()
    return UsageError(
        f"{_place(state, fields, name)} was saved as a {saved_as}, and is now a plain attribute: raise the version "
        f"of the class, and set self.{name} in code_change, where it is still the {saved_as}. {STAYS}"
    )


def _place(state: SavedState, fields: Any, name: str) -> str:
    return f"{fields.cls.__qualname__}.{name} of {state.store_key.name!r}"
