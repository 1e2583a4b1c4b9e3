"""Moves of running children to other nodes: one that has joined, or all others when this one stops.

    redistribute ──> stop a few ──> each has ended: ``move`` writes that another node has it ──> that node starts it
            └──> a busy one keeps running, and delays no other ──> it has finished its work: ``stop``

A moving child never runs twice, and is unavailable for about a round trip.
"""

from collections import Counter, deque
from collections.abc import Callable

from zmqcluster.cluster.supervisor.protocol.child_record import FINISHED, ChildRecord, revokes
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, RunPhase, spec_of
from zmqcluster.cluster.supervisor.protocol.host_selection import HostSelection
from zmqcluster.cluster.supervisor.protocol.hosted_children import HostedChildren
from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenGiven, StopWhenIdle
from zmqcluster.exits import Shutdown
from zmqcluster.network.protocol.effects import Effect, Emit
from zmqcluster.network.protocol.restart_policy import TEMPORARY

MOVED = Shutdown("redistributed")  # the exit reason of a voluntary move, whose old node keeps running
MOVES_MAX = 10  # children that move concurrently
STEP_CHILDREN_MAX = 5_000  # placing this many children takes a few milliseconds


class ChildMoves:
    """The children that leave this node.

    Attributes:
        is_busy: whether an exit signal would interrupt the process of a run, given its number.
        is_vacating: whether all children move, because this node is about to stop.
    """

    def __init__(
        self, hosted: HostedChildren, table: ReplicatedTable, selection: HostSelection, is_busy: Callable[[int], bool]
    ) -> None:
        self.is_busy = is_busy
        self._hosted = hosted
        self._runs = hosted.runs
        self._me = hosted.me.node
        self._table = table
        self._selection = selection
        self._waiting: deque[str] = deque()  # children that another node is to run, because it has joined
        self._ending: dict[str, None] = {}  # those of them whose processes are ending
        self._given: Counter[str] = Counter()  # by node, the children that moved there
        self.is_vacating = False

    def redistribute(self, now_ms: int, *, only_shards: bool = False) -> list[Effect]:
        """Move the children that placement now has on other nodes, a few at a time."""
        moves_all = self._selection.is_steady and not only_shards
        if not moves_all and not self._selection.fallbacks and not self.is_vacating:
            self._waiting = deque(each for each in self._runs.by_id if each.startswith(SHARD_PREFIX))
        else:
            self._waiting = deque(self._runs.by_id)
        return self._move_next(now_ms)

    def may_vacate(self) -> bool:
        """Return whether other nodes can run all children. If not, busy ones may need to start more of them here."""
        if self._selection.spreads_shards:  # the hash ring accepts any node
            return True
        if not self._selection.has_substitute():  # also for the children that have not started yet
            return False
        if self.is_vacating:
            return True
        hosts = (self._selection.order(run.record.id, run.record.spec) for run in self._runs.by_id.values())
        return all(set(nodes) - {self._me} for nodes in hosts)

    def vacate(self, now_ms: int) -> list[Effect]:
        """Move all children, whatever the strategy is, because this node is about to stop."""
        self.is_vacating = True
        return self.redistribute(now_ms)

    def stay(self) -> None:
        """Undo ``vacate``: begin no further move."""
        self.is_vacating = False
        self._waiting.clear()

    def _move_next(self, now_ms: int) -> list[Effect]:
        effects: list[Effect] = []
        for _ in range(min(STEP_CHILDREN_MAX, len(self._waiting))):
            if len(self._ending) >= MOVES_MAX:
                break
            run = self._runs.by_id.get(self._waiting.popleft())
            if run is None or spec_of(run.record).restart == TEMPORARY:
                continue
            if run.phase is not RunPhase.RUNNING:
                if self._is_away(run):  # it returns once it runs
                    self._waiting.append(run.record.id)
            elif self.belongs_elsewhere(run):
                effects += [Emit(StopWhenIdle(run.number))] if self.is_busy(run.number) else self.stop(run)
        if not self._waiting and not self._ending:
            effects += self.report("this node stops" if self.is_vacating else "a node has joined")
        return effects

    def belongs_elsewhere(self, run: ChildRun) -> bool:
        if self._selection.fallbacks and not self.is_vacating and not run.record.id.startswith(SHARD_PREFIX):
            return self._is_away(run)
        return self._selection.placed(run.record.id, run.record.spec) not in (None, self._me)

    def _is_away(self, run: ChildRun) -> bool:
        return self._selection.is_away(run.record.id, run.record.spec, self._me)

    def stop(self, run: ChildRun) -> list[Effect]:
        """Stop a running child, which moves when it has ended."""
        run.is_moving = True
        self._ending[run.record.id] = None
        return self._hosted.stop(run, MOVED)

    @property
    def has_waiting(self) -> bool:
        """Whether children remain to be checked."""
        return bool(self._waiting)

    def on_tick(self, now_ms: int) -> list[Effect]:
        """Continue if the last step found no child to move. Call it at intervals."""
        return self._move_next(now_ms) if self._waiting else []

    def cancel(self) -> None:
        """Cancel the redistribution."""
        self._waiting.clear()
        self._ending.clear()

    def on_stopped(self, child_id: str, now_ms: int) -> list[Effect]:
        """Move the next child, if this one was redistributed. Call it after ``move``."""
        if child_id not in self._ending:
            return []
        del self._ending[child_id]
        return self._move_next(now_ms)

    def move(self, run: ChildRun, now_ms: int) -> bool:
        """Give a child whose process has ended here to the node that is to run it; return whether there is one."""
        record, host = self._table.children[run.record.id], self._selection.placed(run.record.id, run.record.spec)
        if revokes(record, run.record) or host is None or host == self._me:
            return False
        if spec_of(run.record).restart == TEMPORARY:
            self._hosted.end_life(run.record, FINISHED, now_ms)
        else:
            self.hand_over(run.record, host, now_ms)
        return True

    def pass_on(self, record: ChildRecord, now_ms: int) -> None:
        """Give a child that was handed to this node to the one that is to run it now, if there is one."""
        if (host := self._selection.placed(record.id, record.spec)) is not None and host != self._me:
            self._hosted.hand_over(record, host, record.failures, now_ms)

    def hand_over(self, record: ChildRecord, host: str, now_ms: int) -> None:
        """Give a child without a process to ``host``."""
        self._hosted.hand_over(record, host, 0, now_ms)
        self._given[host] += 1

    @property
    def has_given(self) -> bool:
        """Whether children have moved since the last report."""
        return bool(self._given)

    def report(self, why: str) -> list[Effect]:
        """Report how many children have moved, and where."""
        counts, self._given = dict(sorted(self._given.items())), Counter()
        return [Emit(ChildrenGiven(counts, why))] if counts else []
