"""Index: finds the saved servers of a class by their attributes."""

from __future__ import annotations

import copy
from collections.abc import Sequence
from typing import Any

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.otp.durable.indexes.definition import Hints, IndexDefinition
from zmqcluster.otp.durable.indexes.hits import Hits
from zmqcluster.otp.durable.indexes.query import Query
from zmqcluster.otp.durable.indexes.reader import IndexReader

__all__ = ["ATTRIBUTES_MAX", "Index", "indexes_in", "install_indexes"]

ATTRIBUTES_MAX = 6  # a key must fit an index of PostgreSQL, beside the name of its worker


class Index:
    """An index in the body of a durable class: ``by_customer = zc.Index("customer", "placed")``.

    Its entries commit with the state, so whoever has the reply to a change finds it. A server that was never saved is
    not found. The nodes index the states that are already saved, once all of them have the declaration.

    Args:
        attributes: the names of annotated attributes, in the order of sorting. A StateMachine also has "state".
        columns: further attributes, for reports. The SQL view ``zmqcluster_index`` shows them with ``attributes``.
    Raises:
        ConfigError: when the class is defined, if it lacks an attribute, or if a type cannot be ordered.
    """

    def __init__(self, *attributes: str, columns: Sequence[str] = ()) -> None:
        if not isinstance(columns, Sequence):
            raise ConfigError(f"columns is a tuple of names, not {columns!r}")
        self._attributes, self._columns = attributes, (columns,) if isinstance(columns, str) else tuple(columns)
        self._definition: IndexDefinition | None = None
        if not all(isinstance(name, str) and name for name in (*attributes, *self._columns)):
            raise ConfigError(f'{self!r} takes the names of attributes, as in zc.Index("customer", "placed")')
        if not 1 <= len(set(attributes)) == len(attributes) <= ATTRIBUTES_MAX:
            raise ConfigError(f"{self!r} takes 1 to {ATTRIBUTES_MAX} different attributes")

    def find(
        self,
        *values: object,
        start: object = None,
        stop: object = None,
        reverse: bool = False,
        limit: int | None = None,
        after: str | None = None,
    ) -> Hits:
        """Iterate over the keys and saved states that match, in the order of the index. It wakes no worker.

        A long loop is no snapshot: a worker whose entry moves meanwhile may be missed, or appear twice.

        Args:
            values: of the first attributes.
            start, stop: bounds of the next attribute, with ``start <= value < stop``.
            after: the ``cursor`` of the result before, for the next page.
        Raises:
            UsageError: a value or a bound has the wrong type, or the cursor is not one of this query.
            IndexNotReady: its backfill has not ended. OSError: the store is unreachable.
        """
        return Hits(*self._query(values, start, stop), reverse, limit, after)

    async def count(self, *values: object, start: object = None, stop: object = None) -> int:
        """Return how many servers ``find`` would yield. It reads no state, and raises as ``find`` does."""
        reader = IndexReader(*self._query(values, start, stop))
        await reader.check_times()
        return await reader.count()

    def _query(self, values: Sequence[object], start: object, stop: object) -> tuple[IndexDefinition, Query]:
        if (index := self._definition) is None:
            raise UsageError(f'{self!r} must stand in the body of a class with durable="...", and be used through that')
        return index, Query(index.fields.kind, index.name, index.stored, values, start, stop)

    def __repr__(self) -> str:
        columns = [f"columns={self._columns!r}"] if self._columns else []
        return f"Index({', '.join([*map(repr, self._attributes), *columns])})"


def indexes_in(cls: type[Any]) -> dict[str, Index]:
    """Return the indexes of a class and its parents, by name."""
    members = {name: member for each in reversed(cls.__mro__) for name, member in vars(each).items()}
    return {name: member for name, member in members.items() if type(member) is Index}


def install_indexes(fields: Any, hints: Hints) -> tuple[IndexDefinition, ...]:
    """Give the class of these DurableFields a copy of each index, because a subclass is another kind."""
    definitions = []
    for name, declared in indexes_in(fields.cls).items():
        own = copy.copy(declared)
        own._definition = IndexDefinition(fields, hints, name, own._attributes, own._columns)
        definitions.append(own._definition)
        setattr(fields.cls, name, own)
    return tuple(definitions)
