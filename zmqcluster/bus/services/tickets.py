"""Late binding: while all instances of a service are busy, its requests wait at their callers.

    caller                                              each instance
      │ ── a ticket: a call with its Demand ────────────────> │  waits among those of other callers
      │ ── an update, if the Demand has changed ────────────> │
      │ <─ the offer: the reply, how many requests it takes ─ │  when it has room, and this Demand is the oldest
      │ ── so many requests ────────────────────────────────> │  it *holds* that room for a short time
      │ ── the next ticket, or an update without requests ──> │  which ends the hold

An instance that hangs makes no offer. These messages only decide where a request is sent, so no loss or delay of them
can make it run twice. caller.py is the caller's end, and instance.py the instance's.
Source: the late binding of Sparrow.
"""

from typing import NamedTuple

# Each begins a tuple, which continues with the fields of a LineId and of a Demand.
TICKET = "ticket"
UPDATE = "update"


class LineId(NamedTuple):
    """Names the waiting line of one Bus for one service."""

    node: str
    number: int


class Demand(NamedTuple):
    """The requests that wait at one caller."""

    requests_count: int
    share_count: int  # those that this instance reports as waiting, so that the sum over all instances is right
    age_s: float  # of the oldest
    hold_s: float  # how long the instance holds the room that it offers


NO_DEMAND = Demand(0, 0, 0.0, 0.0)
