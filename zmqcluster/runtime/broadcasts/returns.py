"""``Returns``: the messages with ``wait=True`` that the consumers of queue groups have not finished.

    a consumer leaves ──GivenBack──> the publisher ─┬─> a consumer that is not leaving
                                                   ├─> else back to the one that leaves, if that is a handler
                                                   └─> else kept for the next consumer

The publisher passes such messages on itself, so that it always knows which of them are unfinished. Its close waits for
those: see bus/lifecycle/unfinished_tasks.py.

Bound: what is kept was within the windows of the consumers, and callers wait while a group has no consumer.
"""

import logging
from collections import Counter
from collections.abc import Callable

from zmqcluster.core import Delivery, running_sender
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.protocol.notices import GivenBack
from zmqcluster.runtime.broadcasts.protocol.queue_table import QueueTable, QueueTableMember
from zmqcluster.support.up_channel import report_abandoned

log = logging.getLogger("zmqcluster.bus")

TOO_LATE = "%d messages of the queue group %r are lost: their consumer has left after the Bus that published them"
LOST = (
    "up to %d messages with wait=True are lost: their consumer %s in the queue group %r was killed or cut off, or was "
    "interrupted during a message"
)


class Returns:
    """Those of one node.

    Args:
        assign: sends a message of a scope to one of some members, for a sender.
        has_bus: returns whether a Bus of a scope is open.

    Attributes:
        moves_count: rises whenever an unfinished message changes its place.
    """

    def __init__(
        self,
        table: QueueTable,
        assign: Callable[[str, list[QueueTableMember], Delivery, int], None],
        has_bus: Callable[[str], bool],
    ) -> None:
        self.moves_count = 0
        self._table = table
        self._assign = assign
        self._has_bus = has_bus
        self._kept: dict[tuple[str, str], list[Delivery]] = {}  # by scope and queue
        self._lost: dict[tuple[str, str], str] = {}  # likewise, the latest consumer that has lost messages

    def on_returned(self, node: str, returned: GivenBack) -> None:
        self._table.on_handled(node, returned.subscription, len(returned.messages))
        leaving = self._table.find(node, returned.subscription) if returned.can_finish else None
        messages = [Delivery(topic, payload, is_protected=True) for topic, payload in returned.messages]
        self._pass_on(returned.scope, returned.queue, messages, leaving)

    def on_member_joined(self, scope: str, queue: str) -> None:
        if (scope, queue) in self._kept:
            self._pass_on(scope, queue, self._kept.pop((scope, queue)), None)

    def on_member_lost(self, member: QueueTableMember) -> None:
        """It has left, or its session has ended, while it had unfinished messages."""
        notice = member.notice
        if self._has_bus(notice.scope):
            self._lost[notice.scope, notice.queue] = program_name(member.node)
            log.error(LOST, member.protected_count, program_name(member.node), notice.queue)
            report_abandoned()

    def take_lost(self, scope: str, queue: str) -> str | None:
        """Return a consumer that has lost messages since the last call, if any."""
        return self._lost.pop((scope, queue), None)

    def has_unfinished(self, scope: str, queue: str) -> bool:
        """Return whether messages are kept for a group, or were lost and have not been reported by a close."""
        return (scope, queue) in self._kept or (scope, queue) in self._lost

    def kept_count(self, scope: str, queue: str) -> int:
        return len(self._kept.get((scope, queue), ()))

    def kept_topics(self, scope: str, queue: str) -> Counter[str]:
        return Counter(message.topic for message in self._kept.get((scope, queue), ()))

    def drop_kept(self, scope: str, queue: str) -> None:
        self.moves_count += 1
        self._kept.pop((scope, queue), None)

    def _pass_on(self, scope: str, queue: str, messages: list[Delivery], leaving: QueueTableMember | None) -> None:
        self.moves_count += 1
        left = []
        for message in messages:
            members = self._table.queues_of(scope, message.topic).get(queue) or ([leaving] if leaving else [])
            if members:
                self._assign(scope, members, message, running_sender())
            else:
                left.append(message)
        if left and self._has_bus(scope):
            self._kept.setdefault((scope, queue), []).extend(left)
        elif left:
            log.error(TOO_LATE, len(left), queue)
