"""Drain of the members of a scope of groups, before the graceful stop of their node.

    this node   "stopping" ──────┐           ┌──> each member answers what it has ──> exit signals
    each peer   picks it no more └─> replies ┘    the reply follows the calls that the peer had sent

Invariant: a call that was sent to a picked member is answered, unless a limit is reached; the log then says so.
Rules: members stay in their groups until they exit. Messages that arrive after the replies are not waited for, so other
traffic does not prolong the stop. A group that nobody is known to pick from may have members that are busy for ever:
of these only servers are waited for, and only for ``PATIENCE_S``. In a scope in which nobody has ever picked, no member
is waited for, and the replies only for ``FIRST_PICK_S``.
One member that stops while its node runs is drained likewise, but leaves its group first: a peer replies when it has
seen that.
Source: the drain of a subscription in NATS, which unsubscribes, waits for a round trip, and handles what is left.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from zmqcluster.cluster.groups.protocol.memberships import Memberships
from zmqcluster.core import Call, current_scheduler, deferred_calls, work_at
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ClusterError, NotInProcess
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.fairness import wait_until

log = logging.getLogger("zmqcluster.cluster")

PATIENCE_S = 5.0  # for what may never happen, such as the reply of a blocked peer. The default timeout of a call
FIRST_PICK_S = 1.0  # for the news of the first pick in a scope, which may be on the way
QUEUES_S_MAX = PATIENCE_S - 1.0  # leaves time for the reply


async def reply_after_calls(caller: Call, peer: str, picked: list[Key]) -> None:
    """Tell a stopping ``peer`` which groups this node picks from, behind all calls that were sent to its members."""
    await asyncio.sleep(0)  # a task that was just created for a picked member makes its call
    connection = current_scheduler().connection_to(peer)
    if picked and connection is not None:
        senders = set(connection.queued_senders())  # of long messages, which the reply would overtake

        def are_sent() -> bool:
            senders.intersection_update(connection.queued_senders())
            return not senders

        await wait_until(are_sent, QUEUES_S_MAX)
    caller.reply(picked)


async def reply_after_leave(caller: Call, core: Memberships, group: Key, member: Pid) -> None:
    """Reply when this node no longer picks ``member``. The change may come by gossip, and so after the call."""

    def has_left() -> bool:
        return member not in core.view.get(group, {}).get(member.node, ())

    await wait_until(has_left, PATIENCE_S)
    await reply_after_calls(caller, member.node, [group])


class MemberDrain:
    """The drain of one scope.

    Args:
        announce: marks this node as stopping, and returns its call to each peer.
    """

    def __init__(self, scope: str, core: Memberships, announce: Callable[[], dict[str, Call]]) -> None:
        self._scope = scope
        self._core = core
        self._announce = announce
        self._scheduler = current_scheduler()
        self._drained: asyncio.Future[None] | None = None
        self._waiters: set[Pid] = set()  # they wait for the drain, as ``main`` does at its end, so it cannot for them

    def begin(self, limit_s: float) -> asyncio.Future[None]:
        """Return a future of the end, which comes within ``limit_s`` of the first call."""
        with suppress(NotInProcess):
            self._waiters.add(current_pid())
        if self._drained is None:
            self._drained = self._scheduler.loop.create_future()
            if self._members():
                self._scheduler.spawn(self._run(limit_s, self._drained))
            else:
                self._drained.set_result(None)
        return self._drained

    async def finish_member(self, member: Pid, confirmations: dict[str, Call], limit_s: float) -> bool:
        """Wait until the peers have confirmed that ``member`` has left. Return whether it then finishes in time."""
        loop = self._scheduler.loop
        deadline_s = loop.time() + limit_s
        with Barrier(confirmations) as barrier:
            await self._wait_for_peers(barrier, limit_s, str(member))
        return await self._finish(member, deadline_s - loop.time()) is None

    def _members(self, groups: set[Key] | None = None) -> dict[Pid, None]:
        """Return the members on this node of ``groups``, by default of all."""
        node = self._scheduler.node
        views = [nodes for name, nodes in self._core.view.items() if groups is None or name in groups]
        return {pid: None for nodes in views for pid in nodes.get(node, ()) if pid not in self._waiters}

    async def _run(self, limit_s: float, drained: asyncio.Future[None]) -> None:
        loop = self._scheduler.loop
        deadline_s = loop.time() + limit_s
        try:
            groups = await self._picked_groups(limit_s)
            if not groups and not self._core.picker.is_used:
                return
            picked = self._members(groups)
            left_s = deadline_s - loop.time()
            waits = [
                self._finish(pid, left_s if pid in picked else min(left_s, PATIENCE_S))
                for pid in self._members()
                if (pid in picked or self._scheduler.server_of(pid) is not None) and not self._is_idle(pid)
            ]
            if late := [pid for pid in await asyncio.gather(*waits) if pid is not None]:
                text = "groups %r: the node stops while %d members are still busy, such as %s"
                log.warning(text, self._scope, len(late), late[0])
        finally:
            if not drained.done():
                drained.set_result(None)

    async def _picked_groups(self, limit_s: float) -> set[Key]:
        """Announce the stop, and return the groups that anyone picks from, once the peers have confirmed it."""
        with Barrier(self._announce()) as barrier:
            await self._wait_for_peers(barrier, limit_s, "this node")
        return set(self._core.picker.groups).union(*barrier.answers.values())

    async def _wait_for_peers(self, barrier: Barrier, limit_s: float, what_stops: str) -> None:
        await barrier.wait(min(limit_s, FIRST_PICK_S))
        if self._core.picker.is_used and barrier.missing:
            await barrier.wait(max(0.0, min(limit_s, PATIENCE_S) - FIRST_PICK_S))
            for peer in sorted(barrier.missing):
                text = "groups %r: %s has not confirmed that %s stops; its calls may fail"
                log.warning(text, self._scope, peer, what_stops)

    async def _finish(self, pid: Pid, limit_s: float) -> Pid | None:
        """Wait until a member has handled the messages that it has now; return it if it is late."""
        is_server = self._scheduler.server_of(pid) is not None
        try:
            async with asyncio.timeout(limit_s):
                await (self._finish_server(pid) if is_server else self._finish_process(pid))
        except TimeoutError:
            return pid
        return None

    async def _finish_server(self, pid: Pid) -> None:
        try:
            await self._scheduler.call(pid, (), None, "$get_statistics")  # waits behind its mailbox
        except ClusterError:  # it has exited, or its mailbox is full
            await wait_until(partial(self._is_idle, pid), None)
        owed = deferred_calls(pid)
        await wait_until(lambda: owed.isdisjoint(deferred_calls(pid)), None)

    async def _finish_process(self, pid: Pid) -> None:
        """A plain process answers no system call, and may never receive again: wait while its mailbox shrinks."""
        while not self._is_idle(pid):
            async with asyncio.timeout(PATIENCE_S):
                await wait_until(partial(self._has_progressed, pid, work_at(pid)[2]), None)

    def _has_progressed(self, pid: Pid, queued_count: int) -> bool:
        return work_at(pid)[2] < queued_count or self._is_idle(pid)

    def _is_idle(self, pid: Pid) -> bool:
        """Whether a member waits for its next message, or has no more to do with messages."""
        scheduler = self._scheduler
        if pid in self._waiters or not scheduler.is_alive(pid):
            return True
        if scheduler.server_of(pid) is not None:
            return scheduler.is_idle(pid)
        return scheduler.waiting_at(pid) is None and (scheduler.describe(pid) or {}).get("status") == "waiting"
