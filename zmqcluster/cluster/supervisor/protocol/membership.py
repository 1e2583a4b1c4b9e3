"""Members of a cluster supervisor: the replicas that this one reaches, and those that they reach.

    a -- b -- c       a and c are cut. b reports to a that it reaches c, so a does not take over the children of c

A replica is identified by its pid: after a restart on the same node it is another replica. It is gone if neither this
replica nor any that it reaches has a session with it, if there is a newer one on its node, or if it has said that it
has left. A replica reports only its own sessions, so after one message from each all agree on what is gone. A report
without any replica, not even the sender, means that the sender takes no children: it is leaving, or only calls them.

A node that was paused for long loses all its peers when it resumes. They are alive, and will reconnect soon:
until then they are ``awaited``, and count as alive.
"""

from collections.abc import Collection
from typing import TypeGuard

from zmqcluster.cluster.supervisor.protocol.child_record import ChildRecord
from zmqcluster.cluster.supervisor.protocol.replicated_table import TOMBSTONE_MS
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import Members
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Send
from zmqcluster.network.protocol.restart_policy import TEMPORARY

LEFT_MAX = 1_000  # replicas that are remembered after they have left, for the reports that were in flight then

REPORTS_AT_ONCE_MAX = 20  # with more peers, changes of the members are reported in batches
LOSS_BATCH_MS = 10

SETTLED_MS = 10_000  # after this long, two connected replicas have the same records
ABSENT_MAX = 1_000  # absent members that are remembered, the latest ones


