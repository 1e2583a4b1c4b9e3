"""The hook of the core for workers in shards, which have neither a registered name nor a link.

a peer's message for a name that no process has ──> ``find`` ──> the worker, started if necessary
                                                       └───────> None: a call fails with NoProcessError
a durable server has ended ──> ``on_end``
"""

from __future__ import annotations

from typing import Any, Protocol

from zmqcluster.cluster.workers.shards.ids import address_prefix
from zmqcluster.cluster.workers.via import Layout
from zmqcluster.core import Scheduler
from zmqcluster.ids import Pid

__all__ = ["Addresses"]


class Kind(Protocol):
    """The workers of one kind on this node."""

    layout: Layout

    def on_message(self, key: str) -> Pid | None: ...

    def refuses(self, key: str, timeout_s: float | None) -> int: ...

    def on_end(self, key: str, pid: Pid, reason: object) -> None: ...


class Start(Protocol):
    """A worker whose ``init`` has not returned yet."""

    def on_end(self, pid: Pid, reason: object) -> Exception | None: ...


class Addresses:
    """``Scheduler.addresses``.

    Attributes:
        starts: by pid, of all kinds.
    """

    def __init__(self) -> None:
        self.starts: dict[Pid, Start] = {}
        self._by_prefix: dict[str, Kind] = {}
        self._by_kind: dict[str, Kind] = {}

    @classmethod
    def of(cls, scheduler: Scheduler) -> Addresses:
        addresses: Addresses = scheduler.addresses or cls()
        scheduler.addresses = addresses
        return addresses

    def add(self, kind: str, workers: Kind) -> None:
        self._by_prefix[address_prefix(kind)] = self._by_kind[kind] = workers

    def find(self, name: str) -> Pid | None:
        prefix, _, key = name.partition("/")
        workers = self._by_prefix.get(prefix)
        return None if workers is None or not key else workers.on_message(key)

    def refuses(self, name: str, timeout_s: float) -> int:
        """Return the number of starts ahead, if a call would start this worker too late; else 0."""
        prefix, _, key = name.partition("/")
        workers = self._by_prefix.get(prefix)
        return 0 if workers is None else workers.refuses(key, timeout_s)

    def running(self, name: str) -> Pid | None:
        """As ``find``, but start nothing."""
        prefix, _, key = name.partition("/")
        workers = self._by_prefix.get(prefix)
        return None if workers is None else workers.layout.find(key)

    def on_end(self, server: Any, pid: Pid, reason: object) -> Exception | None:
        """Return the error for the calls in the mailbox, if this is a worker that has failed to start."""
        if (start := self.starts.pop(pid, None)) is not None:
            return start.on_end(pid, reason)
        state = getattr(server, "_saved", None)
        if state is not None and (workers := self._by_kind.get(state.store_key.kind)) is not None:
            workers.on_end(state.store_key.name, pid, reason)
        return None
