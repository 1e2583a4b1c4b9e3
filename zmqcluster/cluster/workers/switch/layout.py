"""The layout during a switch: a key stays with its own child or its former shard until that has ended.

Senders follow the names in the registry, which may be behind. The node that would start a second instance decides by
the records of the cluster supervisor instead: see ``holder_of`` in server.py.
"""

from __future__ import annotations

from collections.abc import Callable

from zmqcluster.cluster.supervisor.protocol.shard_placement import SHARD_PREFIX
from zmqcluster.cluster.workers.shards.layout import ShardedLayout
from zmqcluster.cluster.workers.via import Layout, Place
from zmqcluster.ids import Pid

__all__ = ["SwitchingLayout"]


class SwitchingLayout:
    """See ``Layout``.

    Args:
        named: the layout without shards.
        layouts: the former ones, and last the new one.
        holder_of: returns the number of shards of the layout that may start a key; None if none may yet.
    """

    shards = -1
    tables = None  # see ShardedLayout

    def __init__(self, named: Layout, layouts: list[Layout], holder_of: Callable[[str], int | None]) -> None:
        self._named = named
        self._new = layouts[-1]
        self._sharded = [layout for layout in layouts if isinstance(layout, ShardedLayout)]
        self._holder_of = holder_of

    def layout_of(self, key: str) -> Layout:
        """Return the layout in which a sender looks for this key."""
        if key.startswith(SHARD_PREFIX):
            return self._sharded[-1]  # which refuses it; the registry has a shard under this name
        if self._named.find(key) is not None:
            return self._named
        return next((layout for layout in self._sharded if layout.node_of(key) is not None), self._new)

    def whereis(self, key: str) -> Place | None:
        layout = self.layout_of(key)
        is_here = isinstance(layout, ShardedLayout) and layout.shard_of(key) in layout.local.pids
        return self.on_message(key) if is_here else layout.whereis(key)

    def on_message(self, key: str) -> Pid | None:
        """Return the worker in a shard of this node, and start it if that shard holds its key."""
        holder = self._holder_of(key)
        for layout in self._sharded:
            if pid := layout.local.find_or_start(key) if layout.shards == holder else layout.local.find(key):
                return pid
        return None

    def find(self, key: str) -> Pid | None:
        return self.layout_of(key).find(key)

    def node_of(self, key: str) -> str | None:
        return self.layout_of(key).node_of(key)

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        layout = self.layout_of(key)
        if layout is self._named and (pid := layout.find(key)) is not None:
            return pid  # it may be no child, but a worker that still drains after its shard has ended
        return await layout.start(key, timeout_s)
