"""StartGate: keeps the servers of a node from loading a state while a sweep rewrites it.

Such a server would be stale from its start, and its first handler would run twice. The store still refuses its change,
so nothing is lost if a hold ends too early.
"""

from __future__ import annotations

from zmqcluster.core import current_scheduler
from zmqcluster.node_local import NodeKey
from zmqcluster.otp.durable.committer import Committer, Receiver
from zmqcluster.stores.store import Key, Saved

__all__ = ["HOLD_S_MAX", "StartGate", "start_gate"]

GATE: NodeKey[StartGate] = NodeKey("durable.start_gate")
HOLD_S_MAX = 2.0  # unless the sweeping node is lost, a hold lasts for one commit
START_S_MAX = 300.0  # a server that has not begun by then has failed to start


def start_gate(writer: Committer) -> StartGate:
    """Return the gate of the running node."""
    node_local = current_scheduler().node_local
    return node_local.get(GATE) or node_local.setdefault(GATE, StartGate(writer))


class StartGate:
    """``starting`` has the servers from their load to the end of their ``init``, each with the time of its load."""

    def __init__(self, writer: Committer) -> None:
        self.starting: dict[Key, float] = {}
        self._writer = writer
        self._holds: dict[str, set[Key]] = {}
        self._waiting: list[tuple[Key, Receiver[Saved]]] = []

    def load(self, key: Key, loaded: Receiver[Saved]) -> None:
        """As ``Committer.load``, for a server that starts."""
        self.starting[key] = self._writer.now_s()
        if self._holds and any(key in keys for keys in self._holds.values()):
            self._waiting.append((key, loaded))
        else:
            self._writer.load(key, loaded)

    def hold(self, hold_id: str, keys: set[Key]) -> None:
        """Delay the loads of these keys until ``release``."""
        self._holds[hold_id] = keys
        scheduler = current_scheduler()
        scheduler.loop.call_later(HOLD_S_MAX, self.release, hold_id, context=scheduler.context)

    def release(self, hold_id: str) -> None:
        if self._holds.pop(hold_id, None):
            waiting, self._waiting = self._waiting, []
            for key, loaded in waiting:
                if not loaded.done():
                    self.load(key, loaded)

    def drop_failed_starts(self) -> None:
        since_s = self._writer.now_s() - START_S_MAX
        self.starting = {key: load_s for key, load_s in self.starting.items() if load_s > since_s}
