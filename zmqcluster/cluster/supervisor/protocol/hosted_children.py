"""Children that this node hosts: starting and stopping their processes, and writing their records.

    start_first(id, spec, ref) ──> StartProcess(number) ──> on_started(number, pid): its record, and the reply
    write(record) ──> the table of this replica, and in the next flush the tables of all others

A *replica* is the cluster supervisor on one node. A *record* is what all replicas know of one child: its state, and its
*owner*, the replica that is to run it. A *life* of a child lasts from the request for it until it is terminated or
finishes, on however many nodes. A *run* is the part of a life on this node. It lasts across restarts here, and each of
its processes has a new ``number``. A record *revokes* a run if it ends that life or supersedes the run's own record, as
after a takeover; the process must then stop. records.pyx has these rules.

ChildRestarts, ChildMoves and ChildReconciler decide what else happens to a run.
"""

from collections.abc import Callable, Iterable
from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_record import RUNNING, ChildRecord, ReplicatedChildSpec, revokes
from zmqcluster.cluster.supervisor.protocol.child_requests import ChildFound, StartProcess
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, ChildRuns, RunPhase, replies, spec_of
from zmqcluster.cluster.supervisor.protocol.child_updates import UpdateSender
from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import RetryLater, StopProcess
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit


class HostedChildren:
    """The runs on the node of ``members.me``.

    Attributes:
        listed_spec: returns the spec that replaces the one in a record, if this node lists that child as a singleton.
    """

    def __init__(
        self,
        table: ReplicatedTable,
        members: SupervisorMembers,
        updates: UpdateSender,
        listed_spec: Callable[[ChildRecord], ReplicatedChildSpec | None],
    ) -> None:
        self.listed_spec = listed_spec
        self.runs = ChildRuns()
        self.me = members.me
        self._table = table
        self._members = members
        self._updates = updates

    def write(self, record: ChildRecord, now_ms: int) -> ChildRecord:
        """Merge a record into the table and send it to all members; return the merged one."""
        merged = self._table.merge(record, now_ms)
        if merged is None:
            merged = self._table.children[record.id]
        self._updates.add(merged)
        return merged

    def write_state(self, run: ChildRun, state: str, pid: Pid | None, now_ms: int) -> None:
        """Write the state of a run. The run does not adopt a record that revokes it, or it would never be stopped."""
        written = run.record.next_version(state, pid)
        merged = self.write(written, now_ms)
        run.record = written if merged is written or revokes(merged, written) else merged

    def needing_reconciliation(self, child_ids: Iterable[str], is_elsewhere: Callable[[Pid], bool]) -> list[str]:
        """Return those children that have a run here, or whose owner is not ``is_elsewhere``: usually none."""
        known: dict[Pid, bool] = {}
        found = []
        for child_id in child_ids:
            record = self._table.children[child_id]
            answer = known.get(record.owner)
            if answer is None:
                answer = known[record.owner] = is_elsewhere(record.owner)
            if not answer or child_id in self.runs.by_id:
                found.append(child_id)
        return found

    def reply_when_known(self, run: ChildRun, value: Any) -> list[Effect]:
        """Reply to the requests that wait for this run, once another member has its record."""
        refs, run.refs = run.refs, ()
        return self._updates.reply_when_known(run.record, refs, value)

    def start_first(self, child_id: str, spec: ReplicatedChildSpec, ref: Any, now_ms: int) -> Emit:
        """Begin a life of the child. Its record is written when it runs, so a failed start leaves no trace."""
        before, created_ms = self._table.children.get(child_id), self._table.next_created_ms(now_ms)
        return self.start(ChildRun(ChildRecord.first(child_id, spec, self.me, before, created_ms), (ref,)))

    def give_first(self, child_id: str, spec: ReplicatedChildSpec, node: str, now_ms: int) -> ChildRecord:
        """Begin a life of the child, and let the replica on ``node`` start it. Return its record."""
        before, created_ms = self._table.children.get(child_id), self._table.next_created_ms(now_ms)
        self.hand_over(ChildRecord.first(child_id, spec, self.me, before, created_ms), node, 0, now_ms)
        return self._table.children[child_id]

    def start(self, run: ChildRun) -> Emit:
        """Start the next process of this run."""
        record = run.record
        if (listed := self.listed_spec(record)) is not None:  # the other replicas get it with the record's next version
            record = run.record = record.__replace__(spec=listed)
        return Emit(StartProcess(self.runs.start(run), record.id, spec_of(record), record.rank))

    def on_started(self, number: int, pid: Pid, now_ms: int) -> list[Effect]:
        """Record that ``pid`` is the process of this run. Callers get it when another member has the record."""
        run = self.runs.by_number.get(number)
        if run is None or run.phase is not RunPhase.STARTING:
            return []  # the run is stopping, and a StopProcess for this process has been emitted
        run.phase = RunPhase.RUNNING
        run.has_run = True
        run.conflict_since_ms = None
        run.failures = 0
        run.started_ms = now_ms
        self.write_state(run, RUNNING, pid, now_ms)
        return self.reply_when_known(run, ChildFound(pid)) if run.refs else []

    def end(self, record: ChildRecord, state: str, now_ms: int) -> ChildRecord:
        """Write that the child has ended, in this life and all earlier ones; return the merged record."""
        return self.write(record.as_ended(state, self.me, self._table.next_end_ms(now_ms)), now_ms)

    def end_life(self, record: ChildRecord, state: str, now_ms: int) -> ChildRecord:
        """Write that this life of the child has ended; return the merged record.

        The next life may have begun: on its owner, which is unreachable, or elsewhere while this node was frozen.
        """
        return self.write(record.as_ended(state, self.me, record.created_ms), now_ms)

    def stop(self, run: ChildRun, reason: Shutdown) -> list[Effect]:
        """Stop the process of this run. A run without a process is dropped."""
        if run.phase is RunPhase.STOPPING:
            return []
        effects = replies(run, RetryLater())
        run.refs = ()
        if run.phase is RunPhase.WAITING:
            self.runs.drop(run)
            return effects
        run.phase = RunPhase.STOPPING
        return [*effects, Emit(StopProcess(run.number, reason))]

    def give(self, run: ChildRun, node: str, now_ms: int) -> list[Effect]:
        """Let the replica on ``node`` start the child. Its waiting callers retry."""
        self.hand_over(run.record, node, run.failures, now_ms)
        self.runs.drop(run)
        return replies(run, RetryLater())

    def hand_over(self, record: ChildRecord, node: str, failures: int, now_ms: int) -> None:
        """Write that the replica on ``node`` has the child. ``failures``: starts that have failed in a row."""
        self.write(record.given_to(self._members.by_node[node], failures), now_ms)
