"""StartGate: delays the start of a server while a sweep rewrites its stored state.

A *sweep* is the background walk that deletes expired rows. Before it edits the state of a sleeping server, it asks each
node to *hold* the key. Without that, a server could load the state just before the edit. It would be stale from its
start, and its first handler would run twice. The store still refuses the change of such a server, so nothing is lost if
a hold ends too early.
"""

from __future__ import annotations

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.committer import Committer, Receiver
from zmqcluster.stores.store import Key, Saved

__all__ = ["HOLD_S_MAX", "StartGate"]

HOLD_S_MAX = 2.0  # unless the sweeping node is lost, a hold lasts for one commit
START_S_MAX = 300.0  # a server that has not begun by then has failed to start


class StartGate:
    """The holds of one node.

    Attributes:
        starting: the servers between their load and the end of their ``init``, each with the time of its load.
    """

    def __init__(self, writer: Committer) -> None:
        self.starting: dict[Key, float] = {}
        self._writer = writer
        self._holds: dict[str, set[Key]] = {}
        self._waiting: list[tuple[Key, Receiver[Saved]]] = []

    def load(self, key: Key, loaded: Receiver[Saved]) -> None:
        """Load the state of a starting server as soon as its key is not held. ``loaded`` receives the state."""
        self.starting[key] = self._writer.now_s()
        if self._holds and any(key in keys for keys in self._holds.values()):
            self._waiting.append((key, loaded))
        else:
            self._writer.load(key, loaded)

    def hold(self, hold_id: str, keys: set[Key]) -> None:
        """Delay the loads of these keys until ``release``, for HOLD_S_MAX at most."""
        self._holds[hold_id] = keys
        scheduler = current_scheduler()
        scheduler.loop.call_later(HOLD_S_MAX, self.release, hold_id, context=scheduler.context)

    def release(self, hold_id: str) -> None:
        """End a hold, and begin the loads that no other hold delays."""
        if not self._holds.pop(hold_id, None):
            return
        waiting = self._waiting
        self._waiting = []
        for key, loaded in waiting:
            if not loaded.done():
                self.load(key, loaded)

    def drop_failed_starts(self) -> None:
        """Remove from ``starting`` the servers whose ``init`` has not returned within START_S_MAX."""
        since_s = self._writer.now_s() - START_S_MAX
        self.starting = {key: load_s for key, load_s in self.starting.items() if load_s > since_s}
