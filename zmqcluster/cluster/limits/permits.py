"""NodeLimits: the one object through which the other features of durable workers reach limits."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from zmqcluster.cluster.limits import recovery
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.stores.store import Key

__all__ = ["NodeLimits"]


class NodeLimits:
    """The limits of one node. Its state writer has this object, whether or not the program declares a ``Limit``."""

    async def check_forgettable(self, key: Key) -> None:
        """Raise UsageError if the key is that of a limit in use."""
        if recovery.is_limit(key):
            writer = current_writer()
            await recovery.check_unused(writer.store, key, writer.clock.unix_ms())

    async def wake_stranded_jobs(self, kind: str, hosts: Callable[[], Iterable[str]]) -> None:
        """Wake the jobs of a kind that wait for a limit which no node runs any more."""
        await recovery.wake_stranded_jobs(kind, hosts)
