"""Reservations: the former holders of a limit that have no slot, and that the limit expects back.

A holder becomes a reservation in two cases:

- The limit is ordered, and the job's work is unfinished: it waits for a retry, is held, or its worker cannot start. The
  reservation counts against ``running_per_group``, so no later job of the group can pass, but not against ``running``.
- The job's state cannot be read, so the job cannot be told that it has lost its slot. If the state is repaired, the
  audit puts the job's request back into the backlog.

A reservation belongs to a step of a job, and not to a ticket, because the job asks again with a new ticket. That
request waits in the backlog like any other, but passes the full group.

The rows are in the backlog's table ``waiting``, under a prefix that no group has. Release 0.3 never reads them there,
whereas it would warn of another table, and would take further rows of ``holders`` for permits that may run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

from zmqcluster.durable.limits.protocol import Request, request_of
from zmqcluster.durable.rows.table import Table

__all__ = ["RESERVED", "Reservation", "Reservations"]

RESERVED = "reserved."  # the keys of groups begin with a hexadecimal digit


class Reservation(NamedTuple):
    """The ``request`` that has had no slot since the Unix time ``since_ms``, and its successor in the backlog."""

    request: Request
    since_ms: int
    queued: Request | None = None


class Reservations:
    """The reservations of a limit: rows by ticket, all of which are also in memory.

    Attributes:
        groups: how many reservations each group has.
    """

    def __init__(self, table: Table[str, Any]) -> None:
        self._table = table
        self._by_step: dict[tuple[str, str], Reservation] = {}
        self._queued: dict[str, list[Request]] = {}  # by group
        self.groups: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._by_step)

    def __iter__(self) -> Iterator[Reservation]:
        return iter(self._by_step.values())

    async def load(self) -> None:
        async for fields, since_ms, queued, *_ in self._table.values(prefix=RESERVED):
            self._add(Reservation(request_of(fields), since_ms, None if queued is None else request_of(queued)))

    def find(self, request: Request) -> Reservation | None:
        """Return the reservation of the step that has made a request."""
        return self._by_step.get((request.job_id, request.step))

    def queued_in(self, group: str) -> Request | None:
        """Return a request in the backlog that has a reservation in this group."""
        return self._queued[group][0] if group in self._queued else None

    def any_queued(self) -> Request | None:
        """Return a request in the backlog that has a reservation."""
        return next((requests[0] for requests in self._queued.values()), None)

    def put(self, reservation: Reservation) -> None:
        """Add a reservation, or replace that of its step."""
        request, since_ms, queued = reservation
        self.discard(request)
        self._add(reservation)
        self._table[RESERVED + request.ticket] = (tuple(request), since_ms, None if queued is None else tuple(queued))

    def discard(self, request: Request) -> Reservation | None:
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
