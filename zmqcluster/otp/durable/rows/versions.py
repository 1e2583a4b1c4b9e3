"""Schema changes of Logs and Tables: compares those of a saved state with those that its class declares.

the state has            the class declares      what happens
nothing                  a Log or Table          it begins empty
a list or a dict         a Log or Table          ``code_change`` takes the old value, or the server does not start
a Log or Table           nothing                 it is kept, until ``code_change`` deletes or renames it
a Log or Table           a plain attribute       ``code_change`` replaces it, or the server does not start
"""

from __future__ import annotations

import copy
from collections.abc import Container, Generator
from contextlib import contextmanager
from typing import Any

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.otp.durable.pending_rows import LIFE
from zmqcluster.otp.durable.rows.collection import Collection
from zmqcluster.otp.durable.rows.garbage import drop
from zmqcluster.otp.durable.rows.log import Log
from zmqcluster.otp.durable.rows.server_rows import rows_of
from zmqcluster.otp.durable.rows.stored_format import DROPPED, GARBAGE, ROWS, heads_of
from zmqcluster.otp.durable.rows.table import Table
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.write_set import WriteSet
from zmqcluster.stores.row_store import Stage

__all__ = ["changing_code", "open_collections"]

CLASSES: dict[str, type[Collection]] = {Log._TYPE: Log, Table._TYPE: Table}
STAYS = "Its saved state stays as it is"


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
    earlier, state.is_in_once = rows.unsettled, True  # nothing is settled half way
    if earlier is not None:
        rows.unsettled = WriteSet()
        rows.unsettled.extend(earlier)
    try:
        rows.created = _create_missing(state, fields)
        undeclared = _show_undeclared(server)
        yield
        _check_moved(state, fields, vars(server))
        _drop_deleted(server, undeclared)
        rows_of(state).check(None)
    except BaseException:
        rows.unsettled = earlier
        rows_of(state).discard_reads()
        for name, entry in before.items():
            if entry is None:
                state.extra_fields.pop(name, None)
            else:
                state.extra_fields[name] = entry
        raise
    finally:
        rows.created, state.is_in_once = None, False


def _create_missing(state: SavedState, fields: Any) -> list[str]:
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
    for name, attribute in fields.collections.items():
        if name in attributes:
            method = "extend" if attribute.cls is Log else "update"
            raise UsageError(
                f"{_place(state, fields, name)} was saved as a plain attribute, and is now a {attribute.cls.__name__}: "
                f"raise the version of the class, and write self.{name}.{method}(self.{name}.take_old_value()) in "
                f"code_change. {STAYS}"
            )


def _show_undeclared(server: Any) -> list[str]:
    state: SavedState = server._saved
    heads = {
        name: head for name, head in heads_of(state.extra_fields).items() if name not in server._durable.collections
    }
    vars(server).update((name, CLASSES[head.type]._of(rows_of(state), name)) for name, head in heads.items())
    return list(heads)


def _drop_deleted(server: Any, undeclared: list[str]) -> None:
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
