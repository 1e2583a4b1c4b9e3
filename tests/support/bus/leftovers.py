"""Counts all that a call of a Bus may leave behind on its node."""

import asyncio

from zmqcluster.bus.services.servers import Services
from zmqcluster.core import current_scheduler


def open_things(bus):
    """Call it on the node's loop."""
    attachment = bus._lifetime.running()
    endpoint = attachment.endpoint
    addressing = endpoint.topics.addressing
    servers = endpoint.start_services(Services).servers()
    members = [server.instance() for server in servers]
    queues = endpoint.stored_queues
    return {
        "subscriptions": len(endpoint.topics.addressed),
        "members of the queue": len(addressing.table.members_of(endpoint.topics.scope, "packers")),
        "handlers": len(endpoint.handlers.running()) if endpoint.handlers else 0,
        "servers": len(servers),
        "knows the extra service": endpoint.services.caller.has_instances("extra"),
        "served requests": sum(len(each.queue) + len(each.queue.running_requests()) for each in members if each),
        "requests": len(attachment.portal.requests),
        "waits": len(attachment.portal._waiters),
        "tasks": len(attachment.portal._tasks),
        "inquiries": len(addressing.start_inquiries()._open),
        "calls of enqueue": len(queues.appender._calls) if queues else 0,
        "consumers": sum(map(len, queues.of_node.wakeups._consumers.values())) if queues else 0,
        "users of the store": queues.of_node.users_count if queues else 0,
        "buses": len(endpoint._shared.endpoints),
        "processes": len(current_scheduler().pids()),
    }


async def endless():
    """A stream that ends only when its reader has gone."""
    yield 1
    await asyncio.Event().wait()
