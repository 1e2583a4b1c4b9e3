"""Requests of callers to one replica of a cluster supervisor, and what it knows of the children.

    ensure ──> placement ──> this node:     start it, write its record, reply when another member has the record
                             another node:  reply Redirect(node); the caller asks there

When a caller gets a reply about a child, at least one other member has its record, so the child survives the loss of
any one node.
"""

from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_listing import list_children
from zmqcluster.cluster.supervisor.protocol.child_reconciler import ChildReconciler
from zmqcluster.cluster.supervisor.protocol.child_record import (
    FAILED,
    RUNNING,
    TERMINATED,
    WAITING,
    ChildRecord,
    ReplicatedChildSpec,
)
from zmqcluster.cluster.supervisor.protocol.child_requests import ChildFound
from zmqcluster.cluster.supervisor.protocol.child_runs import RunPhase, spec_of
from zmqcluster.cluster.supervisor.protocol.child_updates import UpdateSender, updates_to
from zmqcluster.cluster.supervisor.protocol.host_selection import HostSelection
from zmqcluster.cluster.supervisor.protocol.hosted_children import HostedChildren
from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildNotFound,
    ChildTerminated,
    LifeEnded,
    Redirect,
    RestartLimitReached,
    RetryLater,
)
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Respond

HOPS_MAX = 3  # redirects among nodes that disagree on the members; after these, the node asked starts the child


