"""Reconciler of one node: starts the children that the replicated table places here, and stops all others.

    the table says                          here                 what follows
    this replica owns the child             no process           start it
    this replica owns the child             it does not start    give it to the next node; after the last one, wait
    this replica owns the child             its process ended    restart, finished or failed, by its restart type
    its owner is gone, and placement        no process           take it over: write the next generation, start it
      chooses this node
    another owns the child, or it ended     a process            stop the process, then reconcile again
    another took it over, and it failed     a running process    take it back
      there, or this node is no minority
    its owner is gone, and began the child  a running process    take it over with this process: the child was requested
      before this one did                                          again before its record arrived here
    an earlier life replaced this one,      a process            write its record again
      and ended before it was reconciled

``reconcile`` does this for one child. Only a first start does not go through it. A temporary child is never taken over:
it is unreachable until its node returns, it is requested again, or ``UNREACHABLE_MS_MAX`` has passed.
Invariant: a node has at most one process for each child. The next one is started when the driver has reported the end
of the one before.

    STARTING ──on_started──> RUNNING ──on_ended──> STARTING with another number, if it restarts
        └──────────────────────┴──> STOPPING ──on_ended──> removed
    WAITING: without a process; started again after a pause, or when its name is free

Each start has its own number, so a late report of an earlier start is recognised.

A lost node may leave thousands of children. They are relayed and reconciled in steps, and other messages are handled in
between. Each child is compared with the table as it is when its turn comes.
"""

from bisect import bisect
from collections import Counter, deque
from collections.abc import Collection, Iterable
from itertools import chain
from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_moves import ChildMoves
from zmqcluster.cluster.supervisor.protocol.child_record import (
    FAILED,
    FINISHED,
    RUNNING,
    STARTING,
    STOPPING,
    TERMINATED,
    WAITING,
    ChildRecord,
    began_earlier,
    revokes,
    supersedes,
)
from zmqcluster.cluster.supervisor.protocol.child_restarts import ChildRestarts
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, RunPhase, is_first_start, replies, spec_of
from zmqcluster.cluster.supervisor.protocol.child_updates import UPDATE_CHILDREN_MAX, updates_to
from zmqcluster.cluster.supervisor.protocol.host_selection import HostSelection
from zmqcluster.cluster.supervisor.protocol.hosted_children import HostedChildren
from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildrenTaken,
    ChildTerminated,
    ContinueReconciling,
    FirstStartFailed,
    RetryLater,
)
from zmqcluster.core import encode
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.restart_policy import TEMPORARY

UNREACHABLE_MS_MAX = 3_600_000  # a temporary child is finished once its node has been down this long
STEP_CHILDREN_MAX = 100  # starting this many children takes a few milliseconds
LARGE_STEP_CHILDREN = 25  # a step of this size defers further updates to the next turn: ten may arrive in one
STEP_ENDS_MAX = 300  # stopping this many children takes a few milliseconds

LEAVING, NO_QUORUM = Shutdown("leaving"), Shutdown("no quorum")  # shared by thousands of children that end together
TERMINATION = Shutdown("terminated")
REPLACED = Shutdown("replaced")


