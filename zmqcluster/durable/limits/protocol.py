"""The protocol between a job and a limit: the phases of a permit, the messages, and the rate window. It has no I/O.

A *permit* occupies one slot of a limit, for one step or for a whole job. A *grant* allows one try under a permit. A
*holder* is the limit's record of a permit that has a slot.

    REQUESTED ──> OFFERED ──> TAKEN ──> SPENT ──> RELEASED
                   │  │ ^                │ │ ^
                   │  │ └── RENEWING <───┘ v │
                   │  └───> PAUSED         KEPT
                   └──────> WITHDRAWN

The job and the limit each store their own view of the phase, and the job's worker tells its view when it answers a
grant. The words in quotes are stored or sent, and must stay. The code uses the names of the first column, through
``JobSide``, ``LimitSide`` and ``GrantAnswer``.

    phase      meaning                                          job stores  limit stores  worker answers
    REQUESTED  it waits in the limit's backlog                  "asked"
    OFFERED    a grant is committed, and the job has not got it "asked"     "unspent"     "later", or a revision
    PAUSED     the job cannot take the grant for a long time    "asked"     "spent"       "paused"
    TAKEN      an attempt has the grant; its try has not begun  "granted"   "unspent"     "taken"
    SPENT      the try has begun, or never will                 "granted"   "spent"       "spent"
    KEPT       a whole job sleeps or waits, and keeps the slot  "kept"      "spent"       "spent"
    RENEWING   the try was lost, and needs another grant        "asked"     "renewing"    "spent", to the old grant
    WITHDRAWN  released before its grant was taken                                        "unknown"
    RELEASED   released with the end of its try or its job                                "unknown"
    UNREADABLE the state of its worker is corrupt

The limit learns of a phase late: from a letter of the job, from an answer, or from the job's stored state.
``TRANSITIONS`` says what the limit does then.
"""

from collections.abc import Sequence
from enum import Enum, auto
from math import ceil
from typing import Any, Final, NamedTuple

# A limit or a worker that has not run for so long is taken to be down. This outlasts a failover and the next scan for
# alarms and mail.
STALLED_MS = 30_000


# --- the phases of a permit


class Phase(Enum):
    """Where a permit is in its life. The table at the top of this file defines each phase."""

    REQUESTED = auto()
    OFFERED = auto()
    PAUSED = auto()
    TAKEN = auto()
    SPENT = auto()
    KEPT = auto()
    RENEWING = auto()
    WITHDRAWN = auto()
    RELEASED = auto()
    UNREADABLE = auto()


class JobSide:
    """The statuses that a job stores. Each is named after the phase with which it begins."""

    REQUESTED: Final = "asked"
    TAKEN: Final = "granted"
    KEPT: Final = "kept"


class LimitSide:
    """The statuses that a limit stores for a holder. Each is named after the phase with which it begins."""

    OFFERED: Final = "unspent"
    SPENT: Final = "spent"
    RENEWING: Final = "renewing"


class GrantAnswer:
    """The answers of a job's worker to a grant.

    A worker whose state may have been restored from a backup since the grant answers with its revision instead, an int.
    The grant then stays OFFERED.
    """

    OFFERED: Final = "later"  # the job cannot take it now
    PAUSED: Final = "paused"
    TAKEN: Final = "taken"
    SPENT: Final = "spent"
    RELEASED: Final = "unknown"  # as far as this instance of the worker knows, which may be stale


class Transition(NamedTuple):
    """What a limit does with a holder.

    Attributes:
        status: the holder's new ``LimitSide``. None frees its slot.
        may_have_run: whether a try may have used the grant, which then counts against the rate. Otherwise the grant's
            share of the pace is given back.
    """

    status: str | None
    may_have_run: bool


# By the phase in which the limit has found a holder's permit. The other phases change nothing in the limit.
TRANSITIONS: Final = {
    Phase.SPENT: Transition(LimitSide.SPENT, may_have_run=True),
    # The audit looks at spent grants. It finds that this job still asks, and has the grant renewed.
    Phase.PAUSED: Transition(LimitSide.SPENT, may_have_run=False),
    Phase.RENEWING: Transition(LimitSide.RENEWING, may_have_run=True),
    Phase.WITHDRAWN: Transition(None, may_have_run=False),
    Phase.RELEASED: Transition(None, may_have_run=True),
    Phase.UNREADABLE: Transition(None, may_have_run=True),
}


# --- the messages. Letters and calls carry a PermitRequest and a GrantPace as plain tuples

GRANT = "@job grant"  # the call with which a limit delivers a grant to the job's worker
# Follows the fields of the PermitRequest in a "release" whose job keeps its group's turn.
RESERVE = "reserve"


