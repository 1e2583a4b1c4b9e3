"""The steps of a Bus's close, on its node's loop. They share one deadline, and log what they wait for.

    drain the handlers and leave the queues ──> finish the requests ──> send the outbox ──> end the subscriptions

Each of the first two steps gets ``DRAIN_SHARE`` of the time that is left, as at the stop of a node, so that the last
replies can still be sent.

Servers may use a Bus until they have stopped. Their new calls go to another attachment (see lifetime.py), and the first
step also waits for the requests that they have already made. A request without a timeout may be a long poll, which
would never end, so it gets only ``UNTIMED_REQUEST_S``.
"""

import asyncio
import logging
from collections.abc import Coroutine
from functools import partial
from math import inf
from typing import Any

from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.lifecycle.callers import is_program_stopping, is_server
from zmqcluster.bus.outbox import Outbox
from zmqcluster.bus.portal import Portal
from zmqcluster.bus.subscriptions.consumers import Consumer
from zmqcluster.core import BaseBacklog, PendingRequest, current_scheduler
from zmqcluster.network.discovery.meetings import holding_at_most, meet
from zmqcluster.runtime.broadcasts.stopping import OFFERS_S
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import FINISH_S_MAX
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, REPORT_S, ShutdownTime, log_waiting
from zmqcluster.support.up_channel import report_abandoned

log = logging.getLogger("zmqcluster.bus")

UNTIMED_REQUEST_S = 2.0
STAGE_S = 3.0  # after Ctrl-C. The call that is running then has some seconds more, within the 8 s of a whole pipeline

INTERRUPTED = "%s stops after Ctrl-C, and abandons %d unread messages"


async def finish_work(
    endpoint: Endpoint, portal: Portal, closer: Consumer, failure: Exception | None, deadline: ShutdownTime
) -> None:
    """Stop the handlers, the servers and the members of queues. With a ``failure``, the readers of those raise it."""
    limit_s = DRAIN_SHARE * deadline.left_s
    drains = endpoint.subscriptions.drain_for_bus_close(closer, failure, limit_s)
    callers = [*endpoint.stop_handlers(limit_s), *_requests_of_servers(portal, limit_s)]
    if callers:  # before the services, which may have to answer them
        await _wait_for(asyncio.gather(*callers), endpoint, limit_s)
        limit_s = DRAIN_SHARE * deadline.left_s
    for finish in list(endpoint.before_close):
        await finish(limit_s)
        limit_s = DRAIN_SHARE * deadline.left_s
    await _wait_for(asyncio.gather(endpoint.close_services(limit_s), *drains), endpoint, limit_s)
    if endpoint.stored_queues is not None:  # a consumer that connects after they have closed would not be woken
        await meet(current_scheduler(), min(OFFERS_S, DRAIN_SHARE * deadline.left_s))
    await endpoint.close_stored_queues(DRAIN_SHARE * deadline.left_s)  # last, because all of these may enqueue


def stop_stages(endpoint: Endpoint) -> None:
    """After Ctrl-C, a handler that has messages with ``wait=True`` begins no call later than ``STAGE_S`` from now."""

    def stop_calling() -> None:
        for handler in [] if endpoint.handlers is None else endpoint.handlers.running():
            backlog = handler.waiting_work().items
            if isinstance(backlog, BaseBacklog) and backlog.protected_bytes:
                handler.stop_calling()
                if backlog.queue is None:  # a consumer returns its messages, and logs those that nobody takes
                    log.warning(INTERRUPTED, handler.callback.name, len(backlog))
                    report_abandoned()

    asyncio.get_running_loop().call_later(STAGE_S, stop_calling)


def _requests_of_servers(portal: Portal, limit_s: float) -> list[Coroutine[Any, Any, None]]:
    """Return a wait for each kind of open request that may come from a server: see ``is_server_calling``."""
    by_limit: dict[float, set[PendingRequest]] = {}
    for request, caller in portal.requests.copy().items():
        if is_server(caller):
            by_limit.setdefault(UNTIMED_REQUEST_S if request.timeout_s is None else inf, set()).add(request)
        elif is_program_stopping(current_scheduler()):  # it may be of a task that nobody needs any more
            by_limit.setdefault(FINISH_S_MAX, set()).add(request)

    def have_ended(awaited: set[PendingRequest]) -> bool:
        return awaited.isdisjoint(portal.requests.copy())

    return [wait_until(partial(have_ended, each), min(limit_s, each_s)) for each_s, each in by_limit.items()]


async def _wait_for(finished: asyncio.Future[Any], endpoint: Endpoint, limit_s: float) -> None:
    """Wait, and log what is unfinished. ``limit_s`` is only for that log: the work enforces it itself."""
    until_s = asyncio.get_running_loop().time() + limit_s
    while True:
        done, _ = await asyncio.wait([finished], timeout=REPORT_S)
        if done:
            break
        if unfinished := endpoint.unfinished_work():
            log_waiting(unfinished, max(0.0, until_s - asyncio.get_running_loop().time()))
    await finished


async def send_outbox(endpoint: Endpoint, outbox: Outbox, refusal: Exception, deadline: ShutdownTime) -> bool:
    """Take no more messages, and return whether all were sent in time. The others are a gap for their subscribers."""
    outbox.refuse(refusal)
    outbox.flush()
    with holding_at_most(current_scheduler(), deadline.left_s / 2):
        if await deadline.wait_until(lambda: outbox.is_empty, lambda: ["a slow subscriber"], inf):
            return True
    unsent = outbox.abandon(refusal)
    if unsent:
        text = "Bus(%r): shutdown_s is over before %d messages were sent to a slow subscriber; they are a gap"
        log.warning(text, endpoint.scope, sum(unsent.values()))
        report_abandoned()
        endpoint.report_unsent(unsent)
    return False
