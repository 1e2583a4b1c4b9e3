"""StartGate: delays the start of a server while a sweep rewrites its stored state.

A *sweep* is the background walk that deletes expired rows. Before it edits the state of a sleeping server, it asks each
node to *hold* the key. Without that, a server could load the state just before the edit. It would be stale from its
start, and its first handler would run twice. The store still refuses the change of such a server, so nothing is lost if
a hold ends too early.

The gate also keeps ``forget`` apart from the *job calls*, with which a limit or another job wakes a worker. Such a call
finds its job in the store, and then starts the worker, whose ``init`` could save a new state if the old one was deleted
in between. So ``forget`` first *announces* itself on each node, which waits for its job calls, and delays new ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from contextlib import contextmanager

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.committer import Committer, Receiver
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.stores.store import Key, Saved

__all__ = ["HOLD_S_MAX", "StartGate"]

HOLD_S_MAX = 2.0  # unless the sweeping node is lost, a hold lasts for one commit
FORGET_S_MAX = 10.0  # from its announcement until a ``forget`` counts as failed
START_S_MAX = 300.0  # a server that has not begun by then has failed to start


class StartGate:
    """The holds of one node.

    Attributes:
        starting: the servers between their load and the end of their ``init``, each with the time of its load.
        repeated: those of them whose earlier starts may have been lost, according to their cluster supervisor.
    """

    def __init__(self, writer: Committer) -> None:
        self.starting: dict[Key, float] = {}
        self.repeated: set[Key] = set()
        self._writer = writer
        self._holds: dict[str, set[Key]] = {}
        self._waiting: list[tuple[Key, Receiver[Saved]]] = []
        self._announced: dict[Key, float] = {}  # the keys that are being forgotten, and since when
        self._job_calls: dict[Key, list[asyncio.Timeout]] = {}

    def load(self, key: Key, loaded: Receiver[Saved]) -> None:
        """Load the state of a starting server as soon as its key is not held. ``loaded`` receives the state."""
        self.starting[key] = self._writer.now_s()
        if self._holds and any(key in keys for keys in self._holds.values()):
            self._waiting.append((key, loaded))
        else:
            self._writer.load(key, loaded)

    def on_repeated_start(self, key: Key) -> None:
        self.repeated.add(key)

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
        self.repeated.intersection_update(self.starting)
        self._announced = {key: time_s for key, time_s in self._announced.items() if time_s > since_s}

    # --- ``forget`` beside job calls

    async def announce_forget(self, key: Key) -> None:
        """Delay new job calls to a server. Wait for those under way, and interrupt them if its ``init`` is slow.

        By then the server has loaded its state, so its start fails, and only an uninterrupted call would repeat it.
        """
        self._announced[key] = self._writer.now_s()
        await wait_until(lambda: key not in self._job_calls, HOLD_S_MAX)
        for interruption in self._job_calls.get(key, ()):
            if not interruption.expired():
                interruption.reschedule(0)

    def end_forget(self, key: Key) -> None:
        """Let job calls continue. A server that is still starting has yet to learn that it was forgotten."""
        if key not in self.starting:
            self._announced.pop(key, None)

    def take_announcement(self, key: Key) -> bool:
        """Return whether a server that has become stale was probably forgotten, and let job calls continue."""
        return self._announced.pop(key, None) is not None

    async def wait_for_forget(self, key: Key) -> None:
        """Wait until an announced ``forget`` of the key has ended."""
        if key in self._announced:
            left_s = self._announced[key] + FORGET_S_MAX - self._writer.now_s()
            await wait_until(lambda: key not in self._announced, left_s)

    @contextmanager
    def job_call(self, key: Key, interruption: asyncio.Timeout) -> Generator[None]:
        """Surround a job call, from its read of the store on. A ``forget`` may make ``interruption`` expire."""
        self._job_calls.setdefault(key, []).append(interruption)
        try:
            yield
        finally:
            self._job_calls[key].remove(interruption)
            if not self._job_calls[key]:
                del self._job_calls[key]
