"""The server's side of a consumer's ``timeout_s``. The consumer's side is in bus/stored_queues/attempts.py.

An ordinary timeout drops a late reply, and does not tell whether the method has started. So the call for a stored
message has no timeout, and carries a *ticket* instead. When the time is over, the consumer asks the server's node:

    the call is still in the mailbox ──> it is *withdrawn*: the server refuses it in its turn, without the method
    the method has started           ──> the answer is the time since that start, and the reply comes as usual

Invariant: each call gets a reply or an error, so the consumer knows how many of its calls a server still holds.
"""

from __future__ import annotations

from math import inf
from typing import Any, TypeAlias

from zmqcluster import core
from zmqcluster.core import HANDLER_PREFIX, STATE_WRITER, Call, at_end, caller, current_scheduler
from zmqcluster.errors import LinkBusy, Refusal, UsageError
from zmqcluster.ids import Pid
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.support.node_local import NodeKey

__all__ = ["TIMED_LENGTH", "WITHDRAWN", "Ticket", "begin_timed_call", "time_left_s", "withdraw_call"]

Ticket: TypeAlias = tuple[str, float]  # a text that no other call has, and the timeout in seconds

TIMED_LENGTH = 11  # of a packed message that ends with a ticket. Release 0.8 ignores that field
WITHDRAWN = "a withdrawn call"  # ``node`` of the LinkBusy that refuses it
END_KEY = f"{STATE_WRITER}.timed_calls"  # unlike other ``at_end`` keys, this one does not keep a worker from expiring


class TimedCalls:
    """What a node knows about the timed calls of one server."""

    __slots__ = ("last_start_s", "withdrawn")

    def __init__(self) -> None:
        self.last_start_s = -inf
        self.withdrawn: set[Ticket] = set()


BY_SERVER: NodeKey[dict[Pid, TimedCalls]] = NodeKey("bus.timed_calls")


def _timed_calls_of(pid: Pid) -> TimedCalls:
    by_server = current_scheduler().node_local.setdefault(BY_SERVER, {})
    calls = by_server.get(pid)
    if calls is None:
        calls = TimedCalls()
        if at_end(pid, END_KEY, by_server.pop):
            by_server[pid] = calls
    return calls


def begin_timed_call(ticket: Ticket) -> None:
    """In the server, before the method. Raises a Refusal if the call was withdrawn, or its consumer has stopped."""
    calls = _timed_calls_of(core.self())
    if ticket in calls.withdrawn or caller().done():
        calls.withdrawn.discard(ticket)
        raise Refusal(LinkBusy(WITHDRAWN, f"its server was busy for more than {ticket[1]:g} s"))
    calls.last_start_s = current_scheduler().loop.time()


@remote(name="zmqcluster.bus:withdraw_call")
async def withdraw_call(server: Pid | str, ticket: Ticket) -> float | None:
    """Withdraw a call unless it has started. ``server`` is a pid, a name or the address of a worker in a shard.

    Returns:
        None if the call is withdrawn. Otherwise the seconds since the start of its method, or since a later start of
        that server, which goes on to the next call after a deferred reply.
    """
    scheduler = current_scheduler()
    pid = server if isinstance(server, Pid) else scheduler.whereis(server)
    if pid is None and scheduler.addresses is not None:
        pid = scheduler.addresses.running(server)
    if pid is None:
        return inf
    calls = _timed_calls_of(pid)
    if any(_ticket_of(each) == ticket for each in scheduler.messages_at(pid)):
        calls.withdrawn.add(ticket)
        return None
    return float(scheduler.loop.time() - calls.last_start_s)


def _ticket_of(message: Any) -> Ticket | None:
    if type(message) is not Call or message.method is None:
        return None
    match (message.method, *message.request):
        case ("@once", name, _, ("message", *_) as packed) | (name, ("message", *_) as packed):
            return packed[-1] if name.startswith(HANDLER_PREFIX) and len(packed) == TIMED_LENGTH else None
    return None


def time_left_s() -> float | None:
    """Return the time until the caller of the current handler times out, in seconds. After the timeout, return 0.0.

    The result is None if there is no deadline: outside the handler of a call, for a call whose timeout is None or 0,
    and for a call from a node whose release sends no deadline. Calls that the handler makes have their own timeouts. To
    pass the deadline on, use ``server.method.within(zc.time_left_s())``.
    """
    if (left_s := core.time_left_s()) is not None:
        return left_s
    try:
        ticket = _ticket_of(caller())
    except UsageError:
        return None
    if ticket is None:
        return None
    return max(0.0, float(_timed_calls_of(core.self()).last_start_s + ticket[1] - current_scheduler().loop.time()))
