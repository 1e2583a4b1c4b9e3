"""Singleton listings: the child specs that the ``Singleton`` entries of each node declare.

A node starts a singleton from its own listing, so a rolling deploy updates the class and the arguments. A node that
does not list the singleton starts it from the child's record instead. If no node lists the spec in that record, a
deploy has removed or changed the entry. The child keeps running, and its node logs one warning.

There is one exception. After ``terminate``, a program may ensure the child with a spec that no node lists. The nodes
that had listed the singleton by then keep that spec. A node that lists it later is a deploy, and uses its own listing.

A child's record does not say that the child is a singleton, so the replicas tell each other in an *announcement*:

    ("singletons", the sender's replica, {child id: checksum of the sender's listing, or None})

None marks a singleton that the sender has only heard of.
"""

import logging
import time
import zlib

from zmqcluster.cluster.supervisor.protocol.child_record import ChildRecord, ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.child_runs import spec_of
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor
from zmqcluster.core import LocalMessage, current_scheduler, encode
from zmqcluster.ids import Pid
from zmqcluster.runtime.process import send_after
from zmqcluster.support.node_local import ScopedKeys

log = logging.getLogger("zmqcluster.cluster")

LISTINGS: ScopedKeys[dict[str, OwnListing]] = ScopedKeys("zmqcluster.singletons:")
CHECK_S = 10.0


class OwnListing:
    """One entry of this node. ``since_ms`` is by the clock of ``ChildRecord.created_ms``."""

    def __init__(self, spec: ReplicatedChildSpec) -> None:
        scheduler = current_scheduler()
        self.spec = spec
        self.since_ms = int(1000 * (scheduler.loop.time() if scheduler.virtual else time.time()))


class ListingChanged(LocalMessage):
    """Tells the replica that this node has begun or ceased to list a singleton."""

    def __init__(self, child_id: str) -> None:
        self.child_id = child_id


class CheckListings(LocalMessage):
    """Tells the replica that the next periodic check is due."""


def own_listings(scope: str) -> dict[str, OwnListing]:
    """Return this node's listings by child id. They belong to the node, so they outlast a crash of the replica."""
    return current_scheduler().node_local.setdefault(LISTINGS[scope], {})


class SingletonListings:
    """The listings of all members, as one replica knows them. A cluster without singletons sends nothing."""

    def __init__(self, scope: str, supervisor: ReplicatedSupervisor) -> None:
        self._scope = scope
        self._supervisor = supervisor
        self._own = own_listings(scope)
        self._singleton_ids: set[str] = set()
        self._announced: dict[Pid, dict[str, int | None]] = {}
        self._ever_listed: set[tuple[str, int | None]] = set()  # child ids with checksums, also of nodes that are gone
        self._unlisted_checks: dict[str, int] = {}  # by child, the consecutive checks that have found no listing
        self._is_check_due = False

    def spec_for(self, record: ChildRecord) -> ReplicatedChildSpec | None:
        """Return this node's listing of a child, unless the child is to start from its record."""
        listing = self._own.get(record.id)
        if listing is None:
            return None
        is_listed_spec = (record.id, _checksum(spec_of(record))) in self._ever_listed
        return listing.spec if is_listed_spec or record.created_ms <= listing.since_ms else None

    def announce(self) -> None:
        """Tell all peers what this node lists, and which other singletons it has heard of."""
        for replica in self._peers():
            self.announce_to(replica)
        self._check_later()

    def announce_to(self, replica: Pid) -> None:
        self._singleton_ids.update(self._own)
        if not self._singleton_ids:
            return
        checksums: dict[str, int | None] = dict.fromkeys(sorted(self._singleton_ids))
        checksums.update({child_id: _checksum(listing.spec) for child_id, listing in self._own.items()})
        scheduler = current_scheduler()
        connection = scheduler.connection_to(replica.node)
        if connection is not None and connection.state == "up":  # the next session begins with an announcement
            me = self._supervisor.me
            scheduler.deliver_internal(me, replica, ("singletons", me, checksums))

    def on_announcement(self, replica: Pid, checksums: dict[str, int | None]) -> None:
        self._announced[replica] = checksums
        self._ever_listed.update(checksums.items())
        if not self._singleton_ids.issuperset(checksums):
            self._singleton_ids.update(checksums)
            self.announce()
        self._check_later()

    def check(self) -> None:
        """Warn of each singleton that is unlisted for the second time in a row: a starting node may list it late."""
        self._is_check_due = False
        peers = self._peers()
        self._announced = {replica: self._announced[replica] for replica in peers if replica in self._announced}
        self._singleton_ids = {each for each in self._singleton_ids if not self._supervisor.requests.has_ended(each)}
        self._ever_listed = set(filter(self._is_in_use, self._ever_listed))
        if len(self._announced) == len(peers):
            unlisted = filter(self._runs_here_unlisted, sorted(self._singleton_ids))
            self._unlisted_checks = {each: self._unlisted_checks.get(each, 0) + 1 for each in unlisted}
            for child_id, count in self._unlisted_checks.items():
                if count == 2:
                    self._warn_of(child_id)
        self._check_later()

    def _is_in_use(self, listed: tuple[str, int | None]) -> bool:
        child_id, checksum = listed
        if any(checksums.get(child_id) == checksum for checksums in self._announced.values()):
            return True
        record = self._supervisor.table.children.get(child_id)
        return record is not None and record.spec is not None and _checksum(record.spec) == checksum

    def _check_later(self) -> None:
        if self._singleton_ids and not self._is_check_due:
            self._is_check_due = True
            send_after(CHECK_S, self._supervisor.me, CheckListings())

    def _peers(self) -> list[Pid]:
        members = self._supervisor.members
        return [members.by_node[node] for node in members.peers]

    def _runs_here_unlisted(self, child_id: str) -> bool:
        run = self._supervisor.reconciler.runs.by_id.get(child_id)
        if run is None or child_id in self._own:
            return False
        checksum = _checksum(spec_of(run.record))
        return all(checksums.get(child_id) != checksum for checksums in self._announced.values())

    def _warn_of(self, child_id: str) -> None:
        log.warning(
            "the singleton %r keeps running on %s, although no connected node lists it with its present class and "
            "arguments. To update it, list the Singleton on every node that hosts children. "
            "To stop it, run this on any node: await zc.ClusterSupervisor(%r).terminate(%r)",
            child_id,
            self._supervisor.me.node,
            self._scope,
            child_id,
        )


def _checksum(spec: ReplicatedChildSpec) -> int:
    return zlib.crc32(encode(spec))
