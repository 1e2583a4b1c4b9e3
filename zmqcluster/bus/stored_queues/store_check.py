"""``StoreCheck``: refuses the messages of a producer that has opened another store than its consumers.

That happens if a relative path meets another working directory. A message is refused if no queue of the producer's
store matches it, while a connected program of its scope consumes from another store. A message with a queue is always
stored, so a consumer that has the wrong store does not stop the producers that have the right one.

A script may enqueue before it has heard from any peer. So the first message without a queue waits for their answers.
"""

import asyncio
from contextlib import suppress
from math import inf

from zmqcluster.bus.lifecycle.attachment import BusAttachment
from zmqcluster.bus.peer_wait import wait_for_peers
from zmqcluster.bus.stored_queues.group_commit import PendingMessages, QueueMatcher
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.errors import ConfigError
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.link import Link

WAIT_SHARE = 0.5  # of a caller's ``timeout_s``. The rest is for its commit
OTHER_STORE = (
    "{store!r} has no queue for the topic {topic!r}, and {peer} consumes from another store, so that program would "
    "never get the message. Give all programs of Bus({scope!r}) the same store: a relative path depends on the working "
    "directory, and a file serves only one host"
)


class StoreCheck:
    """That of one appender."""

    def __init__(self, attachment: BusAttachment, queues: NodeQueues) -> None:
        self._scope = attachment.scope
        self._topics = attachment.endpoint.topics
        self._queues = queues
        self._has_asked = False

    def is_due(self, pending: PendingMessages, matcher: QueueMatcher) -> bool:
        """In any thread: return whether a call has to pass ``run`` before its commit."""
        if pending.is_store_checked or matcher.matching(pending.topic):
            return False
        return not self._has_asked or self._queues.wakeups.consumer_of_other_store(self._scope) is not None

    async def run(self, calls: list[PendingMessages], matcher: QueueMatcher) -> dict[PendingMessages, ConfigError]:
        """On the node's loop: return the calls to refuse. ``matcher`` has just been read from the store."""
        due = [each for each in calls if self.is_due(each, matcher)]
        if due and not self._has_asked:
            await self._ask_peers(WAIT_SHARE * min(each.timeout_s for each in calls))
            self._has_asked = True
        for pending in due:
            pending.is_store_checked = True
        if (peer := self._queues.wakeups.consumer_of_other_store(self._scope)) is None:
            return {}
        names = {"store": self._queues.store, "peer": program_name(peer), "scope": self._scope}
        return {each: ConfigError(OTHER_STORE.format(topic=each.topic, **names)) for each in due}

    async def _ask_peers(self, limit_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None if limit_s == inf else limit_s):
                await wait_for_peers(self._topics, lambda: self._topics.addressing.links, ask=_exchange, connect_s=inf)


async def _exchange(link: Link) -> None:
    """Return when the peer has named its store. A process does that, and may run only after the first answer."""
    for _ in range(2):
        await asyncio.shield(link.marks.round_trip())
