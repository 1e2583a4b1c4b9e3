"""The caller's side of ``enqueue_many``: it encodes a chunk of the values, waits for its commit, and goes on."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from contextlib import contextmanager
from itertools import chain, islice, tee
from typing import Any, NamedTuple

from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.enqueue import CommitWait, EnqueueOptions, checked_id, checked_value, new_ids
from zmqcluster.errors import ConfigError, EnqueueError

__all__ = ["EnqueueManyCall"]

CHUNK_MAX = 1_000
CHUNK_BYTES_MAX = 2**20
IDS_AHEAD_MAX = 1_000_000  # of a generator, which may have no end
# These can be read twice. Another object that has a length may still wrap a generator, as a progress bar does.
COLLECTIONS = (list, tuple, range, set, frozenset, deque, KeysView, ValuesView, ItemsView)
UNEQUAL = "enqueue_many needs one id for each value, and got {} ids than values"
SHARED = ". If both come from one generator, make a list of it first"


class EncodedChunk(NamedTuple):
    ids: list[str]  # empty if they are to be generated
    values: list[bytes]


class EnqueueManyCall:
    """It has the arguments of ``Bus.enqueue_many``. Call ``result`` or ``outcome``."""

    def __init__(self, lifetime: Lifetime, options: EnqueueOptions, values: object, ids: object) -> None:
        self._lifetime = lifetime
        self._options = options
        self._values = _checked_iterable(values, "values")
        self._ids = None if ids is None else _checked_iterable(ids, "ids")
        if isinstance(ids, set | frozenset) and ids is not values:
            raise ConfigError("ids of enqueue_many cannot be a set, whose order would not match that of the values")
        self._is_one_stream = ids is values and not isinstance(values, COLLECTIONS)
        if self._is_one_stream:  # each would otherwise get half of the items
            self._values, self._ids = tee(self._values)
        self._confirmed_ids: list[str] = []

    def result(self) -> list[str]:
        """Block until all messages are stored, and return their ids."""
        for _ in self._check_ahead():
            pass
        with self._options.start_span(), self._counted_errors():
            for ids, wait in self._commits():
                wait.in_thread(self._lifetime.attachment())
                self._confirmed_ids += ids
        return self._confirmed_ids

    async def outcome(self) -> list[str]:
        """``result`` on any loop."""
        for _ in self._check_ahead():
            await asyncio.sleep(0)
        with self._options.start_span(), self._counted_errors():
            for ids, wait in self._commits():
                await wait.in_task(await self._lifetime.async_attachment())
                self._confirmed_ids += ids
        return self._confirmed_ids

    def _check_ahead(self) -> Iterator[object]:
        """Raise for a bad argument, as far as that is possible before the first commit. Yield after each chunk."""
        if isinstance(self._values, COLLECTIONS):
            yield from _chunks(self._values, None)
        if self._ids is not None and not self._is_one_stream:
            yield from self._read_ids(self._ids)

    def _read_ids(self, ids: Iterable[object]) -> Iterator[None]:
        """Read them before the values. They are returned anyway, so that takes no further memory.

        Ids that are drawn from the generator of the values, as in ``ids=map(str, values)``, thereby leave no value.
        Read in turns, they would store messages under the ids of other values, and a rerun would drop those values.
        """
        values_count = len(self._values) if isinstance(self._values, COLLECTIONS) else None
        count_max = IDS_AHEAD_MAX if values_count is None else values_count + 1
        remaining = iter(ids)
        ahead = islice(remaining, None if isinstance(ids, COLLECTIONS) else count_max)
        checked: list[str] = []
        while chunk := [checked_id(each) for each in islice(ahead, CHUNK_MAX)]:
            checked += chunk
            yield
        if values_count is not None and len(checked) != values_count:
            raise ConfigError(UNEQUAL.format("fewer" if len(checked) < values_count else "more"))
        self._ids = chain(checked, remaining)

    def _commits(self) -> Iterator[tuple[list[str], CommitWait]]:
        for given_ids, values in _chunks(self._values, self._ids):
            ids = given_ids or new_ids(len(values))
            yield ids, CommitWait(self._options.pending(ids, values), self._options.timeout_s)

    @contextmanager
    def _counted_errors(self) -> Iterator[None]:
        try:
            yield
        except EnqueueError as error:
            error.with_details(confirmed_count=len(self._confirmed_ids), is_of_many=True)
            raise
        except BaseException as error:
            if self._confirmed_ids:
                error.add_note(f"enqueue_many had confirmed the first {len(self._confirmed_ids):,} messages")
            raise


def _checked_iterable(given: object, name: str) -> Iterable[Any]:
    if isinstance(given, str | bytes | bytearray | memoryview | Mapping) or not isinstance(given, Iterable):
        raise ConfigError(
            f"{name} of enqueue_many is a list or another iterable, with an item for each message, and cannot be of "
            f"type {type(given).__name__}. For a single message, use enqueue"
        )
    return given


def _chunks(values: Iterable[object], ids: Iterable[object] | None) -> Iterator[EncodedChunk]:
    """Check and encode the arguments. Raises ConfigError, EncodeError and FrameTooLarge."""
    remaining_values = iter(values)
    remaining_ids = iter(() if ids is None else ids)
    while encoded := _next_values(remaining_values):
        given_ids = [checked_id(each) for each in islice(remaining_ids, len(encoded))]
        if ids is not None and len(given_ids) < len(encoded):
            raise ConfigError(UNEQUAL.format("fewer"))
        yield EncodedChunk(given_ids, encoded)
    for _ in remaining_ids:
        raise ConfigError(UNEQUAL.format("more") + SHARED)


def _next_values(values: Iterator[object]) -> list[bytes]:
    chunk = []
    size_bytes = 0
    for value in islice(values, CHUNK_MAX):
        chunk.append(encoded := checked_value(value))
        size_bytes += len(encoded)
        if size_bytes >= CHUNK_BYTES_MAX:
            break
    return chunk
