"""The processes of a PubSub on one node: those of a local Registry, which also make and remove its routes."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import current_scheduler
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry_table import RegistrySettings
from zmqcluster.otp.registry_tree import Partition, RegistryTree

__all__ = ["PubSubTree"]


class Subscriptions(Partition):
    """Owner of the subscriptions. Its routes remain after a crash, so that publishers can continue."""

    def init(self, name: str) -> None:  # type: ignore[override]
        super().init(name, 0, 1)
        scheduler = current_scheduler()
        topics = Topics(scheduler, name, self._table)
        self._table.on_change = topics.on_change
        scheduler.routes[name] = topics


class PubSubTree(RegistryTree):
    def partition_specs(self, settings: RegistrySettings) -> list[ChildSpec]:
        return [ChildSpec("partition 0", Subscriptions, (settings.name,))]

    async def terminate(self, reason: Any) -> None:
        await super().terminate(reason)
        current_scheduler().routes.pop(self._name, None)
