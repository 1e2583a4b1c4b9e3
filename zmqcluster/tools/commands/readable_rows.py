"""The Logs and Tables of a saved state for people to read, without the classes of the program."""

from contextlib import suppress
from typing import Any

from zmqcluster.durable.rows.collection import RowReader
from zmqcluster.durable.rows.stored_format import LOG, ROWS, CollectionHead, heads_of
from zmqcluster.durable.state.state_format import entry_of
from zmqcluster.errors import DecodeError
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key
from zmqcluster.tools.monitoring.readable_state import readable_value, shown

LAST_COUNT = 3  # items in an overview
DAMAGED = (DecodeError, AttributeError, TypeError, ValueError)


class ReadableRows:
    """``attributes`` are the Logs and Tables of ``state`` by name; none if it is damaged."""

    def __init__(self, state: bytes) -> None:
        self.attributes: dict[str, CollectionHead] = {}
        with suppress(*DAMAGED):
            self.attributes = heads_of({ROWS: entry_of(state, ROWS) or {}})
        self._collections = {head.collection: (name, head, *head.key_range) for name, head in self.attributes.items()}

    def summaries(self) -> dict[str, dict[str, Any]]:
        """Return what the state alone says of each attribute."""
        return {
            name: {"$class": "Log", "count": head.end - head.start, "start": head.start}
            if head.type == LOG
            else {"$class": "Table"}
            for name, head in self.attributes.items()
        }

    async def overviews(self, store: RowStore, key: Key, life: int) -> dict[str, dict[str, Any]]:
        """Return the summaries with the size and the last items; those of a Table are pairs of key and value."""
        found, reader = self.summaries(), RowReader(store, key, life)
        for name, head in self.attributes.items():
            page = await reader.page(head.collection, *head.key_range, LAST_COUNT, is_reversed=True)
            last = [self.fields_of(head.collection, *row) for row in reversed(page.items)]
            if head.type == LOG:
                found[name]["last"] = [each.get("value") for each in last]
            else:
                found[name]["count"] = await reader.count(head.collection, *head.key_range)
                found[name]["last"] = [[each.get("key"), each.get("value")] for each in last]
        return found

    def fields_of(self, collection: str, key: bytes, value: bytes) -> dict[str, Any]:
        """Return ``values_of`` a row, as values of JSON."""
        return {name: shown(each) for name, each in self.values_of(collection, key, value).items()}

    def values_of(self, collection: str, key: bytes, value: bytes) -> dict[str, Any]:
        """Return attribute, key and value of a row; nothing if it is internal, damaged, or waits for its deletion."""
        if (known := self._collections.get(collection)) is None or not known[2] <= key < known[3]:
            return {}
        name, head = known[:2]
        try:
            return {"attribute": name, "key": head.decode_key(key), "value": readable_value(value)}
        except DAMAGED:
            return {}
