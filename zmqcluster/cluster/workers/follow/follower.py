"""Follower: the feeds of one kind on a node. It asks the publishers for their pushes, and checks the store regularly.

No reader has to say that it has ended: a feed is dropped when nobody has read it between two checks, and the follower
exits with its last feed. The messages are described in publisher.py.
"""

from __future__ import annotations

from itertools import count

from zmqcluster.cluster.workers.follow.declared_logs import DeclaredLogs
from zmqcluster.cluster.workers.follow.feed import Feed
from zmqcluster.cluster.workers.follow.log_pages import Address
from zmqcluster.cluster.workers.follow.publisher import FOLLOWER, PUBLISHER, Push, bytes_of, tell
from zmqcluster.cluster.workers.follow.read_queue import ReadQueue
from zmqcluster.core import LocalMessage, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import NoMember
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.node_local import NodeKey, ScopedKeys
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.protocol.node_events import NodeDown, NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import exit, receive, register, send_after, spawn_link, unlink

__all__ = ["FOLLOWERS", "STOPPED", "Follower", "follower_of"]

FOLLOWERS: ScopedKeys[Follower] = ScopedKeys("workers.follower:")  # by kind
VERSIONS: NodeKey[count[int]] = NodeKey("workers.follower_versions")
CHECK_S = 5.0
LATE_COMMIT_S = 0.5  # a commit of a lost node may still be on its way to the store
PUSHED_BYTES_MAX = 16 * 1024 * 1024  # kept for readers who are a little behind
STOPPED = "stopped"  # the problem of a page when the node stops


class CheckDue(LocalMessage):
    """It is time for the periodic check of the store."""


class DoubtDue(LocalMessage):
    """It is time for the second check after a NodeDown."""


def follower_of(kind: str) -> Follower:
    """Return this node's follower of a kind, and start it if needed.

    Raises:
        ConfigError: the node has neither a store nor a network. NoMember: the node has stopped.
    """
    scheduler = current_scheduler()
    if (follower := scheduler.node_local.get(FOLLOWERS[kind])) is None:
        if scheduler.has_left:
            raise NoMember("this node has stopped")
        if node().links is None:
            current_writer()
        follower = scheduler.node_local[FOLLOWERS[kind]] = Follower(kind)
    return follower


class Follower:
    """``feeds`` are by address."""

    def __init__(self, kind: str) -> None:
        self.feeds: dict[Address, Feed] = {}
        self._kind = kind
        self._scheduler = scheduler = current_scheduler()
        self._versions = scheduler.node_local.setdefault(VERSIONS, count())
        self._reads = ReadQueue(kind)
        self._declared = DeclaredLogs(kind, self.feeds)
        self._added: list[Address] = []  # not announced yet
        self._informed: dict[str, None] = {}  # the nodes that were told of all other feeds
        self._pushed_bytes = 0
        self._pid: Pid = scheduler.context.copy().run(scheduler.spawn, self._run())  # without the reader's deadline

    def feed(self, address: Address) -> Feed:
        if (feed := self.feeds.get(address)) is None:
            feed = self.feeds[address] = Feed(address, self._reads, self._versions)
            if not self._added:
                self._scheduler.loop.call_soon(self._announce, [], context=self._scheduler.context)
            self._added.append(address)
        return feed

    async def _run(self) -> None:
        register(FOLLOWER + self._kind)
        node().monitor_nodes(current_pid(), node_type="all")
        children = spawn_link(self._reads.run), spawn_link(self._declared.run, CHECK_S)
        for child in children:
            register(f"zmqcluster.log_reads:{child!r}", child)  # so a test does not report it as its own leak
        self._check_later()
        try:
            while self.feeds:
                self._on_message(await receive())
        finally:
            self._scheduler.node_local.pop(FOLLOWERS[self._kind])
            for feed in self.feeds.values():
                feed.fail(STOPPED, "this node stops")
            self.feeds.clear()
        for child in children:
            unlink(child)
            exit(child, Shutdown("no readers"))

    def _on_message(self, message: object) -> None:
        match message:
            case ("items", list(pushes)):
                self._on_pushes(pushes)
            case ("following", str(host), list(addresses)):  # what it has committed before is in the store
                self._reads.on_host(host)
                for address in addresses:
                    if (feed := self.feeds.get(address)) is not None:
                        feed.doubt()
            case ("started", str(peer)) | NodeUp(node=peer):
                self._declared.forget(peer)
                self._informed.pop(peer, None)
                self._announce([])
            case NodeDown(node=peer):
                self._declared.forget(peer)
                self._informed.pop(peer, None)
                if peer in self._reads.hosts:
                    del self._reads.hosts[peer]
                    self._doubt_all()
                    send_after(LATE_COMMIT_S, self._pid, DoubtDue())
            case DoubtDue():
                self._doubt_all()
            case CheckDue():
                self._check()
            case _:
                pass  # of a later release

    def _on_pushes(self, pushes: list[Push]) -> None:
        for address, instance, life, first, values in pushes:
            if (feed := self.feeds.get(address)) is not None:
                feed.on_push(instance, life, first, values)
                self._pushed_bytes += bytes_of(values)
        if self._pushed_bytes > PUSHED_BYTES_MAX:
            self._drop_pushed()

    def _drop_pushed(self) -> None:
        self._pushed_bytes = 0
        for feed in self.feeds.values():
            feed.drop_pushed()

    def _announce(self, removed: list[Address]) -> None:
        """Tell the publishers what has changed. One that has missed a message is told everything."""
        added, self._added = self._added, []
        for peer in node().nodes("this", "connected") if self.feeds and not self._scheduler.has_left else ():
            is_all = peer not in self._informed
            if is_all or added or removed:
                self._informed.pop(peer, None)
                message = ("follow", self._pid, list(self.feeds) if is_all else added, removed, is_all)
                if tell(PUBLISHER + self._kind, peer, message):
                    self._informed[peer] = None

    def _doubt_all(self) -> None:
        for feed in self.feeds.values():
            feed.doubt(is_routine=True)

    def _check(self) -> None:
        unused = [address for address, feed in self.feeds.items() if not feed.sweep()]
        for address in unused:
            del self.feeds[address]
        self._announce(unused)
        self._drop_pushed()
        self._doubt_all()
        self._check_later()

    def _check_later(self) -> None:
        """The followers of all kinds check at the same moments, and so share their requests."""
        delay_s = CHECK_S - self._scheduler.loop.time() % CHECK_S
        send_after(delay_s if delay_s > CHECK_S / 100 else delay_s + CHECK_S, self._pid, CheckDue())
