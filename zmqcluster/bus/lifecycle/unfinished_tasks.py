"""``UnfinishedTasks``: how the end of a Bus waits for the messages that it has sent to queue groups with ``wait=True``.

    the block ends normally ──a wait without a limit──┬──> the handlers stop ──a wait within the deadline──┐
    any other end ────────────────────────────────────┘               what is left is counted in one error <┘

Each wait is for the messages that were sent before it began, because handlers and other Buses may go on publishing.

A message is *declined* if it has no consumer, and this Bus has been one of its consumers. The program has then chosen
to stop that work, so no wait is for a declined message. The error counts it, but the close does not fail.
"""

import asyncio
import logging
from collections.abc import Callable, Collection

from zmqcluster.bus.endpoint import Endpoint
from zmqcluster.bus.outbox import CLOSING_S, STALL_S
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTableMember
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARE, ShutdownTime
from zmqcluster.support.up_channel import report_abandoned

log = logging.getLogger("zmqcluster.bus")

INTERRUPTED_S = CLOSING_S + 2  # a stage that got the same Ctrl-C may need ``CLOSING_S`` before it returns its messages

STALLED = "Bus(%r): the end of its block has waited %.0f s for %s to finish %d messages"
ABANDONED = "Bus(%r) has closed before %d messages with wait=True were finished by %s"


class UnfinishedTasks:
    """Those of the queue groups ``queues``, on the node's loop."""

    def __init__(self, name: str, endpoint: Endpoint, queues: Collection[str]) -> None:
        topics = endpoint.topics
        self._name = name
        self._has_been_member = endpoint.subscriptions.has_been_member
        self._scope = topics.scope
        self._queues = queues
        self._table = topics.addressing.table
        self._returns = topics.addressing.start_returns()
        self._now_s = asyncio.get_running_loop().time
        self._moves_count = -1
        self._declined_count = 0
        self._targets: dict[QueueTableMember, int] = {}  # each has finished when its ``handled_count`` reaches this

    async def wait(self, is_stopping: Callable[[], bool]) -> None:
        """Wait as ``publish`` does, also for a consumer to start."""
        logged_count = None
        while (count := self._count()) and not is_stopping():
            await wait_until(lambda: self._count() != count or is_stopping(), STALL_S)
            if self._count() == count != logged_count and not is_stopping():
                logged_count = count
                log.warning(STALLED, self._name, STALL_S, self._awaited(), count)

    async def wait_or_abandon(
        self, began_s: float, deadline: ShutdownTime, is_interrupted: Callable[[], bool], *, is_brief: bool
    ) -> str | None:
        """Return the consumers that it has given up on, or that have lost messages; None if all are finished.

        A missing consumer gets ``CLOSING_S`` from the start of the close.
        If the wait ``is_brief``, a busy consumer gets ``INTERRUPTED_S``.
        """

        def is_over() -> bool:
            if self._count() == 0 or is_interrupted():
                return True
            return self._now_s() >= began_s + CLOSING_S and self._count() == self._kept_count()

        limit_s = DRAIN_SHARE * deadline.left_s
        if is_brief:
            limit_s = min(limit_s, began_s + INTERRUPTED_S - self._now_s())
        await deadline.wait_until(is_over, lambda: [self._awaited()], limit_s)
        count, awaited = self._count(), self._awaited()
        if count + self._declined_count:
            log.error(ABANDONED, self._name, count + self._declined_count, awaited)
            report_abandoned()
        failed = [awaited] if count else []
        for queue in self._queues:
            self._returns.drop_kept(self._scope, queue)
            if (lost := self._returns.take_lost(self._scope, queue)) is not None:
                failed.append(f"{lost} in {queue!r}")
        return ", ".join(failed) or None

    def _count(self) -> int:
        return self._kept_count() + sum(self._counts_by_member().values())

    def _kept_count(self) -> int:
        """Return how many messages wait for a consumer to start."""
        self._follow_moves()
        return sum(self._returns.kept_count(self._scope, queue) for queue in self._queues) - self._declined_count

    def _follow_moves(self) -> None:
        if self._moves_count == self._returns.moves_count:
            return
        self._moves_count = self._returns.moves_count
        members = [each for each in self._table.members_in(self._scope) if each.notice.queue in self._queues]
        self._targets = {each: each.handled_count + each.protected_count for each in members}
        self._declined_count = sum(
            count
            for queue in self._queues
            for topic, count in self._returns.kept_topics(self._scope, queue).items()
            if self._has_been_member(queue, topic)
        )

    def _counts_by_member(self) -> dict[QueueTableMember, int]:
        """A member that has gone counts no longer: the group gets a gap for what it had, and the close fails."""
        self._follow_moves()
        return {
            member: count - member.handled_count
            for member, count in self._targets.items()
            if count > member.handled_count and self._table.find(member.node, member.address) is member
        }

    def _awaited(self) -> str:
        kept = [queue for queue in self._queues if self._returns.kept_count(self._scope, queue)]
        missing = [f"a consumer of the queue group {queue!r}" for queue in kept]
        busy = {f"{program_name(each.node)} in {each.notice.queue!r}" for each in self._counts_by_member()}
        return ", ".join([*missing, *sorted(busy)])
