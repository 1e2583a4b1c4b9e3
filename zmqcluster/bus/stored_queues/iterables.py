"""What programs pass to ``enqueue_many`` as values and ids: lists, columns, tables, QuerySets, readers and generators.

The classes of other libraries are recognized by their names, so that none of those libraries has to be imported.
Rule: an argument is refused only if it certainly gives messages that the program did not intend.
"""

from __future__ import annotations

import asyncio
import csv
import io
import logging
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, MappingView, Sequence, Sized
from contextlib import suppress
from typing import Any, TypeGuard

from zmqcluster.bus.values import encode_value
from zmqcluster.errors import ConfigError

__all__ = [
    "can_read_twice",
    "check_pairs",
    "checked_iterable",
    "is_column",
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
FILE_READERS = (io.IOBase, csv.DictReader, type(csv.reader(())))
DIFFERENT_INDEXES = (
    "enqueue_many pairs values and ids by position, but these two pandas Series have different indexes. If they are "
    "columns of one table, the messages get the ids of other rows: sort or filter the table, and then take both columns"
)
DIFFERENT_ORDERS = (
    "the database returns the QuerySets of values and ids in different orders, so enqueue_many would give messages "
    'the ids of other rows. Give both the same order, as with order_by("pk")'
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
    for class_name in _class_names(without_progress_bar(given)):
        if class_name in ROWS_OF_TABLE:
            rows = f"its rows, as in {ROWS_OF_TABLE[class_name]}, or " if name == "values" else ""
            raise ConfigError(
                f"{name} of {method} cannot be a {class_name}, because iterating over a table does not give its rows. "
                f'Pass {rows}one column, as in table["name"]'
            )


def can_read_twice(given: object) -> TypeGuard[Collection[Any]]:
    """Another object that has a length may still wrap a generator, as a progress bar does."""
    if isinstance(given, Sequence | set | frozenset | MappingView):
        return True
    return is_column(given)


def is_column(given: object) -> bool:
    """Return whether it is an array, a Series or a QuerySet."""
    is_array = hasattr(type(given), "__array__") and hasattr(type(given), "__getitem__")
    return (is_array and stated_length(given) is not None) or _is_query_set(given)


def stated_length(given: object) -> int | None:
    with suppress(TypeError):  # as from a progress bar without a total
        return len(given) if isinstance(given, Sized) else None
    return None


def is_file_reader(given: object) -> bool:
    return isinstance(given, FILE_READERS)


def check_pairs(values: Any, ids: Any) -> None:
    """Look for two columns of one table whose rows are in different orders. Their lengths are equal."""
    if "pandas.Series" in _class_names(values) and "pandas.Series" in _class_names(ids):
        # A Series that was built for the occasion has a new index, and is in the right order. So this is no error.
        if not values.index.equals(ids.index):
            log.warning(DIFFERENT_INDEXES)
    elif _is_query_set(values) and _is_query_set(ids) and _have_different_orders(values, ids):
        raise ConfigError(DIFFERENT_ORDERS)


def _have_different_orders(values: Any, ids: Any) -> bool:
    """Without ``order_by``, a database reads each column by whichever index is best, and so in any order."""
    if values is ids or values.model is not ids.model or (values.ordered and ids.ordered):
        return False
    if asyncio._get_running_loop() is not None:  # Django runs no query there, so the caller has evaluated them
        return False
    if any(each.query.combinator or each.query.distinct_fields for each in (values, ids)):  # no order by key fits
        return False
    try:
        ordered_values, ordered_ids = values.order_by("pk"), ids.order_by("pk")
    except TypeError:  # a slice cannot be reordered
        return False
    given_values = [encode_value(each) for each in values]
    right_values = [encode_value(each) for each in ordered_values]
    has_same_rows = Counter(given_values) == Counter(right_values) and Counter(ids) == Counter(ordered_ids)
    if not has_same_rows:  # the table has changed meanwhile, or the order has changed the groups of the query
        return False
    return Counter(zip(ids, given_values, strict=True)) != Counter(zip(ordered_ids, right_values, strict=True))


def _is_query_set(given: object) -> bool:
    return "django.QuerySet" in _class_names(given)


def _is_scalar_array(given: object) -> bool:
    return hasattr(type(given), "__array__") and getattr(given, "ndim", None) == 0


def _class_names(given: object) -> list[str]:
    """Return the name of its class and of each base class, after the name of the top-level package."""
    return [f"{str(each.__module__).partition('.')[0]}.{each.__name__}" for each in type(given).__mro__]
