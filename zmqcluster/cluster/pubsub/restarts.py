"""``SubscriberRestarts``: gives a restarted server ``Lagged`` for the broadcasts that it has missed.

    subscribed ──the server crashes──> absent ──its next instance subscribes──> ``Lagged``, unless all was quiet

Nothing counts the broadcasts of each topic, so any message in the old mailbox, and any broadcast of the scope since,
may have been one that the server has missed. The count of its ``Lagged`` is therefore 0.
"""

import asyncio
from collections.abc import Hashable
from typing import Any, NamedTuple
from weakref import ref

from zmqcluster.cluster.pubsub.subscription import MailboxSubscription
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import Gap, Scheduler, at_end
from zmqcluster.core import self as current_pid
from zmqcluster.exits import is_expected
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.restart_policy import PERMANENT, TEMPORARY
from zmqcluster.otp.supervision.lineage import ChildProcess, child_of
from zmqcluster.runtime.broadcasts.protocol.ledger import forget_oldest
from zmqcluster.runtime.subscribers import Pattern, gap_notice
from zmqcluster.support.node_local import ScopedKeys

ABSENCES_MAX = 100_000

RESTARTS: ScopedKeys[SubscriberRestarts] = ScopedKeys("pubsub.restarts:")


class SubscribedServer(NamedTuple):
    process: Any
    child: ChildProcess
    keys: set[Hashable]  # of its subscriptions


def restarts_of(scheduler: Scheduler, name: str) -> SubscriberRestarts:
    """They outlast the PubSub ``name``, whose crash also restarts its subscribers."""
    if RESTARTS[name] not in scheduler.node_local:
        scheduler.node_local[RESTARTS[name]] = SubscriberRestarts(scheduler, name)
    return scheduler.node_local[RESTARTS[name]]


class SubscriberRestarts:
    """Those of one PubSub on one node."""

    def __init__(self, scheduler: Scheduler, name: str) -> None:
        self._scheduler = scheduler
        self._name = name
        self._servers: dict[Pid, SubscribedServer] = {}
        # By the path of a server and a key, the traffic at its exit. It is None if a gap is certain.
        self._absences: dict[tuple[Hashable, Hashable], Hashable] = {}

    def on_subscribed(self, subscription: MailboxSubscription) -> None:
        """In the process that has subscribed."""
        scheduler = self._scheduler
        pid = current_pid()
        if pid not in self._servers:
            if scheduler.server_of(pid) is None or (child := child_of(pid)).parent is None:
                return
            self._servers[pid] = SubscribedServer(asyncio.current_task(), child, set())
            at_end(pid, self, self._on_exit)
        self._servers[pid].keys.add(subscription.key)
        if self._absences:  # a supervisor learns the pid of its child only after a plain ``init``
            scheduler.loop.call_soon(self._report, pid, subscription, self._traffic(), context=scheduler.context.copy())

    def _report(self, pid: Pid, subscription: MailboxSubscription, traffic: Hashable) -> None:
        server = self._servers.get(pid)
        if server is None or subscription.key not in server.keys:
            return
        place = (server.child.lineage().path, subscription.key)
        if place not in self._absences:
            return
        earlier_traffic = self._absences.pop(place)
        if earlier_traffic is None or earlier_traffic != traffic:
            topic = Pattern(subscription.topic) if subscription.is_pattern else subscription.topic
            notice = gap_notice(("pubsub", self._name.partition(":")[2], topic), Gap(0, "lost"))
            self._scheduler.deliver_unpaused(pid, notice)

    def on_unsubscribed(self, subscription: MailboxSubscription) -> None:
        """In the process that has unsubscribed."""
        if (server := self._servers.get(current_pid())) is not None:
            server.keys.discard(subscription.key)

    def _on_exit(self, pid: Pid) -> None:
        server = self._servers.pop(pid)
        lineage = server.child.lineage()
        restart_type = lineage.restart_type_of(pid)
        has_failed = not is_expected(server.process.result()) and restart_type != TEMPORARY
        if has_failed or restart_type == PERMANENT or lineage.expects_restart:
            traffic = None if server.process.describe()["queued"] else self._traffic()
            for key in server.keys:
                place = (lineage.path, key)
                self._absences[place] = None if place in self._absences else traffic
                forget_oldest(self._absences, ABSENCES_MAX)

    def _traffic(self) -> Hashable:
        """Return a value that changes with each broadcast, or None if this node does not get all of them."""
        topics: Topics | None = self._scheduler.routes.get(self._name)
        if topics is None or topics.subscribers is None or topics.subscribers.is_routed:
            return None
        if topics.driver is None:  # a node without a name does not count its broadcasts
            return None
        received = [link.account.received.copy().get(self._name) for link in topics.addressing.links.values()]
        links_version = topics.driver.publishing.links_version
        return ref(topics.subscribers), topics.published.totals(), links_version, *received
