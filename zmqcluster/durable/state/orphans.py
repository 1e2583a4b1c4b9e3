"""Orphans: what a crashed durable server leaves for its restart on this node, such as the casts in its mailbox."""

from collections.abc import Callable

from zmqcluster.core import current_scheduler
from zmqcluster.stores.store import Key

KEPT_S = 5.0  # how long they wait for the restart: enough to load the state, and for a backoff


class Orphans[T](dict[Key, list[T]]):
    """The orphans of a node, by the key of their server. The next instance of a server pops those of its key.

    ``on_dropped`` gets the orphans that no instance has taken within KEPT_S.
    """

    def __init__(self, on_dropped: Callable[[Key, list[T]], None]) -> None:
        self._on_dropped = on_dropped

    def keep(self, key: Key, orphans: list[T]) -> None:
        scheduler = current_scheduler()
        kept = self[key] = [*self.get(key, ()), *orphans]
        scheduler.loop.call_later(KEPT_S, self._drop, key, kept, context=scheduler.context.copy())

    def close(self) -> None:
        for key, orphans in list(self.items()):
            self._drop(key, orphans)

    def _drop(self, key: Key, orphans: list[T]) -> None:
        if self.get(key) is orphans:
            self._on_dropped(key, self.pop(key))
