"""The backlog of a limit: the requests that wait for a slot, in three Tables with a cache, and the reservations.

    waiting    group, rank, ticket -> PermitRequest
    ready      rank, group                        the groups that may have a request to grant
    arrivals   ticket                             for the oldest wait

A *ticket* identifies a request, and sorts by its time of arrival. A *rank* is a priority as text that sorts the highest
first. A *group* in a key is the hash of the group's name. The *head* of a group is its first request in ``waiting``.

Within a rank, a cursor goes round the groups. They are ordered by their hashes, so that new groups with ever higher
names cannot keep the cursor from coming round. ``ready`` may have too many entries, which ``peek`` corrects. So no
write needs a read, and a full group is passed over once, however many requests it has.

A *reservation* is a former holder that has no slot, and that the limit expects back. There are two cases:

- The limit is ordered, and the job's work is unfinished: it waits for a retry, is held, or its worker cannot start. The
  reservation counts against ``running_per_group``, so no later job of the group can pass, but not against ``running``.
- The job's state cannot be read, so the job cannot be told that it has lost its slot. If the state is repaired, the
  audit puts the job's request back into the backlog.

A reservation belongs to a step of a job, and not to a ticket, because the job asks again with a new ticket. That
request waits in the backlog like any other, but passes the full group.

Reservations are rows of ``waiting``, under a prefix that no group has. Release 0.3 never reads them there,
whereas it would warn of another table, and would take further rows of ``holders`` for permits that may run.
"""

import asyncio
from bisect import bisect_left, bisect_right, insort
from collections import Counter
from collections.abc import Callable, Iterator
from functools import lru_cache
from hashlib import blake2b
from itertools import chain, zip_longest
from typing import Any, NamedTuple

from zmqcluster.durable.limits.protocol import PermitRequest, request_of, time_of_ticket
from zmqcluster.durable.rows.stored_format import AFTER_ALL_KEYS, decode_table_key, decode_value, encode_table_key
from zmqcluster.durable.rows.table import Table

PRIORITY_MAX = 1_000_000
RANK_LENGTH = 6  # hexadecimal digits
PREFETCHED_GROUPS = 64
CURSORS_MAX = 256  # priorities that remember whose turn it is

ENTRIES_MAX = 16_384  # of a cache, including the bounds of its ranges. A full cache is emptied
PAGE_ROWS = 128
AHEAD_ROWS = 2  # of a prefix: its first entry, and the one that is first after that
END = "~"  # above all keys, which are digits, letters and dots

RESERVED = "reserved."  # the keys of groups begin with a hexadecimal digit


class PermitBacklog:
    """The waiting requests. ``cursors`` is a saved dict: by rank, the group that had the last turn."""

    def __init__(
        self, waiting: Table[str, Any], ready: Table[str, Any], arrivals: Table[str, Any], cursors: dict[str, str]
    ) -> None:
        self._waiting = CachedTable(waiting)
        self._ready = CachedTable(ready)
        self._arrivals = CachedTable(arrivals)
        self._cursors = cursors

    def add(self, request: PermitRequest) -> None:
        self._waiting.put(_key_of(request), tuple(request))
        self._ready.put(_rank_of(request.priority) + _hash_of(request.group), True)
        self._arrivals.put(request.ticket, True)

    def reopen(self, group: str) -> None:
        """Have ``peek`` look again at a group that was full, and find the rank of its head."""
        self._ready.put(_rank_of(PRIORITY_MAX) + _hash_of(group), True)

    async def contains(self, request: PermitRequest) -> bool:
        return await self._waiting.first(_key_of(request)) is not None

    async def remove(self, request: PermitRequest) -> None:
        group = _hash_of(request.group)
        self._waiting.delete(_key_of(request))
        self._arrivals.delete(request.ticket)
        self._correct(_rank_of(request.priority), group, await self._head_of(group))

    async def take(self, request: PermitRequest) -> None:
        """Remove the request that ``peek`` has returned, and give the turn to the next group."""
        cursors = self._cursors
        rank = _rank_of(request.priority)
        cursors.pop(rank, None)  # so that the dict has the least recently used rank first
        cursors[rank] = _hash_of(request.group)
        if len(cursors) > CURSORS_MAX:
            del cursors[next(iter(cursors))]
        await self.remove(request)

    async def peek(self, choose: Callable[[PermitRequest], PermitRequest | None]) -> PermitRequest | None:
        """Return the request whose turn it is.

        ``choose`` gets the head of a group. It returns the request of that group which may run, or None if it is full.
        """
        while (first := await self._ready.first()) is not None:
            rank = first[0][:RANK_LENGTH]
            after_cursor = await self._ready.first(rank, _key_after(rank + self._cursors.get(rank, "")))
            key, _ = after_cursor or first
            group = key[RANK_LENGTH:]
            if not self._waiting.has_head(group):
                following = self._ready.cached_keys(key, PREFETCHED_GROUPS)
                await self._waiting.prefetch([each[RANK_LENGTH:] for each in following])
            head = await self._head_of(group)
            if head is not None:
                head = choose(head)
            was_wrong = self._correct(rank, group, head)
            if not was_wrong:
                return head
        return None

    def upcoming(self, count_max: int) -> Iterator[PermitRequest]:
        """Yield the requests that will probably be next, in their order, as far as they are in memory."""
        first = self._ready.cached_keys("", 1)
        if not first:
            return
        rank = first[0][:RANK_LENGTH]
        after_cursor = self._ready.cached_keys(_key_after(rank + self._cursors.get(rank, "")), count_max)
        turns = dict.fromkeys([*after_cursor, *self._ready.cached_keys(rank, count_max)])
        groups = [key[RANK_LENGTH:] for key in turns if key.startswith(rank)][:count_max]
        rounds_count = count_max // len(groups)
        queues = [self._waiting.cached_values(group + rank, rounds_count) for group in groups]
        for fields in chain.from_iterable(zip_longest(*queues)):
            if fields is not None:
                yield request_of(fields)

    async def oldest_ms(self) -> int | None:
        """Return the Unix time at which the oldest request was made, or None if no request waits."""
        first = await self._arrivals.first()
        return None if first is None else time_of_ticket(first[0])

    async def _head_of(self, group: str) -> PermitRequest | None:
        first = await self._waiting.first(group)
        return None if first is None else request_of(first[1])

    def _correct(self, rank: str, group: str, head: PermitRequest | None) -> bool:
        """Move an entry of ``ready`` to the rank of its group's head, or delete it. Return whether it was wrong."""
        if head is not None and _rank_of(head.priority) == rank:
            return False
        self._ready.delete(rank + group)
        if head is not None:
            self._ready.put(_rank_of(head.priority) + group, True)
        return True