class SupervisorMembers:
    """The replicas that the replica ``me`` reaches, itself included."""

    __slots__ = (
        "_declined",
        "_expected",
        "_has_declined",
        "_has_joined",
        "_hosts",
        "_last_report",
        "_left",
        "_met",
        "_nodes_count_max",
        "_reached",
        "_receiving",
        "_reports",
        "accepting",
        "awaited",
        "by_node",
        "is_joining",
        "is_minority",
        "me",
        "nodes",
        "peers",
        "sessions",
    )

    def __init__(self, me: Pid, *, hosts: bool = True) -> None:
        self.me = me
        self._hosts = hosts
        self._has_declined = False
        self.by_node: dict[str, Pid] = {me.node: me}
        self.nodes: tuple[str, ...] = (me.node,)  # sorted
        self.peers: tuple[str, ...] = ()  # the other nodes, sorted
        self.accepting: tuple[str, ...] = (me.node,) if hosts else ()  # the nodes that take children, sorted
        self._declined: set[str] = set() if hosts else {me.node}
        self.sessions: dict[str, None] = {}  # the nodes that are connected, also those without a replica
        self._expected: dict[str, int] = {}  # by connected node, until when its records are waited for
        self._receiving: dict[str, int] = {}  # likewise, by member that has sent some records; see ``on_records``
        self.awaited: dict[str, Pid] = {}  # lost while this node was paused
        self.is_joining = False  # whether this replica has just started, and has yet to hear from its peers
        self.is_minority = False  # cut off with less than half of the members; reset a while after the heal
        self._nodes_count_max = 1  # since the last ``on_stable``
        self._has_joined = False
        self._reports: dict[str, frozenset[Pid]] = {}
        self._last_report: tuple[tuple[Pid, ...], frozenset[Pid]] = (), frozenset()
        self._left: dict[Pid, None] = {}  # the earliest first
        self._met: dict[Pid, None] = {}  # the latest replicas that have joined, the earliest first
        self._reached: dict[str, None] | None = None  # the result of ``reached``, until something changes

    def on_session(self, node: str, until_ms: int) -> None:
        """Record that ``node`` is connected, and wait for its records: until then, if it runs no replica."""
        self.sessions[node] = None
        self._expected[node] = until_ms

    def on_session_ended(self, node: str) -> None:
        self.sessions.pop(node, None)
        self._expected.pop(node, None)

    def on_tick(self, now_ms: int) -> None:
        """Wait no longer for records that are overdue."""
        for node in [node for node, until_ms in self._expected.items() if until_ms <= now_ms]:
            del self._expected[node]
        for node in [node for node, until_ms in self._receiving.items() if 0 < until_ms <= now_ms]:
            self._receiving[node] = 0

    def on_records(self, node: str, until_ms: int) -> None:
        """Note that ``node`` has children that were unknown here. If it is still sending, wait until ``until_ms``."""
        if node in self._receiving:
            self._receiving[node] = until_ms

    def pids(self) -> tuple[Pid, ...]:
        return tuple(self.by_node[node] for node in self.nodes)

    def report(self) -> tuple[Pid, ...]:
        """Return whom this replica reaches, for the others; nobody if it takes no children."""
        return () if self.me.node in self._declined else self.pids()

    def decline(self) -> None:
        """Take no children from now on."""
        self._has_declined = True
        self._sort()

    def accept(self) -> None:
        """Undo ``decline``. A replica that only calls children still takes none."""
        self._has_declined = False
        self._sort()

    def join(self, replica: Pid) -> bool:
        """Add a replica; return whether it is new."""
        if self.by_node.get(replica.node) == replica:
            return False
        self.by_node[replica.node] = replica
        self._met[replica] = None
        if len(self._met) > LEFT_MAX:
            del self._met[next(iter(self._met))]
        self._receiving[replica.node] = 0
        self.awaited.pop(replica.node, None)
        self._sort()
        self._has_joined = True
        self._nodes_count_max = max(self._nodes_count_max, len(self.nodes))
        return True

    def leave(self, node: str, *, is_awaited: bool = False) -> bool:
        """Remove the replica on ``node``; return whether there was one."""
        self._reports.pop(node, None)
        self._receiving.pop(node, None)
        self._reached = None
        if node == self.me.node or (replica := self.by_node.pop(node, None)) is None:
            return False
        if is_awaited:
            self.awaited[node] = replica
        self._sort()
        self._has_joined = False
        self.is_minority = self.is_minority or 2 * len(self.nodes) < self._nodes_count_max
        return True

    def on_left(self, replica: Pid) -> list[str]:
        """Remove a member that has stopped gracefully, also from all reports. Return the peers that do not reach it."""
        self.leave(replica.node)
        unaware = [node for node in self.peers if replica not in self._reports.get(node, ())]
        without = {reached: reached - {replica} for reached in set(self._reports.values())}
        self._reports = {node: without[reached] for node, reached in self._reports.items()}
        self._last_report = (), frozenset()
        self._left[replica] = None
        if len(self._left) > LEFT_MAX:
            del self._left[next(iter(self._left))]
        return unaware

    def on_stable(self) -> None:
        """Treat the current members as the whole cluster: none has joined or left for a while.

        A minority stays one until another member joins.
        """
        self._nodes_count_max = len(self.nodes)
        self.is_minority = self.is_minority and not self._has_joined

    def _sort(self) -> None:
        self._reached = None
        self.nodes = tuple(sorted(self.by_node))
        self.peers = tuple(node for node in self.nodes if node != self.me.node)
        self._declined = {node for node, reached in self._reports.items() if not reached}
        if self._has_declined or not self._hosts:
            self._declined.add(self.me.node)
        self.accepting = tuple(node for node in self.nodes if node not in self._declined)

    def has_met(self, replica: Pid) -> bool:
        """Whether ``replica`` is or was a member. If not, it may have been lost before this one began."""
        return replica in self._met

    def is_leaving(self, node: str) -> bool:
        """Whether the children of ``node`` are ending or moving: it takes none any more."""
        return node in self._declined

    def on_report(self, node: str, replicas: tuple[Pid, ...], *, has_sent_records: bool = False) -> None:
        """Record that the replica on ``node`` reaches ``replicas``."""
        if replicas != self._last_report[0]:  # most are equal, and then share their memory
            self._last_report = replicas, frozenset(replica for replica in replicas if replica not in self._left)
        reached = self._reports[node] = self._last_report[1]
        self._reached = None
        if not reached or node in self._declined:
            self._sort()
        if has_sent_records:
            self._receiving.pop(node, None)
            self._expected.pop(node, None)

    def reaches_all(self, node: str) -> bool:
        """Whether the replica on ``node`` reaches all that this one does, or is leaving."""
        reached = self._reports.get(node)
        return not reached or all(replica in reached for replica in self.by_node.values())

    def reached(self) -> dict[str, None]:
        """Return the nodes of all replicas that this one reaches, also through others."""
        if self._reached is None:
            reports = {self._reports[node] for node in self.peers if node in self._reports}
            reported = {pid.node for pid in frozenset[Pid]().union(*reports)}
            self._reached = dict.fromkeys([*self.by_node, *sorted(reported)])
        return self._reached

    def awaits_records(self, now_ms: int = 0, *, asker: object = None) -> bool:
        """Whether nodes are or will be connected soon whose children are not known here yet.

        Args:
            asker: the node that a request about a child came from. If it is sending us its table, it has looked there.
        """
        if self._receiving and asker not in self._receiving and max(self._receiving.values()) > now_ms:
            return True
        if self.is_joining and len(self.reached()) > len(self.by_node):
            return True
        if not self._expected:
            return bool(self.awaited)
        return bool(self.awaited) or max(self._expected.values()) > now_ms

    def exists(self, record: ChildRecord | None) -> TypeGuard[ChildRecord]:
        """Whether callers find the child: it is known, has not ended, and is not unreachable."""
        return record is not None and not record.has_ended and not self.is_unreachable(record)

    def is_unreachable(self, record: ChildRecord) -> bool:
        """Whether the child is temporary and its node is down: no other node starts it."""
        is_temporary = record.spec is not None and record.spec.restart == TEMPORARY
        return is_temporary and not self.is_alive(record.owner)

    def is_alive(self, replica: Pid) -> bool:
        known = self.by_node.get(replica.node)
        if known is not None:
            return known == replica
        if self.awaited and self.awaited.get(replica.node) == replica:
            return True
        for reached in self._reports.values():  # noqa: SIM110  no generator: a failover asks for each child
            if replica in reached:
                return True
        return False