class PermitRequest(NamedTuple):
    """A job's request for a permit. The letters "ask", "ask_again" and "release" carry it, and so does a grant.

    Attributes:
        ticket: identifies the permit, and sorts by the time of arrival.
        number: grows when the permit needs another grant, because its try was lost.
        kind: with ``key``, the job's worker.
        step: the name of the step, or "" for the whole job.
    """

    ticket: str
    number: int
    kind: str
    key: str
    job_id: str
    step: str
    group: str
    priority: int
    cost: float


class GrantPace(NamedTuple):
    """The share of a rate's period that a grant takes, and how far grants may be ahead of an even pace."""

    interval_ms: float = 0.0
    burst_ms: float = 0.0


def request_of(fields: Sequence[Any]) -> PermitRequest:
    """Return the request that was sent or stored as ``fields``, to which a later release may have added."""
    return PermitRequest(*fields[: len(PermitRequest._fields)])


def new_ticket(now_ms: int, arrival: int, job_id: str, attempt: int) -> str:
    """Return the ticket of a request. ``arrival`` orders those that one node makes within a millisecond."""
    return f"{now_ms:012x}.{arrival % 2**32:08x}.{job_id}.{attempt}"


def ticket_in_place_of(earlier: str, ticket: str) -> str:
    """Return a ticket that is as unique as ``ticket``, and has the time and the place of an earlier one."""
    place = earlier.split(".")[:2]
    return ".".join([*place, ticket])


def time_of_ticket(ticket: str) -> int:
    """Return the Unix time in ms at which a job has asked."""
    return int(ticket.partition(".")[0], 16)


# --- the rate

BUCKETS_COUNT = 100  # of a period
BURST_SHARE = 0.05  # of a period's grants may be made at once
ROUNDING = 1e-9  # the relative error that a sum of costs may have


class RateWindow:
    """A rate limiter: a sliding window, which is the guarantee, and an even pace (GCRA), which keeps bursts small.

    A grant counts against the rate while it is unspent, and for a whole period from the moment at which the limit
    learns that it is spent. So no window has more than the rate of grants, or of tries, however late a grant arrives,
    and no two clocks are compared.

    The object is a view of two saved lists, which it changes in place.

    Args:
        rate: the sum of costs that a period allows, and the period in seconds.
        spent: the buckets of spent grants, the oldest first. Each is ``[Unix time in ms, sum of costs]``.
        paced: one item, the Unix time in ms at which an even pace would make the next grant.
    """

    def __init__(self, rate: Sequence[float], spent: list[list[float]], paced: list[float]) -> None:
        self._count = rate[0]
        self.period_ms = rate[1] * 1000
        self.burst_ms = self.period_ms * BURST_SHARE
        self._spent = spent
        self._paced = paced

    def interval_ms(self, cost: float) -> float:
        """Return the share of the period that a grant with this cost takes."""
        return min(cost / self._count, 1) * self.period_ms

    def due_ms(self, cost: float, unspent: float, now_ms: int) -> float | None:
        """Return when a grant may be made, or None if the unspent grants, which cost ``unspent``, must be spent first.

        A cost above the rate counts as the whole rate, so that grant still runs, and has a period to itself.
        """
        self._expire(now_ms)
        due_ms = self._paced[0] - self.burst_ms
        spent = sum(bucket[1] for bucket in self._spent)
        excess = unspent + spent + min(cost, self._count) - self._count * (1 + ROUNDING)
        for time_ms, bucket_cost in self._spent:
            if excess <= 0:
                break
            excess -= bucket_cost
            due_ms = max(due_ms, time_ms + self.period_ms)
        return due_ms if excess <= 0 else None

    def on_granted(self, cost: float, now_ms: int) -> None:
        """Advance the pace by one grant."""
        self._paced[0] = max(self._paced[0], now_ms) + self.interval_ms(cost)

    def on_unused(self, cost: float) -> None:
        """Take back the advance of the pace for a grant that no try has used."""
        self._paced[0] -= self.interval_ms(cost)

    def on_spent(self, cost: float, now_ms: int) -> None:
        """Add a grant to the window. Its bucket gets the time of this last entry, so that no entry expires early."""
        self._expire(now_ms)
        spent = self._spent
        bucket_ms = ceil(self.period_ms / BUCKETS_COUNT)
        time_ms = now_ms + 1  # the clock rounds down
        if spent and spent[-1][0] // bucket_ms == time_ms // bucket_ms:
            cost += spent.pop()[1]
        spent.append([time_ms, cost])

    def _expire(self, now_ms: int) -> None:
        """Drop the buckets that have left the window, and correct the times that a clock which was ahead has saved."""
        spent = self._spent
        while spent and spent[0][0] + self.period_ms <= now_ms:
            del spent[0]
        if spent and spent[-1][0] > now_ms + 1:
            spent[:] = [[min(time_ms, now_ms + 1), cost] for time_ms, cost in spent]
        self._paced[0] = min(self._paced[0], now_ms + self.period_ms + self.burst_ms)
