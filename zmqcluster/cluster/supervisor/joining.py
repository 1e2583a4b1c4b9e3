"""The join of a replica: it hears from its peers before callers on its node may start or terminate a child.

    the node has tried the peers that discovery lists ──> each connected peer has answered one call ──> joined

A peer greets the replica before that answer, and the replica then waits for the peer's records by itself. A peer that
does not run this supervisor refuses the call, which is an answer too.

A replica answers its peers while it joins, so nodes that start together do not wait for each other. A request from
another node waits only for the members that this replica has heard of, because that node has joined before it asks.
"""

import asyncio

from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.cluster.supervisor.protocol.supervisor_members import SupervisorMembers
from zmqcluster.core import LocalMessage, at_end, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.support.node_local import ScopedKeys

JOINS: ScopedKeys[asyncio.Task[None]] = ScopedKeys("zmqcluster.joining:")  # by scope, until the replica has joined


class MailboxBarrier(LocalMessage):
    """Request to reply when the messages before this one are handled."""


def begin_join(scope: str, members: SupervisorMembers) -> None:
    """Call this in the ``init`` of a replica. The join ends with the replica."""
    scheduler = current_scheduler()
    if not (_is_connecting() or _peers()):
        return
    members.set_joining(True)
    join = scheduler.node_local[JOINS[scope]] = scheduler.loop.create_task(_join(SUPERVISORS.prefix + scope))

    def on_end(_: object) -> None:
        members.set_joining(False)
        if scheduler.node_local.get(JOINS[scope]) is join:
            scheduler.node_local.pop(JOINS[scope])

    join.add_done_callback(on_end)
    at_end(current_pid(), begin_join, lambda _: join.cancel())


async def wait_until_joined(scope: str) -> None:
    """Wait until this node's replica has heard from its peers, or the silence timeout has passed since its start."""
    while (join := current_scheduler().node_local.get(JOINS[scope])) is not None:
        await asyncio.wait([join])


def _is_connecting() -> bool:
    driver = current_scheduler().node_local.get(BROADCAST_DRIVER)
    return driver is not None and driver.stopping.is_joining()


def _peers() -> list[str]:
    return [peer for peer in node().connected_nodes() if not node().is_client(peer)]


async def _join(name: str) -> None:
    scheduler, timing = current_scheduler(), node().timing
    deadline_s = scheduler.loop.time() + timing.silence_ms / 1000
    connect_s = max(timing.silence_ms - timing.round_trip_ms, timing.suspect_ms) / 1000  # the rest is for the answers
    await wait_until(lambda: not _is_connecting(), connect_s)

    async def ask(peer: str) -> object:
        await scheduler.call_internal(name, MailboxBarrier(), None, None)  # the replica has greeted the peer by then
        return await scheduler.call_internal((name, peer), (), None, "$get_statistics")

    with Barrier({peer: ask(peer) for peer in _peers()}) as barrier:
        await barrier.wait(deadline_s - scheduler.loop.time())
