"""The processes of a PubSub on one node: those of a local Registry, which also make and remove its routes."""

from functools import partial
from typing import Any

from zmqcluster.cluster.pubsub.subscriber_index import SubscriberIndex
from zmqcluster.cluster.pubsub.topics import topics_of
from zmqcluster.core import Stop, at_end, current_scheduler
from zmqcluster.ids import Pid
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry import Partition, RegistryTree
from zmqcluster.otp.registry_table import RegistrySettings


class Subscriptions(Partition):
    """Owner of the subscriptions. Its routes remain after a crash, so that publishers can continue."""

    async def init(self, name: str, is_routed: bool) -> None:  # type: ignore[override]
        super().init(name, 0, 1)
        self._topics = topics_of(current_scheduler(), name)
        self._subscribers = SubscriberIndex(name.partition(":")[2], self._table, is_routed=is_routed)
        self._table.call_on_change(partial(self._topics.on_change, self._subscribers))
        at_end(self._table.pid, Subscriptions, self._on_own_end)
        self._topics.set_subscribers(self._subscribers)
        await self._topics.take_effect()

    def _on_own_end(self, _: Pid) -> None:
        if self._topics.subscribers is self._subscribers:  # else the PubSub has restarted already
            self._topics.set_subscribers(None)


class PubSubTree(RegistryTree):
    async def init(self, settings: RegistrySettings, is_routed: bool) -> Stop | None:  # type: ignore[override]
        self._is_routed = is_routed
        return await super().init(settings)

    def partition_specs(self, settings: RegistrySettings) -> list[ChildSpec]:
        return [ChildSpec("partition 0", Subscriptions, (settings.name, self._is_routed))]

    async def terminate(self, reason: Any) -> None:
        await super().terminate(reason)
        topics_of(current_scheduler(), self._name).remove_if_unused()
