"""Cluster supervisor: runs each child once in the cluster. Every replica knows all children and runs some of them.

    ensure            ──> placement chooses this node? then start it, else refer the caller to the other node
    a replica is gone ──> for each of its children: does placement choose this node among the members left?
                          then write the next generation and start it; no replica is asked
    a record arrives  ──> it revokes the run here? one of the two owners keeps the child, the other stops its process

Records are sent to every member over its session. A periodic digest finds any that were still missed.

    table        the records                          updates   records to send, and replies that wait for them
    members      the replicas, and whom they reach    recent    what a lost member may have sent to some members only
    requests     of callers                           restarts  after a crash, or a start that failed
    reconciler   the processes on this node           moves     children that another node is to run
    reports      when the members are reported        exchange  when digests are published, and tables compared

Invariant: the owner of each child follows from the records alone, so replicas with equal records agree on it.
Rules: a child is taken over only from a replica that no member reaches. When a caller gets a reply about a child, at
least one other member has its record, so the child survives the loss of any one node.
Source: Horde.DynamicSupervisor, whose children have random ids, so that both sides of a split keep theirs (#207).
"""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any

from zmqcluster.cluster.supervisor.protocol.caller_requests import CallerRequests, follow
from zmqcluster.cluster.supervisor.protocol.child_moves import ChildMoves
from zmqcluster.cluster.supervisor.protocol.child_reconciler import ChildReconciler
from zmqcluster.cluster.supervisor.protocol.child_record import (
    TERMINATED,
    ChildRecord,
    ReplicatedChildSpec,
    check_records,
)
from zmqcluster.cluster.supervisor.protocol.child_restarts import ChildRestarts, RestartBackoff
from zmqcluster.cluster.supervisor.protocol.child_updates import (
    RECENT_MS,
    DigestExchange,
    RecentUpdates,
    UpdateSender,
    updates_to,
)
from zmqcluster.cluster.supervisor.protocol.host_selection import DEFAULT_PROFILE, HostProfile, HostSelection
from zmqcluster.cluster.supervisor.protocol.hosted_children import HostedChildren
from zmqcluster.cluster.supervisor.protocol.membership import AbsentMembers, MemberReports, SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.placement import Placement, quorum_of
from zmqcluster.cluster.supervisor.protocol.quorum import Quorum, RosterAccepted, RosterAgreed, RosterProposed
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildProblems,
    ChildrenUpdate,
    CompareTables,
    Members,
    QuorumChanged,
    ReplicaLeaving,
    SupervisorHello,
    TableDigest,
    UpdateAcknowledged,
)
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Broadcast, Effect, Emit, ReplicaJoined, Send
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule

DIGEST_MS = 500  # with no record in flight, tables converge within two intervals; in a large cluster, five
STABLE_DIGESTS = 4  # intervals after the last membership change until the tables have converged
PAUSE_MS = 2_000  # in a data centre, peers consider a silent node down after this time