class MemberReports:
    """Decides when a replica reports its members to whom. A report of each to each has n³ pids in all.

        a member is lost    to all: its children wait for the reports. In a large cluster, in a short batch
        a member joins      to all. In a large cluster, to that member at once, and to the others later
        a member leaves     only to those that may not know: the member has told all that it reaches

    A peer may not know of a leave if its last report lacks that member. If it is cut off from the member just then, it
    reports the loss. The first report of a peer after a leave is therefore answered.

    Attributes:
        due_ms: when the next batch is sent.
    """

    __slots__ = ("_join_batch_ms", "_members", "_uninformed", "due_ms")

    def __init__(self, members: SupervisorMembers, join_batch_ms: int) -> None:
        self.due_ms: int | None = None
        self._members = members
        self._join_batch_ms = join_batch_ms
        self._uninformed: set[str] = set()  # peers that have had no report since a member left; never iterated

    def on_lost(self, now_ms: int) -> list[Effect]:
        return self._send_to_all_by(now_ms + LOSS_BATCH_MS, ())

    def on_joined(self, peer: str, now_ms: int) -> list[Effect]:
        return self._send_to_all_by(now_ms + self._join_batch_ms, (peer,))

    def on_left(self, unaware: Collection[str]) -> list[Effect]:
        """A member has left gracefully; the peers in ``unaware`` did not reach it."""
        self._uninformed = set(self._members.peers)
        return self._send(unaware)

    def on_report(self, peer: str) -> list[Effect]:
        return self._send((peer,)) if peer in self._uninformed else []

    def on_tick(self, now_ms: int) -> list[Effect]:
        return self._send_to_all() if self.due_ms is not None and self.due_ms <= now_ms else []

    def _send_to_all_by(self, due_ms: int, at_once: Collection[str]) -> list[Effect]:
        if len(self._members.peers) <= REPORTS_AT_ONCE_MAX:
            return self._send_to_all()
        self.due_ms = due_ms if self.due_ms is None else min(due_ms, self.due_ms)
        return self._send(at_once)

    def _send_to_all(self) -> list[Effect]:
        self.due_ms = None
        return self._send(self._members.peers)

    def _send(self, peers: Collection[str]) -> list[Effect]:
        self._uninformed.difference_update(peers)
        report = Members(self._members.report())
        return [Send(peer, report) for peer in peers]


class AbsentMembers:
    """When members joined and left. A member that returns after hours must not resurrect terminated children.

        c is cut off ── x is terminated ── an hour later its tombstone is dropped ── c returns, and lists x as running

    Before the cut c and this replica had the same records. If c lists a child that began before the cut, and this
    replica does not know it, then the child has ended meanwhile. One time per member replaces a tombstone per child.
    A child that began within ``SETTLED_MS`` before the cut is exempt: its record may never have arrived here, and the
    clocks of the two nodes differ.
    """

    __slots__ = ("_joined_ms", "_left_ms", "_returned")

    def __init__(self) -> None:
        self._joined_ms: dict[str, int] = {}
        self._left_ms: dict[str, int] = {}  # the earliest first
        self._returned: dict[str, tuple[int, int]] = {}  # until when they send old records, and their horizon

    def on_joined(self, node: str, now_ms: int) -> None:
        left_ms = self._left_ms.pop(node, now_ms)
        self._joined_ms[node] = now_ms
        if now_ms - left_ms >= TOMBSTONE_MS:
            self._returned[node] = (now_ms + SETTLED_MS, left_ms - SETTLED_MS)

    def on_left(self, node: str, now_ms: int) -> None:
        self._returned.pop(node, None)
        if now_ms - self._joined_ms.pop(node, now_ms) < SETTLED_MS:
            return  # the two may never have had the same records
        self._left_ms[node] = now_ms
        if len(self._left_ms) > ABSENT_MAX:
            del self._left_ms[next(iter(self._left_ms))]

    def horizon_ms(self, node: str, now_ms: int) -> int:
        """Return the time before which every child that ``node`` lists was known here; 0 after a short absence."""
        until_ms, horizon_ms = self._returned.get(node, (0, 0))
        if until_ms > now_ms:
            return horizon_ms
        self._returned.pop(node, None)
        return 0
