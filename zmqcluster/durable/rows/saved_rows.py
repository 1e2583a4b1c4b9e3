"""``zc.states``: the saved states of a kind, with read-only views of their Logs and Tables.

A view reads nothing until it is asked. It has the positions of the state that it came with, and reads the rows as they
are at the time of the read.
"""

from collections.abc import AsyncIterator
from typing import Any, NoReturn, cast

from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.rows.collection import RowSource
from zmqcluster.durable.rows.log import Log
from zmqcluster.durable.rows.stored_format import LOG, CollectionHead, heads_of, saved_heads
from zmqcluster.durable.rows.table import Table
from zmqcluster.durable.state.state_format import decode_state, is_placeholder
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.stores.row_store import RowStore
from zmqcluster.stores.store import Key


async def states(kind: str, after: str = "") -> AsyncIterator[tuple[str, dict[str, Any]]]:
    """Iterate over the saved states of a durable class in key order, without waking any server.

    A ``Log`` or ``Table`` in a state is a read-only view, which loads its rows only when you read them.

    Example::

        async for key, state in zc.states("accounts"):
            print(key, state["balance"])

    Args:
        kind: The name that the class has as ``durable=``.
        after: Only include keys that sort after this one. By default the iteration starts with the first key.
    Returns:
        An async iterator of pairs: a key, and the saved attributes as a dict.
    Raises:
        ConfigError: This node has no store.
        OSError: The store is unreachable.
    """
    if not isinstance(kind, str):
        raise ConfigError(f"states() takes the name that a class has as durable=, not {kind!r}")
    store = current_writer().store
    async for name, found in store.states(kind, after):
        assert found.state is not None
        if not is_placeholder(found.state):
            entries = decode_state(found.state)
            fields = {field: value for field, value in entries.items() if "." not in field}
            yield name, fields | saved_collections(cast("RowStore", store), Key(kind, name), entries)


def saved_collections(store: RowStore, key: Key, entries: dict[str, Any]) -> dict[str, SavedLog | SavedTable]:
    """Return a view of each Log and Table in the entries of a state, by the name of its attribute."""
    life = entries.get(LIFE, 0)
    views: dict[str, SavedLog | SavedTable] = {}
    for name, head in heads_of(entries).items():
        source = SavedRows(store, key, life, head)
        views[name] = SavedLog._of(source, name) if head.type == LOG else SavedTable._of(source, name)
    return views


class SavedRows(RowSource):
    """The source of one view. Reads raise OSError if the store is unreachable, and UsageError if the rows are gone."""

    def __init__(self, store: RowStore, key: Key, life: int, head: CollectionHead) -> None:
        super().__init__(store, key, life)
        self._head = head
        self._trimmed_to = head.start

    def head(self, name: str) -> list[Any]:
        return list(self._head)

    def place(self, name: str) -> str:
        return f"{name} of {self.key.kind} {self.key.name!r}"

    def has_rows(self) -> bool:
        return self.life != 0

    async def confirm(self, name: str) -> None:
        (saved,) = await self.store.load([self.key])
        life, heads = saved_heads(saved.state)
        # The attribute may have been renamed, so its head is found by its collection.
        head = next((each for each in heads.values() if each.collection == self._head.collection), None)
        if life != self.life or head is None or head.end < self._head.end:  # only a restore takes the end back
            raise UsageError(
                f"{self.place(name)} was cleared, forgotten or replaced since zc.states() read it: read it again"
            )
        self._trimmed_to = max(self._trimmed_to, head.start)

    def trimmed_to(self, name: str) -> int:
        return self._trimmed_to

    def writable(self, name: str) -> NoReturn:
        raise UsageError(f"{self.place(name)} is read-only in zc.states(): change it in a handler of its server")


class SavedLog(Log[Any]):
    """Unlike a Log it allows ``==``, because a program may compare each value of a state."""

    __eq__, __hash__ = object.__eq__, object.__hash__


class SavedTable(Table[Any, Any]):
    """Unlike a Table it allows ``==`` and ``if``, because a program may test each value of a state."""

    __eq__, __hash__ = object.__eq__, object.__hash__

    def __bool__(self) -> bool:
        return True
