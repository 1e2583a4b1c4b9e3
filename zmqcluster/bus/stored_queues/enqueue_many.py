"""The caller's side of ``enqueue_many``: it encodes a chunk of the values, waits for its commit, and goes on."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice, tee
from typing import NamedTuple

from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.chunk import store_in_task, store_in_thread
from zmqcluster.bus.stored_queues.enqueue import EnqueueOptions, checked_value
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.stored_queues.iterables import (
    can_read_twice,
    check_pairs,
    checked_iterable,
    is_file_reader,
    stated_length,
    without_progress_bar,
)
from zmqcluster.bus.stored_queues.message_ids import checked_ids, new_ids
from zmqcluster.bus.stored_queues.reused_ids import error_of_many, reused_ids
from zmqcluster.errors import ConfigError, EnqueueError

__all__ = ["EnqueueManyCall"]

log = logging.getLogger("zmqcluster.bus")

CHUNK_MAX = 1_000
CHUNK_BYTES_MAX = 2**20
IDS_AHEAD_MAX = 1_000_000  # of a generator, which may have no end
VALUES_AHEAD_BYTES_MAX = 64 * 2**20  # encoded
VALUES_AHEAD_S_MAX = 5.0
UNVERIFIED = "enqueue_many has got %d ids, but its values have the length %d. Unless that is an estimate, it will fail"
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
        self._values = checked_iterable(values, "values")
        self._ids = None if ids is None else checked_iterable(ids, "ids")
        if isinstance(ids, set | frozenset) and ids is not values:
            raise ConfigError("ids of enqueue_many cannot be a set, whose order would not match that of the values")
        self._is_one_stream = ids is values and not can_read_twice(values)
        if self._is_one_stream:  # each would otherwise get half of the items
            self._values, self._ids = tee(self._values)
        self._begun_chunks: Iterator[EncodedChunk] | None = None  # if values have been read ahead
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

    def _check_ahead(self) -> Iterator[object]:
        """Raise for a bad argument, as far as that is possible before the first commit. Yield after each chunk."""
        values, ids = without_progress_bar(self._values), self._ids
        if can_read_twice(values):
            yield from _chunks(values, None)
        if ids is not None and not self._is_one_stream:
            yield from self._read_ids(values, ids)
            check_pairs(values, ids)

    def _read_ids(self, values: object, ids: Iterable[object]) -> Iterator[None]:
        """Read them before the values. They are returned anyway, so that takes no further memory.

        Ids that are drawn from the generator of the values, as in ``ids=map(str, values)``, thereby leave no value.
        Read in turns, they would store messages under the ids of other values, and a rerun would drop those values.
        """
        values_count = len(values) if can_read_twice(values) else None
        count_max = IDS_AHEAD_MAX if values_count is None else values_count + 1
        if can_read_twice(ids):
            count_max = len(ids) + 1
        remaining = iter(ids)
        ahead = islice(remaining, count_max)
        checked: list[str] = []
        while chunk := checked_ids(islice(ahead, CHUNK_MAX)):
            checked += chunk
            yield
        self._ids = chain(checked, remaining)
        if values_count is not None and len(checked) != values_count:
            raise ConfigError(UNEQUAL.format("fewer" if len(checked) < values_count else "more"))
        if values_count is None and len(checked) < count_max:
            length = stated_length(self._values)
            if length != len(checked) and (length is not None or is_file_reader(values)):
                yield from self._read_values(len(checked), length)

    def _read_values(self, ids_count: int, length: int | None) -> Iterator[None]:
        """Read values that can be read only once into memory, to compare their number with that of the ids.

        That is done for the rows of a file, and for a ``length`` that differs, because the length of a progress bar
        may be an estimate. Any other generator is not read ahead, because its code may wait for the consumers.
        """
        chunks = _chunks(self._values, self._ids)
        ahead = []
        size_bytes = 0
        until_s = time.monotonic() + VALUES_AHEAD_S_MAX
        for chunk in chunks:
            ahead.append(chunk)
            size_bytes += sum(map(len, chunk.values))
            if size_bytes >= VALUES_AHEAD_BYTES_MAX or time.monotonic() >= until_s:
                if length is not None:
                    log.warning(UNVERIFIED, ids_count, length)
                break
            yield
        self._begun_chunks = chain(ahead, chunks)

    def _commits(self) -> Iterator[tuple[list[str], PendingMessages]]:
        for given_ids, values in self._begun_chunks or _chunks(self._values, self._ids):
            ids = given_ids or new_ids(len(values))
            yield ids, self._options.chunk(zip(ids, values, strict=True))

    def _on_committed(self, ids: list[str], chunk: PendingMessages) -> None:
        self._confirmed_ids += ids
        if self._ids is not None:
            self._reused += reused_ids(chunk)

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


def _chunks(values: Iterable[object], ids: Iterable[object] | None) -> Iterator[EncodedChunk]:
    """Check and encode the arguments. Raises ConfigError, EncodeError and FrameTooLarge."""
    remaining_values = iter(values)
    remaining_ids = iter(() if ids is None else ids)
    while encoded := _next_values(remaining_values):
        given_ids = checked_ids(islice(remaining_ids, len(encoded)))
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
