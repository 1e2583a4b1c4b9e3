"""Staleness: the periods in which a durable server of this node may have a second instance elsewhere.

An instance is *stale* if another instance of its server has committed a later state. A *revision check* asks the store
whether that is so, without saving anything.

A node trusts its instances only after it has been in touch for SETTLE_S with all nodes that it knows of. It knows of
the nodes that its topologies list, and of former peers that have not said goodbye. Why a node is missing does not
matter: a closed connection may be a killed process or a firewall. After MISSING_S_MAX the node counts as gone.

Until the node trusts its instances, each reply waits for the store: for the commit of its change, or else for a
revision check. The first reply of each server after that period waits too. The core holds the replies:
native/durable/commit_tracker.pxi.

A node without peers cannot know whether another program runs the same servers on its store, as under ``uvicorn
--workers 2``. Each of its replies therefore waits for a revision check too, but only while the store answers. On
SQLite the check is left out if no other program has committed since the last one: native/durable/commit_tracker.pxi.
A node with peers does the same while it expects such a program, a *stranger*: see workers/other_clusters.py.
"""

import asyncio
import math
import time

from zmqcluster.core import (
    ChangeQueue,
)
from zmqcluster.network.protocol.aligned_timers import until_multiple
from zmqcluster.network.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.node import Node

SETTLE_S = 10.0  # enough for reconnected nodes to stop their duplicates, and for a paused node to rejoin
MISSING_S_MAX = 600.0  # a machine that is missing for longer is probably gone; the periodic check remains


class Staleness:
    """Watches the peers of a node that has a name, and sets two times in the node's queue of changes.

    ``trusted_from_s`` is the end of the present period. ``awake_until_s`` moves ahead with each tick, so if the clock
    passes it, the node was paused, and its peers may have started its servers elsewhere.
    """

    def __init__(self, queue: ChangeQueue, node: Node) -> None:
        self._queue = queue
        self._node = node
        self._loop = node.scheduler.loop
        self._pause_s = node.timing.suspect_ms / 1000  # half the time after which peers declare this node down
        self._peers: list[str] = []  # clients run no workers, and do not count
        self._lost: list[str] = []
        self._shared_kinds: set[str] = set()  # those that a stranger may run
        self._joined_s = -SETTLE_S  # when the last peer came
        self.peer_lost_s = -math.inf  # when the last peer went without a goodbye
        self._missing_since_s: dict[str, float] = {}
        self._unwatch = node.watch_sessions(self._on_node)
        self._on_node(None)
        self._timer = self._tick_later()

    def is_cut_off_since(self, since_s: float) -> bool:
        """Whether a node is missing, and no node has joined since shortly before ``since_s``."""
        return bool(self._missing_since_s) and self._joined_s + SETTLE_S < since_s

    @property
    def may_have_strangers(self) -> bool:
        return not self._peers or bool(self._shared_kinds)

    def is_of_cluster(self, name: str) -> bool:
        """Whether a node is a peer, or was one and has not said goodbye."""
        return name in self._peers or name in self._lost

    def expect_strangers(self, kind: str, is_expected: bool) -> None:
        """Say whether an unconnected program may run the workers of a kind."""
        if is_expected:
            self._shared_kinds.add(kind)
        elif kind in self._shared_kinds:
            self._shared_kinds.remove(kind)
            # A server that has not been confirmed since the stranger's last commit is still stale.
            self._queue.distrust_until(max(self._queue.trusted_from_s, self._loop.time()))
        self._queue.set_alone(self.may_have_strangers)

    def close(self) -> None:
        self._unwatch()
        self._timer.cancel()

    def doubt(self) -> None:
        """Start or extend a period in which any server may be stale."""
        now_s = self._loop.time()
        gone_s = (since_s + MISSING_S_MAX for since_s in self._missing_since_s.values())
        self._queue.distrust_until(max([now_s + SETTLE_S, *gone_s]))
        self._queue.expect_tick_by(now_s + self._pause_s)

    def _on_node(self, event: NodeUp | NodeDown | None) -> None:
        assert self._node.links is not None
        before = self._peers
        self._peers = self._node.nodes_without_clients()
        self._queue.set_alone(self.may_have_strangers)
        if len(self._peers) > len(before):
            self._joined_s = self._loop.time()
        self._lost = self._node.links.lost_nodes()
        if isinstance(event, NodeDown) and event.node in before and event.reason != "left":
            self.peer_lost_s = self._loop.time()
        if self._update_missing() or self._peers != before:
            self.doubt()

    def _update_missing(self) -> bool:
        """Record which nodes are missing, and return whether that has changed."""
        before = self._missing_since_s
        missing = {*self._lost, *self._node.unreached_nodes()}
        if missing == before.keys():
            return False
        self._missing_since_s = {name: before.get(name, self._loop.time()) for name in missing}
        return True

    def _tick_later(self) -> asyncio.TimerHandle:
        self._queue.expect_tick_by(self._loop.time() + self._pause_s)
        scheduler = self._node.scheduler
        interval_s = self._pause_s / 2
        delay_s = interval_s if scheduler.virtual else until_multiple(time.time(), interval_s)
        return self._loop.call_later(delay_s, self._tick, context=scheduler.context)

    def _tick(self) -> None:
        if self._update_missing() or self._loop.time() > self._queue.awake_until_s or self._node.has_suspects():
            self.doubt()
        self._timer = self._tick_later()
