"""The server's side of a consumer's ``timeout_s``. The consumer's side is in bus/stored_queues/attempts.py.

An ordinary timeout drops a late reply, and does not tell whether the method has started. So the call for a stored
message has no timeout, and carries a *ticket* instead. When the time is over, the consumer asks the server's node:

    the call is still in the mailbox ──> it is *withdrawn*: the server refuses it in its turn, without the method
    the method has started           ──> the answer is the time since that start, and the reply comes as usual
    it has deferred its reply        ──> likewise, but the consumer gives up, because that reply may never come

A withdrawn call stays in the mailbox, and keeps its place in the consumer, so a hung server gets no further calls.
"""

from math import inf
from typing import NamedTuple

from zmqcluster import core
from zmqcluster.core import STATE_WRITER, Scheduler, at_end, caller, current_scheduler, deferred_calls
from zmqcluster.errors import Refusal, UsageError
from zmqcluster.ids import Pid
from zmqcluster.native.error_copies import CallWithdrawn
from zmqcluster.otp.server.handler_call_format import Ticket, handler_call_of
from zmqcluster.runtime.remote.exported_functions import remote
from zmqcluster.support.node_local import NodeKey

END_KEY = f"{STATE_WRITER}.timed_calls"  # unlike other ``at_end`` keys, this one does not keep a worker from expiring


class StartedCall(NamedTuple):
    """The fields of an answer of ``withdraw_call``. By default, nothing is known.

    Attributes:
        ran_s: The time since the server last started a timed call, which is this call or a later one.
        is_deferred: Whether the method has returned without a reply.
    """

    ran_s: float = inf
    is_deferred: bool = False


class TimedCalls:
    """What a node knows about the timed calls of one server."""

    __slots__ = ("last_start_s", "withdrawn")

    def __init__(self) -> None:
        self.last_start_s = -inf
        self.withdrawn: set[Ticket] = set()


BY_SERVER: NodeKey[dict[Pid, TimedCalls]] = NodeKey("bus.timed_calls")


def _timed_calls_of(scheduler: Scheduler, pid: Pid) -> TimedCalls:
    try:
        return scheduler.node_local[BY_SERVER][pid]
    except KeyError:
        by_server = scheduler.node_local.setdefault(BY_SERVER, {})
    calls = TimedCalls()
    if at_end(pid, END_KEY, by_server.pop):
        by_server[pid] = calls
    return calls


def begin_timed_call(ticket: Ticket) -> None:
    """In the server, before the method. Raises a Refusal if the call was withdrawn, or its consumer has stopped."""
    scheduler = current_scheduler()
    calls = _timed_calls_of(scheduler, core.self())
    if (calls.withdrawn and ticket in calls.withdrawn) or caller().done():
        calls.withdrawn.discard(ticket)
        raise Refusal(CallWithdrawn(f"its server was busy for more than {ticket[0]:g} s"))
    calls.last_start_s = scheduler.loop.time()


@remote(name="zmqcluster.bus:withdraw_call")
async def withdraw_call(server: Pid | str, ticket: Ticket) -> tuple[float, bool] | None:
    """Withdraw a call unless it has started. ``server`` is a pid, a name or the address of a worker in a shard.

    Returns:
        None if the call is withdrawn, and otherwise the fields of a ``StartedCall``.
    """
    scheduler = current_scheduler()
    pid = server if isinstance(server, Pid) else scheduler.whereis(server)
    if pid is None and scheduler.addresses is not None:
        pid = scheduler.addresses.running(server)
    if pid is None:
        return inf, False
    calls = _timed_calls_of(scheduler, pid)
    if any(_ticket_of(each) == ticket for each in scheduler.messages_at(pid)):
        calls.withdrawn.add(ticket)
        return None
    is_deferred = any(each.put_off_by is not None and _ticket_of(each) == ticket for each in deferred_calls(pid))
    return scheduler.loop.time() - calls.last_start_s, is_deferred


def _ticket_of(message: object) -> Ticket | None:
    call = handler_call_of(message)
    return None if call is None else call.ticket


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
    scheduler = current_scheduler()
    return max(0.0, _timed_calls_of(scheduler, core.self()).last_start_s + ticket[0] - scheduler.loop.time())
