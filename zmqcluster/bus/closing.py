"""The steps of a Bus's close, on its node's loop. They share one deadline, and log what they wait for.

    finish the requests that have begun, and leave the queues ──> send the outbox ──> end the subscriptions

The first step gets ``DRAIN_SHARE`` of the time, as at the stop of a node, so that the last replies can still be sent.
"""

from __future__ import annotations

import asyncio
import logging
from math import inf

from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.holders import Holder
from zmqcluster.bus.outbox import Outbox
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, REPORT_S, ShutdownTime, log_waiting

__all__ = ["finish_work", "send_outbox"]

log = logging.getLogger("zmqcluster.bus")


async def finish_work(endpoint: Endpoint, closer: Holder, failure: Exception | None, deadline: ShutdownTime) -> None:
    """Stop the servers and the members of queues. With a ``failure``, the readers of those raise it."""
    limit_s = DRAIN_SHARE * deadline.left_s
    until_s = asyncio.get_running_loop().time() + limit_s
    drains = endpoint.end_queues(closer, failure, limit_s)
    finished = asyncio.gather(endpoint.close_services(limit_s), *drains)
    while not (await asyncio.wait([finished], timeout=REPORT_S))[0]:
        log_waiting(endpoint.unfinished_work(), max(0.0, until_s - asyncio.get_running_loop().time()))
    await finished


async def send_outbox(endpoint: Endpoint, outbox: Outbox, refusal: Exception, deadline: ShutdownTime) -> bool:
    """Take no more messages, and return whether all were sent in time. The others are a gap for their subscribers."""
    outbox.refuse(refusal)
    outbox.flush()
    if await deadline.wait_until(lambda: outbox.is_empty, lambda: ["a slow subscriber"], inf):
        return True
    unsent = outbox.abandon(refusal)
    if unsent:
        text = "Bus(%r): shutdown_s is over before %d messages were sent to a slow subscriber; they are a gap"
        log.warning(text, endpoint.scope, sum(unsent.values()))
        endpoint.report_unsent(unsent)
    return False