def _key_of(request: PermitRequest) -> str:
    return _hash_of(request.group) + _rank_of(request.priority) + request.ticket


@lru_cache(maxsize=CURSORS_MAX)
def _rank_of(priority: int) -> str:
    return f"{PRIORITY_MAX - priority:0{RANK_LENGTH}x}"


@lru_cache(maxsize=1024)
def _hash_of(group: str) -> str:
    return blake2b(group.encode(), digest_size=12).hexdigest()


def _key_after(key: str) -> str:
    """Return a text between this key and the next one."""
    return key + " "


class CachedTable:
    """A write-through cache of a Table. It knows *ranges* of keys whose entries are all in memory.

    A read of the store waits for the commit before it, so one read for each grant would halve a limit's speed. The
    cache is always right, because its server alone writes the table, and restarts when a handler fails.
    """

    def __init__(self, table: Table[str, Any]) -> None:
        self._table = table
        # The start and the end of each range, sorted. A key is inside a range if an odd number of them is not above it.
        self._bounds: list[str] = []
        self._keys: list[str] = []  # sorted
        self._values: dict[str, Any] = {}

    def put(self, key: str, value: Any) -> None:
        if self._values.get(key) != value:
            self._table[key] = value
            self._make_room()
            if self._end_of_range(key) is not None:
                self._add(key, value)

    def delete(self, key: str) -> None:
        if self._values.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]
        del self._table[key]

    async def first(self, prefix: str = "", start: str = "") -> tuple[str, Any] | None:
        """Return the first entry whose key has the prefix, from ``start`` on."""
        start = max(prefix, start)
        end = prefix + END
        while start < end:
            range_end = self._end_of_range(start)
            if range_end is None:
                await self._load([start], PAGE_ROWS)
                continue
            index = bisect_left(self._keys, start)
            if index < len(self._keys) and self._keys[index] < min(range_end, end):
                key = self._keys[index]
                return key, self._values[key]
            start = range_end
        return None

    def cached_keys(self, start: str, count_max: int) -> list[str]:
        """Return the first keys from ``start`` on that are in memory."""
        index = bisect_left(self._keys, start)
        return self._keys[index : index + count_max]

    def cached_values(self, prefix: str, count_max: int) -> list[Any]:
        """Return the values of the first keys with the prefix that are in memory."""
        return [self._values[key] for key in self.cached_keys(prefix, count_max) if key.startswith(prefix)]

    def has_head(self, prefix: str) -> bool:
        """Return whether the first AHEAD_ROWS entries with the prefix are known without a read."""
        range_end = self._end_of_range(prefix)
        if range_end is None:
            return False
        if range_end >= prefix + END:
            return True
        return bisect_left(self._keys, range_end) - bisect_left(self._keys, prefix) >= AHEAD_ROWS

    async def prefetch(self, prefixes: list[str]) -> None:
        """Read the first entries of each prefix, in one round trip."""
        missing = [each for each in prefixes if not self.has_head(each)]
        if missing:
            await self._load(missing, max(AHEAD_ROWS, PAGE_ROWS // len(prefixes)))

    def _end_of_range(self, key: str) -> str | None:
        """Return the end of the range that contains the key, or None if no range does."""
        index = bisect_right(self._bounds, key)
        return self._bounds[index] if index % 2 else None

    async def _load(self, starts: list[str], count_max: int) -> None:
        """Read a range from each start on into the cache."""
        pages = await asyncio.gather(*[self._read(start, count_max) for start in starts])
        self._make_room()
        for start, (rows, end) in zip(starts, pages, strict=True):
            for key, value in rows:
                if key not in self._values:
                    self._add(key, decode_value(value))
            self._add_range(start, end)

    async def _read(self, start: str, count_max: int) -> tuple[list[tuple[str, bytes]], str]:
        """Return the first entries from ``start`` on, and the end of the range that has no others."""
        rows: list[tuple[bytes, bytes]] = []
        unread = encode_table_key(start)
        end = AFTER_ALL_KEYS
        while not rows and unread < end:  # the running handler may have deleted a whole page
            rows, unread, end = await self._table._page(unread, end, False, count_max)
        entries = [(str(decode_table_key(key)), value) for key, value in rows]
        has_more = unread < end
        return entries, _key_after(entries[-1][0]) if has_more else END

    def _add(self, key: str, value: Any) -> None:
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value

    def _add_range(self, start: str, end: str) -> None:
        """Add a range, and merge it with those that it touches."""
        first = bisect_left(self._bounds, start)
        last = bisect_right(self._bounds, end)
        bounds = []
        if first % 2 == 0:  # otherwise an earlier range reaches the start
            bounds.append(start)
        if last % 2 == 0:  # otherwise a later range reaches the end
            bounds.append(end)
        self._bounds[first:last] = bounds

    def _make_room(self) -> None:
        if len(self._keys) + len(self._bounds) >= ENTRIES_MAX:
            self._bounds = []
            self._keys = []
            self._values = {}


class Reservation(NamedTuple):
    """The ``request`` that has had no slot since the Unix time ``since_ms``, and its successor in the backlog."""

    request: PermitRequest
    since_ms: int
    queued: PermitRequest | None = None


class Reservations:
    """The reservations of a limit: rows by ticket, all of which are also in memory.

    Attributes:
        groups: how many reservations each group has.
    """

    def __init__(self, table: Table[str, Any]) -> None:
        self._table = table
        self._by_step: dict[tuple[str, str], Reservation] = {}
        self._queued: dict[str, list[PermitRequest]] = {}  # by group
        self.groups: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._by_step)

    def __iter__(self) -> Iterator[Reservation]:
        return iter(self._by_step.values())

    async def load(self) -> None:
        async for fields, since_ms, queued, *_ in self._table.values(prefix=RESERVED):
            self._add(Reservation(request_of(fields), since_ms, None if queued is None else request_of(queued)))

    def find(self, request: PermitRequest) -> Reservation | None:
        """Return the reservation of the step that has made a request."""
        return self._by_step.get((request.job_id, request.step))

    def queued_in(self, group: str) -> PermitRequest | None:
        """Return a request in the backlog that has a reservation in this group."""
        return self._queued[group][0] if group in self._queued else None

    def any_queued(self) -> PermitRequest | None:
        """Return a request in the backlog that has a reservation."""
        return next((requests[0] for requests in self._queued.values()), None)

    def put(self, reservation: Reservation) -> None:
        """Add a reservation, or replace that of its step."""
        request, since_ms, queued = reservation
        self.discard(request)
        self._add(reservation)
        self._table[RESERVED + request.ticket] = (tuple(request), since_ms, None if queued is None else tuple(queued))

    def discard(self, request: PermitRequest) -> Reservation | None:
        """Remove the reservation of the step that has made a request, and return it."""
        reservation = self._by_step.pop((request.job_id, request.step), None)
        if reservation is None:
            return None
        del self._table[RESERVED + reservation.request.ticket]
        group = reservation.request.group
        self.groups[group] -= 1
        if not self.groups[group]:
            del self.groups[group]
        if reservation.queued is not None:
            self._queued[group].remove(reservation.queued)
            if not self._queued[group]:
                del self._queued[group]
        return reservation

    def _add(self, reservation: Reservation) -> None:
        request = reservation.request
        self._by_step[request.job_id, request.step] = reservation
        self.groups[request.group] += 1
        if reservation.queued is not None:
            self._queued.setdefault(request.group, []).append(reservation.queued)