class ChildReconciler:
    """Compares the table with the processes on the node of ``members.me``.

    ``child_restarts`` handles a child that exits by itself, and ``child_moves`` one that another node is to run.
    """

    def __init__(
        self,
        table: ReplicatedTable,
        members: SupervisorMembers,
        selection: HostSelection,
        hosted: HostedChildren,
        restarts: ChildRestarts,
        moves: ChildMoves,
        *,
        has_quorum: bool,
    ) -> None:
        self.runs = hosted.runs
        self.is_leaving = False
        self.is_suspended = not has_quorum  # without a quorum no child runs here
        self._gone: dict[Pid, int] = {}  # owners that are gone, and since when
        self._given_up: set[Pid] = set()  # those of them whose temporary children have ended
        self._pending: deque[str] = deque()  # children to reconcile in the next steps
        self._orphans: deque[str] = deque()  # children of lost owners, reconciled after the pending ones
        self._unrelayed: deque[str] = deque()  # children whose records are relayed first
        self._unrelayed_ends: deque[str] = deque()  # ended children to relay to the next member
        self._to_end: deque[str] = deque()  # children to stop before anything starts, because none may run here
        self._is_step_due = False
        self._taken: Counter[str] = Counter()  # by lost node, the children that were taken over from it
        self._retaken: set[int] = set()  # runs that take over after another replica may have tried to
        self._me = members.me
        self._table = table
        self._members = members
        self._selection = selection
        self._hosted = hosted
        self._restarts = restarts
        self._moves = moves

    def take_repetition(self, number: int) -> bool:
        """Return whether earlier starts of this run's child may have failed or been lost. Asked once for each start."""
        if number in self._retaken:
            self._retaken.remove(number)
            return True
        run = self.runs.by_number.get(number)
        return run is not None and run.failures > 0

    # --- reports of the driver

    def on_ended(self, number: int, reason: Any, now_ms: int) -> list[Effect]:
        """Handle the exit of this run's process, or its failure to start, with ``reason``."""
        run = self.runs.by_number.get(number)
        if run is None:
            return []
        if run.phase is RunPhase.STOPPING:
            return self._stopped(run, now_ms)
        if is_first_start(run):
            return self._first_start_failed(run, reason, now_ms)
        return self._restarts.restart(run, reason, now_ms)

    def _stopped(self, run: ChildRun, now_ms: int) -> list[Effect]:
        self.runs.drop(run)
        if run.terminated_ms:
            effects = [*self._terminated(run, now_ms), *self.reconcile(run.record.id, now_ms)]
        elif run.is_moving and self._moves.move(run, now_ms):
            effects = []
        else:
            effects = self.reconcile(run.record.id, now_ms)
        return [*effects, *self._moves.on_stopped(run.record.id, now_ms)]

    def _first_start_failed(self, run: ChildRun, reason: Any, now_ms: int) -> list[Effect]:
        """Retry, or reply to the callers. If another node has started the child meanwhile, they will find that one.

        A later life there does not revoke this run, and does not give way to it either, because it has no record.
        """
        has_lost_race = self._members.exists(self._table.children.get(run.record.id))
        if not has_lost_race and self._restarts.retry_first(run, reason, now_ms):
            return []
        self.runs.drop(run)
        answer = RetryLater() if has_lost_race else FirstStartFailed(reason)
        return [*replies(run, answer), *self.reconcile(run.record.id, now_ms)]

    # --- terminate

    def terminate(self, run: ChildRun, ref: Any, now_ms: int, reason: Shutdown = TERMINATION) -> list[Effect]:
        """Stop the child of ``run`` permanently; reply to ``ref`` when its process has exited.

        The end is dated now: if this node is frozen until then, the child may be requested again elsewhere.
        """
        was_stopping = run.phase is RunPhase.STOPPING
        if not run.terminated_ms:
            run.terminated_ms = self._table.next_end_ms(now_ms)
        effects = self._hosted.stop(run, reason)
        run.refs += (ref,)
        if run.record.id not in self.runs.by_id:
            return [*effects, *self._terminated(run, now_ms)]
        if not was_stopping:
            self._hosted.write_state(run, STOPPING, None, now_ms)
        return effects

    def _terminated(self, run: ChildRun, now_ms: int) -> list[Effect]:
        run.record = self._hosted.write(run.record.as_ended(TERMINATED, self._me, run.terminated_ms), now_ms)
        return self._hosted.reply_when_known(run, ChildTerminated())

    # --- time

    def on_tick(self, now_ms: int) -> list[Effect]:
        """Start the runs whose pause is over, and finish the children that were unreachable for too long."""
        effects: list[Effect] = []
        for owner, since_ms in self._gone.items():
            if since_ms <= now_ms - UNREACHABLE_MS_MAX and owner not in self._given_up:
                self._given_up.add(owner)
                effects += self.reconcile_all(self._table.by_owner.get(owner, ()), now_ms)
        return [*effects, *self._restarts.on_tick(now_ms)]

    # --- from the table to the processes

    def reconcile(self, child_id: str, now_ms: int) -> list[Effect]:
        """Start or stop a process of this child, as the table says."""
        record = self._table.children.get(child_id)
        run = self.runs.by_id.get(child_id)
        if run is not None:
            return self._reconcile_run(run, record, now_ms)
        if record is None or not record.is_active or self.is_suspended:
            return []
        if self.is_leaving:
            if record.owner == self._me and record.state in (STARTING, WAITING):  # handed over just too late
                self._moves.pass_on(record, now_ms)
            return []
        owner = record.owner
        if owner == self._me:
            return [self._hosted.start(ChildRun(record, (), record.failures, has_run=True))]
        if not self._members.is_alive(owner) and self._selection.chosen(child_id) == self._me.node:
            return self._take_over(record, now_ms)
        return []

    def reconcile_all(self, child_ids: Collection[str], now_ms: int) -> list[Effect]:
        """Reconcile these children before all others that are pending: at once, or in the steps that follow."""
        affected = self._hosted.needing_reconciliation(child_ids, self._is_elsewhere)
        if not affected:
            return []
        self._pending.extendleft(reversed(affected))
        return self._step(now_ms)

    def _is_elsewhere(self, owner: Pid) -> bool:
        """Whether the children of ``owner`` run on another node."""
        return owner != self._me and self._members.is_alive(owner)

    def reconcile_orphans(self, now_ms: int) -> list[Effect]:
        """Reconcile the children whose owners are gone."""
        by_owner = self._table.by_owner
        self._gone = {owner: self._gone.get(owner, now_ms) for owner in by_owner if not self._members.is_alive(owner)}
        self._given_up.intersection_update(self._gone)
        self._orphans = deque(chain.from_iterable(by_owner[owner] for owner in self._gone))
        return self._step(now_ms)

    def continue_reconciling(self, now_ms: int) -> list[Effect]:
        """Take the next step; called once for each ``ContinueReconciling``."""
        self._is_step_due = False
        return self._step(now_ms)

    def relay(self, child_ids: Iterable[str]) -> None:
        """Send the records of a lost member to the nodes that take its children over: they may not have them."""
        self._unrelayed.extend(child_ids)

    def relay_ends(self, child_ids: Iterable[str]) -> None:
        """Send the next member the ends that came from a member that is gone: it may not have reached everybody.

        The members form a ring, so if only some know an end, one that does not receives it, and sends it to all.
        """
        self._unrelayed_ends.extend(child_ids)

    def _step(self, now_ms: int) -> list[Effect]:
        if self._is_step_due:
            return []  # a step for each of many messages would add up
        effects = [*self._relay_ends_step(), *self._relay_step(), *self._end_step(now_ms)]
        count = min(STEP_CHILDREN_MAX, len(self._pending) + len(self._orphans))
        for _ in range(count):
            effects += self.reconcile((self._pending or self._orphans).popleft(), now_ms)
        is_reconciled = not self._pending and not self._orphans
        is_large = count >= LARGE_STEP_CHILDREN
        is_relaying = bool(self._unrelayed or self._unrelayed_ends)
        if not self._is_step_due and (is_relaying or self._to_end or is_large or not is_reconciled):
            self._is_step_due = True
            effects.append(Emit(ContinueReconciling()))
        elif is_reconciled:
            effects += self._report_taken()
        return effects

    def _report_taken(self) -> list[Effect]:
        if not self._taken and not (self._moves.has_given and not self._selection.is_steady):
            return []
        taken, self._taken = self._taken, Counter()
        reports: list[Effect] = [Emit(ChildrenTaken(node, count)) for node, count in sorted(taken.items())]
        if not self.is_leaving and not self._selection.is_steady:
            reports += self._moves.report("their node is gone")
        return reports

    def _relay_step(self) -> list[Effect]:
        by_node: dict[str, list[ChildRecord]] = {}
        some = [self._unrelayed.popleft() for _ in range(min(UPDATE_CHILDREN_MAX, len(self._unrelayed)))]
        for child_id in dict.fromkeys(some):
            record = self._table.children.get(child_id)
            if record is not None and record.owner.node not in self._members.by_node:
                by_node.setdefault(self._selection.chosen(record.id) or self._me.node, []).append(record)
        by_node.pop(self._me.node, None)
        return [effect for node, records in by_node.items() for effect in updates_to(node, records)]

    def _relay_ends_step(self) -> list[Effect]:
        if not self._unrelayed_ends:
            return []
        some = [self._unrelayed_ends.popleft() for _ in range(min(UPDATE_CHILDREN_MAX, len(self._unrelayed_ends)))]
        records = [record for child_id in some if (record := self._table.children.get(child_id)) is not None]
        peers = self._members.peers
        return updates_to(peers[bisect(peers, self._me.node) % len(peers)], records) if peers else []

    # --- the end of all

    def stop_all(self, now_ms: int) -> list[Effect]:
        """Stop all processes, and start no new ones. Another node starts each child as soon as it has exited here."""
        self.is_leaving = True
        self._moves.cancel()
        return self._end_all(now_ms)

    def suspend(self, now_ms: int) -> list[Effect]:
        """Stop all processes, because the majority of the members is on the other side of a partition."""
        self.is_suspended = True
        return self._end_all(now_ms)

    def resume(self, now_ms: int) -> list[Effect]:
        """Start the children that belong here, now that this node has a quorum again."""
        self.is_suspended = False
        if not self.is_leaving:
            self._to_end.clear()
        mine = self.reconcile_all(tuple(self._table.by_owner.get(self._me, ())), now_ms)
        return [*mine, *self.reconcile_orphans(now_ms)]

    @property
    def has_unreachable_children(self) -> bool:
        """Whether an owner is gone, and not given up yet."""
        return len(self._gone) > len(self._given_up)

    @property
    def is_ending(self) -> bool:
        """Whether some children have not received their exit signal yet."""
        return bool(self._to_end)

    def _end_all(self, now_ms: int) -> list[Effect]:
        self._to_end = deque(self.runs.by_id)
        return self._step(now_ms)

    def _end_step(self, now_ms: int) -> list[Effect]:
        effects: list[Effect] = []
        for _ in range(min(STEP_ENDS_MAX, len(self._to_end))):
            run = self.runs.by_id.get(self._to_end.popleft())
            if run is not None:  # else it has ended meanwhile
                effects += self._leave(run, now_ms) if self.is_leaving else self._suspend(run, now_ms)
        return effects

    def _leave(self, run: ChildRun, now_ms: int) -> list[Effect]:
        run.is_moving = not is_first_start(run)
        effects = self._hosted.stop(run, LEAVING)
        if run.is_moving and run.record.id not in self.runs.by_id:  # it had no process
            effects += [] if self._moves.move(run, now_ms) else self.reconcile(run.record.id, now_ms)
        return effects

    def _suspend(self, run: ChildRun, now_ms: int) -> list[Effect]:
        effects = self._hosted.stop(run, NO_QUORUM)
        if run.terminated_ms or is_first_start(run):
            return effects
        if spec_of(run.record).restart == TEMPORARY:
            run.record = self._hosted.end_life(run.record, FINISHED, now_ms)
        else:
            self._hosted.write_state(run, STARTING, None, now_ms)
        return effects

    # --- one child

    def apply_listing(self, child_id: str, now_ms: int) -> list[Effect]:
        """Restart a singleton that came to this node with another spec, before this node had listed it."""
        run = self.runs.by_id.get(child_id)
        listed = None if run is None else self._hosted.listed_spec(run.record)
        if run is None or listed is None or encode(listed) == encode(spec_of(run.record)):
            return []
        effects = self._hosted.stop(run, REPLACED)
        return effects if child_id in self.runs.by_id else [*effects, *self.reconcile(child_id, now_ms)]

    def retry_failed(self, failed: ChildRecord, now_ms: int) -> list[Effect]:
        """Give a failed child to a node that can run it, unless its record has changed.

        Several replicas may do this at once. They choose the same node, and so write the same record.
        """
        record = self._table.children.get(failed.id)
        if not self._members.exists(record) or record.state != FAILED or supersedes(record, failed):
            return []
        hosts = self._selection.order(record.id, record.spec)
        if not hosts or self.is_suspended or self.is_leaving:
            return []
        host = record.owner.node
        if host not in hosts:
            host = hosts[0] if self._selection.is_steady else min(hosts)
        self._hosted.hand_over(record, host, 0, now_ms)
        return self.reconcile(record.id, now_ms)

    def _reconcile_run(self, run: ChildRun, record: ChildRecord | None, now_ms: int) -> list[Effect]:
        if record is None:
            return []
        if not revokes(record, run.record):
            if (
                record.created_ms != run.record.created_ms
                and not is_first_start(run)
                and run.phase is not RunPhase.STOPPING
            ):
                run.record = self._hosted.write(run.record, now_ms)
            return []
        is_alive = run.phase in (RunPhase.STARTING, RunPhase.RUNNING)
        is_kept = record.state in (FAILED, WAITING) or (
            began_earlier(run.record, record) and not self._members.is_minority
        )
        if is_alive and is_kept:
            run.record = self._hosted.write(record.taken_back(run.record), now_ms)
            return []
        if is_alive and record.state in (STARTING, RUNNING) and self._is_orphan_of_earlier_life(record, run.record):
            run.record = self._hosted.write(record.taken_over(self._me, run.record.state, run.record.pid), now_ms)
            return []
        effects = self._hosted.stop(
            run, TERMINATION if run.record.created_ms <= record.ended else Shutdown("duplicate")
        )
        return effects if record.id in self.runs.by_id else [*effects, *self.reconcile(record.id, now_ms)]

    def _is_orphan_of_earlier_life(self, record: ChildRecord, mine: ChildRecord) -> bool:
        return record.created_ms < mine.created_ms and not record.has_ended and not self._members.is_alive(record.owner)

    def _take_over(self, record: ChildRecord, now_ms: int) -> list[Effect]:
        if record.state == STOPPING:
            self._hosted.end_life(record, TERMINATED, now_ms)
            return []
        if self._members.is_unreachable(record):
            if record.owner in self._given_up:
                self._hosted.end_life(record, FINISHED, now_ms)
            return []
        host = self._me.node if self._selection.is_steady else self._selection.host(record.id, record.spec)
        if host is not None and host != self._me.node:
            self._moves.hand_over(record, host, now_ms)
            return []
        self._taken[record.owner.node] += 1
        if host is not None:
            # The record is sent once the child runs, or found by a digest if that is slow: there may be thousands.
            self._table.merge(record.taken_over(self._me), now_ms)
            run = ChildRun(self._table.children[record.id])
            start = self._hosted.start(run)
            # A replica that was lost during this start has therefore left the old record, or one that is not running.
            if record.state != RUNNING or not self._members.has_met(record.owner):
                self._retaken.add(run.number)
            return [start]
        run = ChildRun(self._hosted.write(record.taken_over(self._me), now_ms))
        return self._restarts.wait_for_host(run, now_ms)
