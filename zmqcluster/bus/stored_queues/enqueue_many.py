"""The caller's side of ``enqueue_many``: it encodes a chunk of the values, waits for its commit, and goes on.

With ids, all values are read and counted before the first commit, because a message under the id of another value could
not be corrected. A list or a tuple is always checked first. Any other iterable is read exactly once.
"""

import asyncio
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from itertools import islice, tee
from typing import Any

from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.chunk import store_in_task, store_in_thread
from zmqcluster.bus.stored_queues.enqueue import EnqueueOptions, checked_value
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.stored_queues.message_ids import checked_ids, error_of_many, new_ids, note_results, reused_ids
from zmqcluster.errors import ConfigError, EnqueueError

CHUNK_MAX = 1_000
CHUNK_BYTES_MAX = 2**20
HELD_BYTES_MAX = 2**30  # of the values that wait for their ids. A generator may have no end
ITEM_BYTES = 100  # the memory of a message beside its encoded value
UNEQUAL = (
    "enqueue_many needs one id for each value, and got {} ids than values. Nothing was stored. If both come from one "
    "generator, make a list of it first"
)
TOO_MUCH = (
    "with ids, enqueue_many reads all values before it stores any, and these need more than 1 GiB of memory. Nothing "
    "was stored. Divide them among several calls"
)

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


class EnqueueManyCall:
    """It has the arguments of ``Bus.enqueue_many``. Call ``result`` or ``outcome``."""

    def __init__(self, lifetime: Lifetime, options: EnqueueOptions, values: object, ids: object) -> None:
        self._lifetime = lifetime
        self._options = options
        self._values = checked_iterable(values, "values")
        self._ids = None if ids is None else checked_iterable(ids, "ids")
        check_same_order(values, ids)
        if ids is values and not isinstance(values, list | tuple):  # a generator would have no items left for the ids
            self._values, self._ids = tee(self._values)
        self._checked_ids: list[str] = []
        self._held_chunks: list[list[bytes]] | None = None
        self._confirmed_ids: list[str] = []
        self._reused: list[tuple[str, str]] = []

    def result(self) -> list[str]:
        """Block until all messages are stored, and return their ids."""
        for _ in self._check_ahead():
            pass
        span, self._options = self._options.start_span()
        with span, self._reported_errors():
            for ids, chunk in self._commits():
                store_in_thread(self._lifetime, chunk)
                self._on_committed(ids, chunk)
        return self._confirmed_ids

    async def outcome(self) -> list[str]:
        """``result`` on any loop."""
        for _ in self._check_ahead():
            await asyncio.sleep(0)
        span, self._options = self._options.start_span()
        with span, self._reported_errors():
            for ids, chunk in self._commits():
                await store_in_task(self._lifetime, chunk)
                self._on_committed(ids, chunk)
        return self._confirmed_ids

    def _check_ahead(self) -> Iterator[None]:
        """Raise for a bad argument, as far as that is possible before the first commit. Yield after each chunk."""
        if isinstance(self._values, list | tuple):
            count = len(self._values)
            for _ in _chunks(self._values):
                yield
        elif self._ids is not None:
            self._held_chunks = []
            count = yield from _read_into(self._held_chunks, self._values)
        else:
            return  # the values are streamed
        if self._ids is not None:
            remaining = islice(self._ids, count + 1)
            while ids := checked_ids(islice(remaining, CHUNK_MAX)):
                self._checked_ids += ids
                yield
            if len(self._checked_ids) != count:
                raise ConfigError(UNEQUAL.format("fewer" if len(self._checked_ids) < count else "more"))

    def _commits(self) -> Iterator[tuple[list[str], PendingMessages]]:
        given_ids = iter(self._checked_ids)
        for values in _chunks(self._values) if self._held_chunks is None else self._held_chunks:
            ids = new_ids(len(values)) if self._ids is None else list(islice(given_ids, len(values)))
            chunk = self._options.chunk(zip(ids, values, strict=True))
            if self._ids is not None:
                note_results(self._lifetime.scope, chunk)
            yield ids, chunk

    def _on_committed(self, ids: list[str], chunk: PendingMessages) -> None:
        self._confirmed_ids += ids
        if self._ids is not None:
            self._reused += reused_ids(self._lifetime.scope, chunk)

    @contextmanager
    def _reported_errors(self) -> Iterator[None]:
        try:
            yield
        except EnqueueError as error:
            error.with_details(confirmed_count=len(self._confirmed_ids), is_of_many=True)
            raise
        except BaseException as error:
            if self._confirmed_ids:
                error.add_note(f"enqueue_many had confirmed the first {len(self._confirmed_ids):,} messages")
            raise
        if self._reused:
            raise error_of_many(self._options.topic, self._reused, len(self._confirmed_ids))


def _read_into(chunks: list[list[bytes]], values: Iterable[object]) -> Generator[None, None, int]:
    """Return the number of values. Each is encoded at once, because a generator may reuse its object."""
    count = size_bytes = 0
    for chunk in _chunks(values):
        chunks.append(chunk)
        count += len(chunk)
        size_bytes += sum(map(len, chunk))
        if size_bytes + count * ITEM_BYTES > HELD_BYTES_MAX:
            raise ConfigError(TOO_MUCH)
        yield
    return count


def _chunks(values: Iterable[object]) -> Iterator[list[bytes]]:
    """Encode the values. Raises EncodeError and FrameTooLarge."""
    remaining = iter(values)
    while chunk := _next_values(remaining):
        yield chunk


def _next_values(values: Iterator[object]) -> list[bytes]:
    chunk = []
    size_bytes = 0
    for value in islice(values, CHUNK_MAX):
        chunk.append(encoded := checked_value(value))
        size_bytes += len(encoded)
        if size_bytes >= CHUNK_BYTES_MAX:
            break
    return chunk


# --- checks for arguments that would silently give wrong messages. They read no item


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