class CallerRequests:
    """Answers from the records of this replica."""

    def __init__(
        self,
        table: ReplicatedTable,
        members: SupervisorMembers,
        selection: HostSelection,
        updates: UpdateSender,
        hosted: HostedChildren,
        reconciler: ChildReconciler,
        problems: dict[str, str],
        *,
        redistributes: bool,
    ) -> None:
        self._redistributes = redistributes
        self._me = members.me
        self._table = table
        self._members = members
        self._selection = selection
        self._updates = updates
        self._hosted = hosted
        self._reconciler = reconciler
        self._problems = problems
        self._decided: dict[str, str] = {}  # by child that is about to start, its host
        self._first_starts: dict[str, str] = {}  # by child, the peer that has reported it in ``first_starts``

    @property
    def has_hosts(self) -> bool:
        """Whether ``forget_hosts`` has something to forget."""
        return bool(self._decided or self._selection.expected)

    def forget_hosts(self) -> None:
        """Forget which children are about to start, and where. Call it at intervals: by then they have records."""
        self._decided.clear()
        self._first_starts = {each: node for each, node in self._first_starts.items() if self._is_unknown(each, node)}
        self._selection.expected.clear()

    def _is_unknown(self, child_id: str, node: str) -> bool:
        return node in self._members.by_node and not self._members.exists(self._table.children.get(child_id))

    def first_starts(self) -> list[str]:
        """Return the children that are in their first ``init`` here. No other member has a record of them yet."""
        runs = self._reconciler.runs.by_id.items()
        starting = [child_id for child_id, run in runs if run.phase is RunPhase.STARTING]
        return [each for each in starting if not self._members.exists(self._table.children.get(each))]

    def on_first_starts(self, peer: str, child_ids: list[str]) -> None:
        """Note the ``first_starts`` of a peer, so that callers ask that peer for these children."""
        self._first_starts.update(dict.fromkeys(child_ids, peer))

    def ensure(
        self, child_id: str, spec: ReplicatedChildSpec, ref: Any, hops: int, now_ms: int, asker: object = None
    ) -> list[Effect]:
        """Start the child unless it runs. ``asker`` is the node of the caller, if that is another one.

        Replies ChildFound, Redirect, RetryLater, FirstStartFailed or RestartLimitReached.
        """
        if self._reconciler.is_suspended:  # there is no quorum
            return [Respond(ref, RetryLater())]
        run = self._reconciler.runs.by_id.get(child_id)
        if run is not None and run.record.state == WAITING and run.phase is not RunPhase.RUNNING:
            return [Respond(ref, self._location(run.record, hops))]
        if run is not None and run.phase in (RunPhase.STARTING, RunPhase.WAITING):
            run.refs += (ref,)
            return []
        record = self._table.children.get(child_id)
        if run is not None and (self._reconciler.is_leaving or run.phase is RunPhase.STOPPING):
            return [Respond(ref, RetryLater())]
        if not self._members.exists(record):
            if run is not None:  # its end is known, and waits to be reconciled: a second process would outlive that
                return [*self._reconciler.reconcile(child_id, now_ms), Respond(ref, RetryLater())]
            if self._members.awaits_records(now_ms, asker=asker):
                return [Respond(ref, RetryLater())]  # the child may run there
            return self._place(child_id, spec, ref, hops, now_ms)
        if record.owner == self._me and record.pid is not None and not self._reconciler.is_leaving:
            return self._updates.reply_when_known(record, (ref,), ChildFound(record.pid))
        return [Respond(ref, self._location(record, hops))]

    def terminate(self, child_id: str, ref: Any, now_ms: int) -> list[Effect]:
        """Stop the child permanently.

        Replies ChildTerminated when its process has ended, else Redirect, RetryLater or ChildNotFound.
        """
        if self._reconciler.is_suspended:  # there is no quorum
            return [Respond(ref, RetryLater())]
        record = self._table.children.get(child_id)
        run = self._reconciler.runs.by_id.get(child_id)
        if run is not None and (run.phase is not RunPhase.STOPPING or run.terminated_ms):
            return self._reconciler.terminate(run, ref, now_ms)
        if record is None or record.has_ended:
            is_unknown = record is None and self._members.awaits_records(now_ms)
            return [Respond(ref, RetryLater() if is_unknown else ChildNotFound())]
        if record.owner != self._me and self._members.is_alive(record.owner):
            return [Respond(ref, Redirect(record.owner.node))]
        if run is not None:
            return self._reconciler.terminate(run, ref, now_ms)
        if record.is_active and (chosen := self._selection.chosen(child_id)) != self._me.node:
            return [Respond(ref, Redirect(chosen) if chosen else RetryLater())]  # that node starts it
        ended = self._hosted.end(record, TERMINATED, now_ms)
        return self._updates.reply_when_known(ended, (ref,), ChildTerminated())

    def ensured_pid(self, child_id: str) -> Pid | None:
        """Return the pid that ``ensure`` would reply at once; None: it would not."""
        record = self._table.children.get(child_id)
        if record is None or record.state != RUNNING or not self._members.is_alive(record.owner):
            return None
        if self.may_move_from(record.owner.node, child_id):
            return None
        return record.pid if self._updates.is_known(child_id) else None

    def may_move_from(self, node: str, child_id: str) -> bool:
        """Whether ``node`` may be stopping the child in order to move it. The child's record does not show that."""
        if self._members.is_leaving(node):
            return True
        if self._selection.fallbacks:
            is_misplaced = self._selection.is_away(child_id, None, node)
        elif self._redistributes and self._selection.is_steady:
            is_misplaced = self._selection.placed(child_id, None) not in (None, node)
        else:
            return False
        return is_misplaced and node in self._members.by_node

    def node_to_ask(self, child_id: str) -> str:
        """Return the node whose replica starts the child if it is new; else this one, which knows where it is."""
        is_known = child_id in self._table.children or child_id in self._reconciler.runs.by_id
        if is_known or child_id in self._first_starts or self._reconciler.is_leaving or self._members.awaits_records():
            return self._me.node
        return self._selection.chosen(child_id) or self._me.node

    def whereis(self, child_id: str) -> Pid | None:
        record = self._table.children.get(child_id)
        return None if record is None or record.state != RUNNING or self._members.is_unreachable(record) else record.pid

    def has_ended(self, child_id: str) -> bool:
        """Whether the last life of the child that is known here has ended."""
        record = self._table.children.get(child_id)
        return record is not None and record.has_ended

    def problem_of(self, child_id: str) -> str:
        """Return why the child has failed or waits, as its node reported; empty if it runs, or that is not known."""
        record = self._table.children.get(child_id)
        is_down = record is not None and record.state in (FAILED, WAITING)
        return self._problems.get(child_id, "") if is_down else ""

    def which_children(self, details: type[Any] | None = None) -> list[Any]:
        """Return (id, node, state) of all children that have not ended, except unreachable ones, sorted by id.

        Args:
            details: a NamedTuple class to return instead, which also has what ``whereis`` and ``problem_of`` return.
        """
        lost = {owner: None for owner in self._table.by_owner if not self._members.is_alive(owner)}
        return list_children(self._table.children, lost, details, self._problems)

    def child_ids(self) -> list[str]:
        """Return the ids of all known children, ended ones too, in any order."""
        return list(self._table.children)

    def find(self, child_id: str) -> tuple[str, str, str] | None:
        """Return what ``which_children`` lists for one child; None if it is not listed."""
        record = self._table.children.get(child_id)
        if not self._members.exists(record):
            return None
        return record.id, record.owner.node, record.state

    def count(self) -> int:
        """Return the number of these children."""
        known, is_alive, is_unreachable = self._table.children, self._members.is_alive, self._members.is_unreachable
        return sum(
            len(child_ids) if is_alive(owner) else sum(not is_unreachable(known[each]) for each in child_ids)
            for owner, child_ids in self._table.by_owner.items()
        )

    def _location(self, record: ChildRecord, hops: int) -> Any:
        if record.state in (FAILED, WAITING):
            return RestartLimitReached(spec_of(record).max_restarts, spec_of(record).max_restarts_ms)
        if not self._members.is_alive(record.owner):
            chosen = self._selection.chosen(record.id)
            return Redirect(chosen) if chosen not in (None, self._me.node) and hops < HOPS_MAX else RetryLater()
        # Only the owner knows whether a child that is to move is already stopping, or still finishes its work there.
        if record.pid is not None and not self.may_move_from(record.owner.node, record.id):
            return ChildFound(record.pid)
        return Redirect(record.owner.node) if record.owner != self._me and hops < HOPS_MAX else RetryLater()

    def _place(self, child_id: str, spec: ReplicatedChildSpec, ref: Any, hops: int, now_ms: int) -> list[Effect]:
        starter = self._first_starts.get(child_id)
        if starter is not None and starter in self._members.accepting and hops < HOPS_MAX - 1:  # it may refer back
            return [Respond(ref, Redirect(starter))]
        host = self._host_of(child_id, spec, hops)
        if host is None:
            return [Respond(ref, RetryLater())]  # no member can run it, or not yet
        before = self._table.children.get(child_id)
        if host != self._me.node:
            # That node may not know yet that the child has ended. The record arrives there before the caller's request.
            known = [] if before is None else updates_to(host, [before])
            return [*known, Respond(ref, Redirect(host))]
        if hops < HOPS_MAX and (spread := self._selection.spread(child_id)) and spread != host:
            record = self._hosted.give_first(child_id, spec, spread, now_ms)
            return [*follow(before, record), *updates_to(spread, [record]), Respond(ref, Redirect(spread))]
        order = self._hosted.start_first(child_id, spec, ref, now_ms)
        return [order] if before is None else [*follow(before, self._reconciler.runs.by_id[child_id].record), order]

    def _host_of(self, child_id: str, spec: ReplicatedChildSpec, hops: int) -> str | None:
        """Return the node that the caller is to ask next, or this one to start the child here."""
        if hops >= HOPS_MAX:
            return self._me.node if self._selection.can_host(child_id, spec) else None
        chosen = self._selection.chosen(child_id, spec)
        if self._selection.is_steady:
            return chosen
        if chosen != self._me.node:
            return self._me.node if hops and self._selection.can_host(child_id, spec) else chosen
        decided = self._decided.get(child_id)  # another caller may be on its way to the host
        if decided not in self._members.accepting:
            decided = self._selection.host(child_id, spec)
            if decided is not None:
                self._decided[child_id] = decided
                self._selection.expected[decided] += 1
        return decided

    def next_host(self, child_id: str, spec: ReplicatedChildSpec, tried: list[str]) -> str | None:
        """Return the node that may start the child where those of ``tried`` could not."""
        return next((node for node in self._selection.order(child_id, spec) if node not in tried), None)


def follow(before: ChildRecord | None, record: ChildRecord) -> list[Effect]:
    """Return the event that the life of ``before`` is over, if ``record`` is of a later one and has a name."""
    if before is None or record.spec is None or not before.created_ms <= record.ended < record.created_ms:
        return []
    return [Emit(LifeEnded(record.spec, before.created_ms))]