class ReplicatedSupervisor:
    """One replica. ``me`` is its pid; each start of a replica has its own.

    Args:
        digest_ms: the interval between digests; at least two round trips.
        pause_ms: peers may consider a node down that was paused for longer. When such a node resumes, it waits this
            long for them to reconnect before it takes children over.
        recent_ms: see ``RecentUpdates``.
        hosts: whether this node runs children. If not, it reports that it reaches nobody, as a leaving node does, so
            the others give it no children.
        profile: what the placement strategies of all nodes may use of this one.
        redistributes: whether running children move to a node that has joined.
        revives: whether ``ensure`` starts a child again that exceeded its restart limit.
        may_spread: whether shards may be spread evenly, if the strategy is the hash ring.
        is_busy: whether an exit signal would interrupt the process of a run, given its number.
        listed_spec: see ``HostedChildren``.
    """

    def __init__(
        self,
        me: Pid,
        placement: Placement,
        *,
        digest_ms: int = DIGEST_MS,
        recent_ms: int = RECENT_MS,
        pause_ms: int = PAUSE_MS,
        hosts: bool = True,
        profile: HostProfile = DEFAULT_PROFILE,
        redistributes: bool = False,
        backoff: RestartBackoff | None = None,
        revives: bool = False,
        may_spread: bool = True,
        is_busy: Callable[[int], bool] = lambda _: False,
        listed_spec: Callable[[ChildRecord], ReplicatedChildSpec | None] = lambda _: None,
    ) -> None:
        self.me = me
        self.table = ReplicatedTable()
        self.digests = DigestSchedule()
        self.members = SupervisorMembers(me, hosts=hosts)
        self._reports = MemberReports(self.members, digest_ms)
        self._exchange = DigestExchange(self.digests)
        self._absent = AbsentMembers()
        self._updates = UpdateSender()
        self._recent = RecentUpdates(recent_ms)
        self._recent_ends = RecentUpdates(recent_ms)  # relayed if their senders are gone soon
        self.selection = HostSelection(placement, self.members, self.table, may_spread=may_spread)
        self.selection.profiles[me.node] = profile
        self._hosted = HostedChildren(self.table, self.members, self._updates, listed_spec)
        self.restarts = ChildRestarts(self._hosted, self.selection, backoff, revives)
        self.moves = ChildMoves(self._hosted, self.table, self.selection, is_busy)
        majority = quorum_of(placement)
        self.quorum = None if majority is None else Quorum(me.node, majority.size)
        self.has_quorum = self.quorum is None or self.quorum.holds([me.node])
        self.reconciler = ChildReconciler(
            self.table,
            self.members,
            self.selection,
            self._hosted,
            self.restarts,
            self.moves,
            has_quorum=self.has_quorum,
        )
        self.on_started = self._hosted.on_started
        self.on_ended = self.reconciler.on_ended
        self.continue_reconciling = self.reconciler.continue_reconciling
        self.is_sending = self._updates.is_sending
        self.requests = CallerRequests(
            self.table,
            self.members,
            self.selection,
            self._updates,
            self._hosted,
            self.reconciler,
            self.restarts.problems,
            redistributes=redistributes,
        )
        self.ensure, self.terminate = self.requests.ensure, self.requests.terminate
        self._redistributes = redistributes
        self._has_workers = revives
        self._problems = self.restarts.problems
        self._has_joined = False  # whether a node has joined since the children were last distributed
        self._digest_ms = digest_ms
        self._pause_ms = pause_ms
        self._recent_ms = recent_ms
        self._ticked_ms: int | None = None  # None while no tick is expected
        self._listens_until_ms = 0  # after a pause of this node
        self._resumes_ms: int | None = None  # when its children may start again, now that there is a quorum
        self._next_digest_ms = 0
        self._members_changed_ms = 0
        self._is_stable = False  # whether an interval has found the present members stable
        self._crashed: dict[Pid, int] = {}  # by replica, until when the next one on its node is waited for

    @property
    def is_ending(self) -> bool:
        """Whether children here still need their exit signal, because this replica leaves or has no quorum."""
        return self.reconciler.is_ending

    # --- the life of replicas

    def recover(self, before: ReplicatedSupervisor, now_ms: int) -> None:
        """Take over the records of ``before``, a replica here that crashed.

        Its children start again when the other members are known, or after ``digest_ms``.
        """
        self.table.take_over(before.table)
        self._crashed[before.me] = now_ms + (self._digest_ms if before.members.peers else 0)

    def on_replica_down(self, replica: Pid, now_ms: int) -> list[Effect]:
        """Handle the end of ``replica`` on a node that is up. The next replica there will start its children."""
        if self.members.by_node.get(replica.node) == replica:
            self._crashed[replica] = now_ms + self._digest_ms
        return []

    def vacate(self, now_ms: int, *, has_successor: bool) -> list[Effect]:
        """Take no more children, and move each one when it is idle. It may be repeated, and ``leave`` follows it.

        If the other members can no longer run the children, take them again: the busy ones here may call them.

        Args:
            has_successor: whether a member that takes children keeps running.
        """
        if self.reconciler.is_leaving:
            return []
        if has_successor and self.moves.may_vacate():
            return [*self._decline(), *self.moves.vacate(now_ms)]
        if not self.moves.is_vacating:
            return []
        self.moves.stay()
        self.members.accept()
        report = Members(self.members.report())
        return [*(Send(peer, report) for peer in self.members.peers), *self._follow_members(now_ms)]

    def _decline(self) -> list[Effect]:
        self.members.decline()
        return [Send(peer, Members(())) for peer in self.members.peers]

    def leave(self, now_ms: int) -> list[Effect]:
        """Stop all children here. Others start each when its exit is reported. After the last, perform ``left``.

        This stops the first batch; ``continue_reconciling`` stops the next ones, until ``is_ending`` is false.
        """
        return [*self._decline(), *self.reconciler.stop_all(now_ms)]

    def left(self) -> list[Effect]:
        """Tell the other members that no child runs here any more."""
        leaving = [Send(peer, ReplicaLeaving(self.me)) for peer in self.members.peers]
        return [*self.moves.report("this node stops"), *self.flush(), *leaving]

    def tables(self) -> list[dict[str, Any]]:
        """Return all that is kept by child id. Once this replica has left, its driver frees it in steps."""
        return [self.table.children, self.table.tombstones, *self.table.by_owner.values(), *self._updates.tables()]

    def flush(self) -> list[Effect]:
        """Send the records written since the last flush. Call it once per batch of requests and reports."""
        self.table.limit_tombstones()
        if not self.restarts.new_problems:
            return self._updates.flush(self.members.peers)
        problems = ChildProblems(self.restarts.take_new_problems())
        reports = [Send(peer, problems) for peer in self.members.peers]
        return [*self._updates.flush(self.members.peers), *reports]  # a problem without its record is forgotten

    # --- inputs of a core

    def on_node_up(self, peer: str, now_ms: int) -> list[Effect]:
        if peer in self.members.sessions:
            return []
        self.members.on_session(peer, now_ms + self._digest_ms // 2)  # a round trip
        return [Send(peer, self._hello())]

    def on_node_down(self, peer: str, now_ms: int) -> list[Effect]:
        self.members.on_session_ended(peer)
        self._exchange.on_node_down(peer)
        self.selection.profiles.pop(peer, None)
        recent, ends = self._recent.pop(peer, now_ms), self._recent_ends.pop(peer, now_ms)
        self._notice_pause(now_ms)
        if not self.members.leave(peer, is_awaited=now_ms < self._listens_until_ms):
            return []
        self._absent.on_left(peer, now_ms)
        if self._exchange.have_all(self.members.peers, self.table.digest()):
            recent = filter(self.table.tombstones.__contains__, recent)
        self.reconciler.relay(recent)
        self.reconciler.relay_ends(ends)
        return self._on_lost(now_ms)

    def on_message(self, peer: str, message: Any, now_ms: int) -> list[Effect]:
        """Handle a message of the replica on ``peer``. Raises if it is invalid; then no record of it is merged."""
        if peer not in self.members.sessions:
            return []
        match message:
            case ChildrenUpdate(number, children):
                check_records(children)
                is_flush_due = self._updates.has_unsent()  # the driver flushes after the last request or report
                effects = self._on_update(peer, number, children, now_ms)
                return effects if is_flush_due else [*effects, *self.flush()]
            case UpdateAcknowledged(number):
                return self._updates.on_acknowledged(number)
            case TableDigest(digest):
                if self._exchange.must_compare(peer, digest, self.table.digest()):
                    return [Send(peer, CompareTables(self.table.buckets))]
            case SupervisorHello():
                return self._on_hello(peer, message, now_ms)
            case Members(members):
                self.members.on_report(peer, members, has_sent_records=True)  # before this answer to our hello
                return [*self._reports.on_report(peer), *self._follow_members(now_ms)]
            case CompareTables(buckets):
                return updates_to(peer, self.table.differing_records(buckets))
            case ReplicaLeaving(replica) if self.members.by_node.get(peer) == replica:
                unaware = self.members.on_left(replica)
                self.reconciler.relay_ends(self._recent_ends.pop(peer, now_ms))
                if self.quorum is not None:
                    self.quorum.on_left(peer)
                return [*self._reports.on_left(unaware), *self._on_members_changed(now_ms)]
            case ChildProblems(dict() as problems):
                self._problems.update(problems)
            case ("first starts", list() as child_ids):
                self.requests.on_first_starts(peer, child_ids)
            case HostProfile(tuple(), int()):
                self.selection.profiles[peer] = message
                return [*self.restarts.on_joined(peer, now_ms), *self.flush()]
            case _ if self.quorum is not None:
                return [*self._on_roster(self.quorum, peer, message), *self._check_quorum(now_ms)]
        return []

    def on_tick(self, now_ms: int) -> list[Effect]:
        self._notice_pause(now_ms)
        effects = self.reconciler.on_tick(now_ms)
        if self.members.awaited and self._listens_until_ms <= now_ms:
            self.members.awaited.clear()
            effects += self._on_lost(now_ms)
        effects += self._remove_crashed(now_ms)
        effects += self._reports.on_tick(now_ms)
        if self._resumes_ms is not None and self._resumes_ms <= now_ms:
            effects += self._check_quorum(now_ms)
        if self._next_digest_ms <= now_ms:
            self._next_digest_ms = self.digests.interval_end_ms(now_ms, self._digest_ms)
            effects += self._on_interval(now_ms)
        self._ticked_ms = None if self._is_idle() else now_ms
        return [*effects, *self.flush()]

    def _on_interval(self, now_ms: int) -> list[Effect]:
        """Forget what is old, move children to members that have joined, agree on the roster, and send the digest."""
        is_stable = self._is_stable = now_ms - self._members_changed_ms >= STABLE_DIGESTS * self._digest_ms
        self.requests.forget_hosts()
        for child_id in [each for each in self._problems if not self.requests.problem_of(each)]:
            del self._problems[child_id]
        self.table.drop_tombstones(now_ms)
        self.members.on_tick(now_ms)
        effects = self.moves.on_tick(now_ms)
        if is_stable:
            self.members.on_stable()
            may_move = self._redistributes or self._has_workers or bool(self.selection.fallbacks)
            if self._has_joined and may_move and self.has_quorum:
                effects += self.moves.redistribute(now_ms, only_shards=not self._redistributes)
            self._has_joined = False
        if self.quorum is not None:
            effects += self.quorum.propose(self.members.nodes, self.members.reached(), is_stable=is_stable)
            effects += self._check_quorum(now_ms)
        nodes, digest = self.members.nodes, self.table.digest()
        is_due = self._exchange.is_due(digest, now_ms // self._digest_ms, nodes.index(self.me.node), len(nodes))
        if is_due and self.members.peers:
            effects.append(Broadcast(TableDigest(digest)))
        return effects

    def _is_idle(self) -> bool:
        """Whether this replica is alone, and its intervals would do nothing but drop tombstones."""
        if self.members.sessions or self.members.peers or not self._is_stable or self.quorum is not None:
            return False
        is_busy = self.members.awaited or self._crashed or self.reconciler.runs.waiting or self.moves.has_waiting
        return not (is_busy or self.requests.has_hosts or self.reconciler.has_unreachable_children)

    def deadline_ms(self) -> int | None:
        due_ms = self._next_digest_ms
        if self._is_idle():
            dropped_ms = self.table.next_drop_ms()
            return None if dropped_ms is None else max(due_ms, dropped_ms)
        if self.members.awaited:
            due_ms = min(due_ms, self._listens_until_ms)
        if self._resumes_ms is not None:
            due_ms = min(due_ms, self._resumes_ms)
        if self._reports.due_ms is not None:
            due_ms = min(due_ms, self._reports.due_ms)
        if self._crashed or self.reconciler.runs.waiting:
            due_ms = min([due_ms, *self._crashed.values(), *self.restarts.deadlines_ms()])
        return due_ms

    # --- messages

    def _hello(self) -> SupervisorHello:
        return SupervisorHello(self.me, self.members.report(), self.table.buckets)

    def _on_hello(self, peer: str, hello: SupervisorHello, now_ms: int) -> list[Effect]:
        self.members.on_report(peer, hello.members)
        if not self.members.join(hello.replica):
            return []
        if any(theirs not in (0, ours) for ours, theirs in zip(self.table.buckets, hello.buckets, strict=True)):
            self.members.on_records(peer, now_ms + self._recent_ms)  # on a slow link the first ones take long too
        self._absent.on_joined(peer, now_ms)
        self._has_joined = True
        return [
            Emit(ReplicaJoined(hello.replica)),
            Send(peer, self._hello()),
            *self._introduce(peer),
            *updates_to(peer, self._records_for(hello)),
            *self.restarts.on_joined(peer, now_ms),
            *self._reports.on_joined(peer, now_ms),
            *self._on_members_changed(now_ms),
        ]

    def _on_update(self, peer: str, number: int, children: list[ChildRecord], now_ms: int) -> list[Effect]:
        self._recent.add(peer, children, now_ms)
        answer: list[Effect] = [Send(peer, UpdateAcknowledged(number))] if number else []
        if horizon_ms := self._absent.horizon_ms(peer, now_ms):
            children = self._without_forgotten(children, horizon_ms, now_ms)
        return [*answer, *self._merge(peer, children, number > 0 and self.members.reaches_all(peer), now_ms)]

    def _introduce(self, peer: str) -> list[Effect]:
        """Send a new member this node's profile, the failed children, those without a record yet, and the rosters."""
        profile = self.selection.profiles[self.me.node]
        rosters = [] if self.quorum is None else self.quorum.greet(peer)
        problems = [Send(peer, ChildProblems(dict(self._problems)))] if self._problems else []
        starts = [Send(peer, ("first starts", child_ids))] if (child_ids := self.requests.first_starts()) else []
        return [*([] if profile == DEFAULT_PROFILE else [Send(peer, profile)]), *problems, *starts, *rosters]

    def _records_for(self, hello: SupervisorHello) -> Iterable[ChildRecord]:
        """Return what a new member lacks, and the latest end: lives that it begins are later, whatever its clock.

        The new member would take over the children of an owner that it has not met yet, and that this replica does not
        report: it takes no children, or has not met the owner either. Such an owner sends its records itself.
        """
        records = self.table.differing_records(hello.buckets)
        met = {self.me, hello.replica, *hello.members, *self.members.report()}
        if unmet := {owner for owner in self.table.by_owner if owner not in met and self.members.is_alive(owner)}:
            records = (record for record in records if record.has_ended or record.owner not in unmet)
        return records if self.table.last_ended is None else chain(records, [self.table.last_ended])

    def _merge(self, peer: str, children: list[ChildRecord], was_sent_to_all: bool, now_ms: int) -> list[Effect]:
        """Merge records, and reconcile their children.

        If the sender or this replica did not know that a child has ended, that is sent to all members: one of the two
        may just have sent them the child as running, and ended children are in no digest. An end that ``peer`` has sent
        to all is relayed only if ``peer`` is gone soon after: it may have been cut off from a member without knowing.
        """
        changed, known = self.table.merge_all(children, now_ms)
        if len(known) < len(children):
            self.members.on_records(peer, now_ms + self._recent_ms)
        effects: list[Effect] = []
        ends: list[str] = []
        for before, received, after in known:
            if after is not before:
                effects += follow(before, after)
            if before.ended > received.ended or (before.ended < received.ended and not was_sent_to_all):
                self._updates.add(after)
            elif before.ended < received.ended:
                ends.append(after.id)
        self._recent_ends.add_ids(peer, ends, now_ms)
        return [*effects, *self.reconciler.reconcile_all(changed, now_ms)]

    def _without_forgotten(self, children: list[ChildRecord], horizon_ms: int, now_ms: int) -> list[ChildRecord]:
        """Return the records without those of children that have ended, and whose tombstones were dropped here."""
        known = self.table.children
        kept = []
        for record in children:
            here = known.get(record.id)
            is_known = here is not None and here.created_ms <= max(record.created_ms, here.ended)
            if is_known or record.has_ended or record.created_ms >= horizon_ms:
                kept.append(record)
            else:  # up to its own life: the child may have been requested again
                self._hosted.end_life(record, TERMINATED, now_ms)
        return kept

    # --- quorum

    def _on_roster(self, quorum: Quorum, peer: str, message: Any) -> list[Effect]:
        match message:
            case RosterProposed(int(), tuple()):
                return quorum.on_proposed(peer, message)
            case RosterAccepted(int(), tuple()):
                return quorum.on_accepted(peer, message)
            case RosterAgreed(int(), tuple()):
                quorum.on_agreed(message)
        return []

    def _check_quorum(self, now_ms: int) -> list[Effect]:
        """Stop or start the children here if this node has lost or regained the quorum.

        It starts them when it has the records of the nodes that are back: they may have taken the children over. It
        has none of a node that it reaches through others alone, so such a node does not count. And an owner that is
        back may claim a child of its own again, which takes a round trip.
        """
        self._resumes_ms = None
        if self.quorum is None:
            return []
        reached = self.members.reached() if self.has_quorum else self.members.by_node
        has_quorum = self.quorum.holds(reached)
        if has_quorum == self.has_quorum or (has_quorum and self.members.awaits_records(now_ms)):
            return []
        if has_quorum and self.table.by_owner.get(self.me) and now_ms < self._members_changed_ms + self._pause_ms:
            self._resumes_ms = self._members_changed_ms + self._pause_ms
            return []
        self.has_quorum = has_quorum
        change = self.reconciler.resume(now_ms) if has_quorum else self.reconciler.suspend(now_ms)
        return [Emit(QuorumChanged(has_quorum, self.quorum.count(reached), self.quorum.size_now)), *change]

    # --- members

    def _notice_pause(self, now_ms: int) -> None:
        """Wait for the peers if this node has just been paused: they are alive, but have closed their sessions."""
        if self._ticked_ms is not None and now_ms - self._ticked_ms > self._digest_ms + self._pause_ms:
            self._listens_until_ms = now_ms + self._pause_ms

    def _remove_crashed(self, now_ms: int) -> list[Effect]:
        """Remove the crashed replicas that no other has followed, so that others take their children over."""
        overdue = [replica for replica, until_ms in self._crashed.items() if until_ms <= now_ms]
        for replica in overdue:
            del self._crashed[replica]
            if self.members.by_node.get(replica.node) == replica:
                self.members.leave(replica.node)
        return self._on_lost(now_ms) if overdue else []

    def _on_lost(self, now_ms: int) -> list[Effect]:
        return [*self._reports.on_lost(now_ms), *self._on_members_changed(now_ms)]

    def _on_members_changed(self, now_ms: int) -> list[Effect]:
        self._members_changed_ms, self._is_stable = now_ms, False
        self._updates.repeat(self.table.children)
        return self._follow_members(now_ms)

    def _follow_members(self, now_ms: int) -> list[Effect]:
        """Act on who is reached now, by this replica or by the others."""
        return [*self._check_quorum(now_ms), *self.reconciler.reconcile_orphans(now_ms), *self.flush()]
