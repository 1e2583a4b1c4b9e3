"""``LeaseReclaimer``: returns the messages of dead or silent consumers to their queue.

leases.py decides which consumers those are, and poison.py what becomes of their messages. Reclaiming has transactions
of its own, so a problem with another consumer's rows never delays this consumer's acknowledgements.
"""

from collections.abc import Callable

from zmqcluster.bus.stored_queues.leases import LeaseWatch, is_proved_dead, node_of_holder
from zmqcluster.bus.stored_queues.node_queues import NodeQueues
from zmqcluster.bus.stored_queues.poison import DIED, SILENT, outcomes_of_lost_leases
from zmqcluster.stores.queues.exchange import ExchangeTransaction, leases_of
from zmqcluster.stores.queues.records import Exchange, TaskOutcome


class LeaseReclaimer:
    """That of one consumer. It runs on the node's loop."""

    def __init__(self, queues: NodeQueues, queue: int, retries: int, log: Callable[[TaskOutcome], None]) -> None:
        self._node = queues.node
        self._database = queues.store.unsynced
        self._queue = queue
        self._retries = retries
        self._log = log
        self._watch = LeaseWatch()

    def on_missed_heartbeat(self) -> None:
        self._watch.on_failure()

    async def reclaim(self, heartbeats: dict[str, int]) -> bool:
        """``heartbeats`` are those of the other holders, as just read. Return whether a lease has ended."""
        silent = self._watch.on_heartbeats(heartbeats, self._node.scheduler.loop.time())
        has_reclaimed = False
        for holder, heartbeat in heartbeats.items():
            if is_proved_dead(holder, self._node):
                has_reclaimed |= await self._end_leases(holder, heartbeat, DIED)
            elif holder in silent:
                has_reclaimed |= await self._end_leases(holder, heartbeat, SILENT)
        return has_reclaimed

    async def _end_leases(self, holder: str, heartbeat: int, cause: str) -> bool:
        leases = await leases_of(self._database, self._queue, holder, heartbeat)
        outcomes = outcomes_of_lost_leases(leases, heartbeat, cause % node_of_holder(holder), self._retries)
        if not outcomes:
            return False
        result = await self._database.run(ExchangeTransaction(Exchange(self._queue, holder, 0, False, outcomes)))
        ended = [each for each in outcomes if each.lease not in result.unsaved]  # the next heartbeat repeats the rest
        for outcome in ended:
            self._log(outcome)
        return bool(ended)
