"""The holders of a limit's permits: rows by ticket, all of which are also in memory."""

from __future__ import annotations

from collections import Counter
from typing import Any, Literal, NamedTuple

from zmqcluster.cluster.limits.backlog import request_of
from zmqcluster.otp.durable.jobs.permits.terms import Request
from zmqcluster.otp.durable.rows.table import Table

__all__ = ["Holder", "Holders"]


class Holder(NamedTuple):
    """Its grant is "unspent" or "spent"; or its try was lost, and it is "renewing": it waits for another grant."""

    request: Request
    since_ms: int
    status: Literal["unspent", "spent", "renewing"]


class Holders:
    """``by_ticket`` and ``renewing`` have the oldest first."""

    def __init__(self, table: Table[str, Any]) -> None:
        self._table = table
        self.by_ticket: dict[str, Holder] = {}
        self.renewing: dict[str, Request] = {}
        self.groups: Counter[str] = Counter()
        self.unspent_cost = 0.0
        self._unspent_count = 0

    async def load(self) -> None:
        for row in sorted([each async for each in self._table.values()], key=lambda each: each[1]):
            self._add(Holder(request_of(row[0]), row[1], row[2]))

    def put(self, holder: Holder) -> None:
        if (before := self.by_ticket.get(holder.request.ticket)) is not None:
            self._count(before, -1)
        self._add(holder)
        self._table[holder.request.ticket] = (tuple(holder.request), *holder[1:])

    def remove(self, ticket: str) -> None:
        self._count(self.by_ticket.pop(ticket), -1)
        del self._table[ticket]

    def _add(self, holder: Holder) -> None:
        self.by_ticket[holder.request.ticket] = holder
        self._count(holder, 1)

    def _count(self, holder: Holder, sign: int) -> None:
        request = holder.request
        self.groups[request.group] += sign
        if not self.groups[request.group]:
            del self.groups[request.group]
        if holder.status == "unspent":
            self._unspent_count += sign
            self.unspent_cost = self.unspent_cost + sign * request.cost if self._unspent_count else 0.0  # no drift
        elif holder.status == "renewing" and sign > 0:
            self.renewing[request.ticket] = request
        else:
            self.renewing.pop(request.ticket, None)
