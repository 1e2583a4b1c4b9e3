"""A worker as a destination, and the interface of the layouts that find and start workers.

A *layout* is the way in which the workers of a kind are placed: each by itself, or in groups that are called *shards*.
A node's *directory* holds the layout that is in force there.
"""

from __future__ import annotations

from typing import Protocol

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.core import current_scheduler
from zmqcluster.errors import NoMember
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_stand_in
from zmqcluster.node_local import ScopedKeys

__all__ = ["DIRECTORIES", "Layout", "LayoutChanged", "Place", "WorkerNames", "WorkerVia", "node_at"]

Place = Pid | tuple[str, str]  # an instance; or the worker's address and the node of its shard, which starts it


class Layout(Protocol):
    """How one node finds and starts the workers of one kind.

    Attributes:
        shards: their number; 0 if each worker is placed by itself. The core then finds it in the registry.
    """

    shards: int

    @property
    def tables(self) -> list[dict[str, Pid] | None] | None:
        """The workers of this node by shard, in which the core looks first; always the same list. None: no shards."""

    def whereis(self, key: str) -> Place | None:
        """Return where to send a message; None: call ``start`` first. It may start a worker of this node."""

    def find(self, key: str) -> Pid | None:
        """Return the instance of a worker, as far as this node knows. It starts nothing."""

    def node_of(self, key: str) -> str | None:
        """Return the node of the worker or of its shard; None if neither runs."""

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        """Start the worker unless it runs, and wait for its ``init``. Raises as ``ClusterSupervisor.ensure``.

        With ``lazily`` it may return None as soon as ``whereis`` has a place at which a message starts the worker.
        """


class HasLayout(Protocol):
    """The part of a node's directory that senders need."""

    layout: Layout

    def follow(self, in_use: tuple[int, tuple[int, ...]], key: str) -> int: ...

    def refuses(self, key: str, timeout_s: float | None) -> int: ...


class LayoutChanged(NoMember):
    """Nothing was started, because these workers have another number of shards now. ``Workers`` retry."""


DIRECTORIES: ScopedKeys[HasLayout] = ScopedKeys("workers.directory:")  # by kind


def node_at(place: Place) -> str:
    return place[1] if isinstance(place, tuple) else place.node


class WorkerVia(RegistryVia):
    """The destination of a worker: ``scope`` is its kind. It equals the name that the worker has without shards."""

    __slots__ = ()

    def whereis(self) -> Place | None:  # type: ignore[override]
        directory = current_scheduler().node_local.get(DIRECTORIES[self.scope])
        return super().whereis() if directory is None else directory.layout.whereis(self.key)


register_stand_in(WorkerVia, RegistryVia)


class WorkerNames(ClusterRegistry):
    """The registry of a kind. With shards it lists those, but ``via`` and ``whereis`` still take a worker's key."""

    __slots__ = ()

    def via(self, key: str) -> WorkerVia:
        return WorkerVia(self.scope, key)

    def whereis(self, key: str) -> Pid | None:
        directory = current_scheduler().node_local.get(DIRECTORIES[self.scope])
        return super().whereis(key) if directory is None else directory.layout.find(key)
