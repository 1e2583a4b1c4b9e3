"""The caller's side of ``enqueue_many``: it encodes a chunk of the values, waits for its commit, and goes on."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sized
from contextlib import contextmanager
from itertools import repeat, tee
from typing import Any, NamedTuple

from zmqcluster.bus.lifecycle.lifetime import Lifetime
from zmqcluster.bus.stored_queues.enqueue import CommitWait, EnqueueOptions, checked_id, checked_value, new_ids
from zmqcluster.errors import ConfigError, EnqueueError

__all__ = ["EnqueueManyCall"]

CHUNK_MAX = 1_000
CHUNK_BYTES_MAX = 2**20
END: Any = object()  # of the ids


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
        if isinstance(values, Sized) and isinstance(ids, Sized) and len(values) != len(ids):
            raise ConfigError(f"enqueue_many needs one id for each value, and got {len(ids)} for {len(values)}")
        if isinstance(values, Iterator) and ids is values:  # each would otherwise get every second item
            self._values, self._ids = tee(self._values)
        self._confirmed_ids: list[str] = []

    def result(self) -> list[str]:
        """Block until all messages are stored, and return their ids."""
        for _ in self._check_collections():
            pass
        with self._options.start_span(), self._counted_errors():
            for ids, wait in self._commits():
                wait.in_thread(self._lifetime.attachment())
                self._confirmed_ids += ids
        return self._confirmed_ids

    async def outcome(self) -> list[str]:
        """``result`` on any loop."""
        for _ in self._check_collections():
            await asyncio.sleep(0)
        with self._options.start_span(), self._counted_errors():
            for ids, wait in self._commits():
                await wait.in_task(await self._lifetime.async_attachment())
                self._confirmed_ids += ids
        return self._confirmed_ids

    def _check_collections(self) -> Iterator[object]:
        """Raise for a bad item in an argument that can be read twice. Yield after each chunk."""
        if isinstance(self._values, Collection):
            yield from _chunks(self._values, None)
        if isinstance(self._ids, Collection):
            yield from _chunks(repeat(None, len(self._ids)), self._ids)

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
    remaining_ids = None if ids is None else iter(ids)
    chunk = EncodedChunk([], [])
    size_bytes = 0
    for value in values:
        chunk.values.append(encoded := checked_value(value))
        size_bytes += len(encoded)
        if remaining_ids is not None:
            if (message_id := next(remaining_ids, END)) is END:
                raise ConfigError("enqueue_many needs one id for each value, and got fewer ids than values")
            chunk.ids.append(checked_id(message_id))
        if len(chunk.values) >= CHUNK_MAX or size_bytes >= CHUNK_BYTES_MAX:
            yield chunk
            chunk = EncodedChunk([], [])
            size_bytes = 0
    if remaining_ids is not None and next(remaining_ids, END) is not END:
        raise ConfigError("enqueue_many needs one id for each value, and got more ids than values")
    if chunk.values:
        yield chunk
