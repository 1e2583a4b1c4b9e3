"""Checks of the iterables that ``enqueue_many`` gets as values and ids: lists, columns, tables, QuerySets and readers.

The classes of other libraries are recognized by their names, so that none of those libraries has to be imported.
Rule: an argument is refused only if it certainly gives messages that the program did not intend.
"""

from __future__ import annotations

import csv
import io
import logging
from collections import deque
from collections.abc import Collection, Iterable, Mapping, MappingView, Sized
from contextlib import suppress
from typing import Any, TypeGuard

from zmqcluster.errors import ConfigError

__all__ = [
    "can_read_twice",
    "check_pairs",
    "checked_iterable",
    "is_file_reader",
    "refuse_table",
    "stated_length",
    "without_progress_bar",
]

log = logging.getLogger("zmqcluster.bus")

# Iterating over one of these tables gives its columns or their names. Each has the expression for its rows.
ROWS_OF_TABLE = {
    "pandas.DataFrame": 'table.to_dict("records")',
    "polars.DataFrame": "table.to_dicts()",
    "polars.LazyFrame": "table.collect().to_dicts()",
    "pyarrow.Table": "table.to_pylist()",
    "pyarrow.RecordBatch": "table.to_pylist()",
    "dask.DataFrame": 'table.compute().to_dict("records")',
    "modin.DataFrame": 'table.to_dict("records")',
}
# Any other sequence may compute its items, which must happen only once.
COLLECTIONS = (list, tuple, range, set, frozenset, deque, MappingView)
FILE_READERS = (io.IOBase, csv.DictReader, type(csv.reader(())))
DIFFERENT_INDEXES = (
    "enqueue_many pairs values and ids by position, but these two pandas Series have different indexes. If they are "
    "columns of one table, the messages get the ids of other rows: sort or filter the table, and then take both columns"
)
DIFFERENT_ORDERS = (
    "enqueue_many pairs values and ids by position, but one of these two QuerySets has no order, so the messages may "
    'get the ids of other rows. Give both the same order, as with order_by("pk")'
)


def checked_iterable(given: object, name: str) -> Iterable[Any]:
    """``name`` is "values" or "ids". Raises ConfigError."""
    refuse_table(given, name, "enqueue_many")
    is_single = isinstance(given, str | bytes | bytearray | memoryview | Mapping) or _is_scalar_array(given)
    if is_single or not isinstance(given, Iterable):
        raise ConfigError(
            f"{name} of enqueue_many is a list or another iterable, with an item for each message, and cannot be of "
            f"type {type(given).__name__}. For a single message, use enqueue"
        )
    return given


def without_progress_bar(given: Any) -> Any:
    return given.iterable if "tqdm.tqdm" in _class_names(given) else given


def refuse_table(given: object, name: str, method: str) -> None:
    table_class = type(without_progress_bar(given))
    for base in table_class.__mro__:
        class_name = _class_name(base)
        if class_name in ROWS_OF_TABLE and _iterates_alike(table_class, base):
            rows = f"its rows, as in {ROWS_OF_TABLE[class_name]}, or " if name == "values" else ""
            raise ConfigError(
                f"{name} of {method} cannot be a {class_name}, because iterating over a table does not give its rows. "
                f'Pass {rows}one column, as in table["name"]'
            )


def can_read_twice(given: object) -> TypeGuard[Collection[Any]]:
    """Another object that has a length may still wrap a generator, as a progress bar does."""
    return isinstance(given, COLLECTIONS) or _is_column(given)


def _is_column(given: object) -> bool:
    """Return whether it is an array, a Series or a QuerySet."""
    is_array = hasattr(type(given), "__array__") and hasattr(type(given), "__getitem__")
    return (is_array and stated_length(given) is not None) or _is_query_set(given)


def stated_length(given: object) -> int | None:
    with suppress(Exception):  # a progress bar without a total raises TypeError, and others NotImplementedError
        return len(given) if isinstance(given, Sized) else None
    return None


def is_file_reader(given: object) -> bool:
    return isinstance(given, FILE_READERS)


def check_pairs(values: Any, ids: Any) -> None:
    """Warn of two columns whose rows may be in different orders. Their lengths are equal."""
    if "pandas.Series" in _class_names(values) and "pandas.Series" in _class_names(ids):
        # A Series that was built for the occasion has a new index, and is in the right order. So this is no error.
        if not values.index.equals(ids.index):
            log.warning(DIFFERENT_INDEXES)
    elif _is_query_set(values) and _is_query_set(ids) and values is not ids and not (values.ordered and ids.ordered):
        # A database reads each column by whichever index is best. That is no error either: if the ids only make a
        # repeated call harmless, any order serves.
        log.warning(DIFFERENT_ORDERS)


def _iterates_alike(subclass: type, base: type) -> bool:
    return getattr(subclass, "__iter__", None) is getattr(base, "__iter__", None)


def _is_query_set(given: object) -> bool:
    return "django.QuerySet" in _class_names(given)


def _is_scalar_array(given: object) -> bool:
    return hasattr(type(given), "__array__") and getattr(given, "ndim", None) == 0


def _class_names(given: object) -> list[str]:
    """Return the name of its class and of each base class, after the name of the top-level package."""
    return [_class_name(each) for each in type(given).__mro__]


def _class_name(cls: type) -> str:
    return f"{str(cls.__module__).partition('.')[0]}.{cls.__name__}"
