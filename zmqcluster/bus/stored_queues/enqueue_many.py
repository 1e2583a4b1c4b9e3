"""The caller's side of ``enqueue_many``: it encodes a chunk of the values, waits for its commit, and goes on.

With ids, all values are read and counted before the first commit, because a message under the id of another value could
not be corrected. A list or a tuple is always checked first. Any other iterable is read exactly once.
"""

import asyncio
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice, tee

from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.chunk import store_in_task, store_in_thread
from zmqcluster.bus.stored_queues.enqueue import EnqueueOptions, checked_value
from zmqcluster.bus.stored_queues.group_commit import PendingMessages
from zmqcluster.bus.stored_queues.iterables import check_same_order, checked_iterable
from zmqcluster.bus.stored_queues.message_ids import checked_ids, new_ids
from zmqcluster.bus.stored_queues.reused_ids import error_of_many, note_results, reused_ids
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
