"""Checks of the arguments of ``enqueue_many`` that would silently give wrong messages. They read no item."""

from collections.abc import Iterable, Mapping
from typing import Any

from zmqcluster.errors import ConfigError

BY_POSITION = "enqueue_many pairs values and ids by position, but "
SET_OF_IDS = BY_POSITION + "ids is a set, which has no order"
OTHER_INDEXES = BY_POSITION + (
    "these two Series have different indexes, so messages could get the ids of other rows. Sort or filter the table "
    "first, and then take both columns. If the positions do match, pass ids=list(ids)"
)
OTHER_ORDERS = BY_POSITION + (
    "these two QuerySets do not have the same order, so messages could get the ids of other rows. Give both "
    'order_by("pk"). If the positions do match, pass ids=list(ids)'
)


def checked_iterable(given: object, name: str) -> Iterable[Any]:
    """``name`` is "values" or "ids". Raises ConfigError."""
    refuse_table(given, name, "enqueue_many")
    is_single = isinstance(given, str | bytes | bytearray | memoryview | Mapping) or getattr(given, "ndim", None) == 0
    if is_single or not isinstance(given, Iterable):
        raise ConfigError(
            f"{name} of enqueue_many is a list or another iterable, with an item for each message, and cannot be of "
            f"type {type(given).__name__}. For a single message, use enqueue"
        )
    return given


def refuse_table(given: object, name: str, method: str) -> None:
    table_class = type(_without_progress_bar(given))
    columns = getattr(table_class, "columns", None)
    if columns is not None and not callable(columns):  # a result of SQLAlchemy has such a method, and gives its rows
        rows = 'its rows, as in table.to_dict("records") of pandas or table.to_dicts() of Polars, or '
        raise ConfigError(
            f"{name} of {method} cannot be a {table_class.__name__}, because iterating over a table may not give its "
            f'rows. Pass {rows if name == "values" else ""}one column, as in table["name"]'
        )


def check_same_order(values: object, ids: object) -> None:
    """Raise ConfigError for two columns that say that their rows may be in different orders."""
    both: list[Any] = [_without_progress_bar(values), _without_progress_bar(ids)]
    if both[0] is both[1]:
        return
    if isinstance(both[1], set | frozenset):
        raise ConfigError(SET_OF_IDS)
    indexes = [getattr(each, "index", None) for each in both]
    if all(hasattr(each, "equals") for each in indexes) and not both[0].index.equals(both[1].index):
        raise ConfigError(OTHER_INDEXES)
    if all(hasattr(type(each), "ordered") and hasattr(each, "query") for each in both):
        order, other_order = map(_order_of_query_set, both)
        if not order or "?" in order or order != other_order:
            raise ConfigError(OTHER_ORDERS)


def _order_of_query_set(query_set: Any) -> list[object]:
    if not query_set.ordered:
        return []
    query, options = query_set.query, query_set.model._meta
    aliases = {"pk": options.pk.name, "-pk": f"-{options.pk.name}"}
    fields = query.extra_order_by or query.order_by or options.ordering
    return [query.standard_ordering, *(aliases.get(each, each) for each in fields)]


def _without_progress_bar(given: object) -> object:
    return getattr(given, "__dict__", {}).get("iterable", given)  # that of tqdm
