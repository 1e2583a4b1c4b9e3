"""The processes of a PubSub on one node: those of a local Registry, which also make and remove its routes."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Stop, at_end, current_scheduler
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.registry_table import RegistrySettings
from zmqcluster.otp.registry_tree import Partition, RegistryTree

__all__ = ["PubSubTree"]


class Subscriptions(Partition):
    """Owner of the subscriptions. Its routes remain after a crash, so that publishers can continue."""

    async def init(self, name: str, is_routed: bool) -> None:  # type: ignore[override]
        super().init(name, 0, 1)
        topics = Topics(current_scheduler(), name, self._table, is_routed=is_routed)
        self._table.on_change = topics.on_change
        at_end(self._table.pid, Topics, lambda _: topics.stop())
        await topics.start()


class PubSubTree(RegistryTree):
    async def init(self, settings: RegistrySettings, is_routed: bool) -> Stop | None:  # type: ignore[override]
        self._is_routed = is_routed
        return await super().init(settings)

    def partition_specs(self, settings: RegistrySettings) -> list[ChildSpec]:
        return [ChildSpec("partition 0", Subscriptions, (settings.name, self._is_routed))]

    async def terminate(self, reason: Any) -> None:
        await super().terminate(reason)
        current_scheduler().routes.pop(self._name, None)
