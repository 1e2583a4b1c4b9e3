"""The change of the number of shards in a running cluster, by the server of the cluster supervisor of ``Workers``.

A *layout* is a number of shards; 0 stands for none. A *switch* changes it in a running cluster. A *child* of the
supervisor is a shard, or a worker without shards. Each member sends a *report* of the layout that it wants and uses.
A *member* is a node that runs the supervisor, and a *record* is what all members know of one child. The layouts that
were in use before a switch are the *former* ones. ``LayoutAgreement`` decides from the reports which layout is in use,
and ``FormerChildren`` terminates the children of the others.

    the number in use changes ──> no child of a former layout starts again ──> the records, then the report, are sent
        ──> those children are terminated ──> each key may start in the new layout once its own has ended
        ──> no member has any left: the switch is over

Invariant: connected members never start a second instance of a key. After a partition, two layouts may have one each:
the store refuses the changes of the stale one, and confirms each reply until the switch is over.
"""

import logging
import time
from collections import deque
from collections.abc import Callable
from typing import Any

from zmqcluster.cluster.replica import BatchedCore, Flush
from zmqcluster.cluster.supervisor.child_processes import SpawnFailed
from zmqcluster.cluster.supervisor.protocol.child_moves import MOVED
from zmqcluster.cluster.supervisor.protocol.child_reconciler import LEAVING
from zmqcluster.cluster.supervisor.protocol.child_record import FAILED, ReplicatedChildSpec, is_spec
from zmqcluster.cluster.supervisor.protocol.child_requests import Ensure, StartProcess
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, RunPhase, is_first_start, spec_of
from zmqcluster.cluster.supervisor.protocol.placement import Placement, count_of, shard_id
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import STABLE_DIGESTS, ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import RetryLater, StopWhenIdle, SupervisorHello
from zmqcluster.cluster.supervisor.server import NO_REPLY, HostOptions, SupervisorServer
from zmqcluster.core import STATE_WRITER, Call, UndroppableMessage, current_scheduler
from zmqcluster.durable.workers.directory import directory_of
from zmqcluster.durable.workers.protocol.agreement import LayoutAgreement, LayoutReport
from zmqcluster.durable.workers.shards import shard_of
from zmqcluster.durable.workers.starter import LayoutChanged
from zmqcluster.exits import Shutdown
from zmqcluster.ids import Pid
from zmqcluster.native.wire_names import wire_name
from zmqcluster.network.protocol.effects import Effect, Emit, ReplicaJoined
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.shutdown import NO_QUORUM
from zmqcluster.runtime.process import send, send_after

log = logging.getLogger("zmqcluster.cluster")

OUTGROWN_COUNT = 50_000  # awake workers without shards, for which each node of the cluster needs about 50 MB
OUTGROWN = (
    "Workers of %r: %d are awake, and every node keeps a record of each. With zc.Workers(%s, shards=1024) a node "
    "knows only its own. A rolling deploy can make this change"
)
LOST_MAX = 1_000  # lost members that are recognised when they return
HEALED = "Workers of %r: %s is back after a partition, so the workers that have stayed here after a move stop now"
DIFFERING = "Workers of %r: %s stays in use until all nodes have the same setting. This node has %s; %s"


class LayoutCheck(UndroppableMessage):
    """Time to check the layout. It is sent only while members differ or switch."""


class LayoutServer(SupervisorServer):
    """A member of the cluster supervisor that also agrees on the layout.

    Its reports travel in order with the supervisor's records, and its members are the supervisor's. It overrides these
    methods of ``SupervisorServer``, whose protocol core it has in ``_supervisor``:

        method               the base class                              this class also
        handle_call          answers requests, such as ``Ensure``        refuses or delays those for another layout
        start_process        starts the process of a child here          ends a child of a former layout instead
        belongs_elsewhere    says whether a child must move              says so of each child of a former layout
        stop_to_move         stops it once it is idle                    terminates one of a former layout
        _send                sends a message to another member           sends its report before a hello
        _take_message        passes a member's message to the core       passes reports to the agreement
        on_event             acts on an event of the core                notices a member that is back
        on_session_ended     drops what waits for a lost member          tells the agreement

    A *run* is a child as the node that hosts it sees it, from its start to its end there.

    Attributes:
        differing: the number that each member wants, if it differs from this one's. Other threads may read it.
    """

    agreement: LayoutAgreement

    def init(self, scope: str, distribution: Placement, host: HostOptions, kind: str) -> None:  # type: ignore[override]
        self.kind = kind
        self._directory = directory_of(kind)
        self._directory.use(self._directory.shards)
        self._worker_class = wire_name(self._directory.starter.server)
        self.differing: dict[str, int | None] = {}
        self._former: tuple[int, ...] = ()
        self._nodes: tuple[str, ...] = ()  # the members at the last check
        self._lost: deque[Pid] = deque(maxlen=LOST_MAX)
        self._is_check_due = False
        self._has_named_differing = False
        self._has_outgrown = False
        super().init(scope, distribution, host)

    def run_core(self, name: str, core: BatchedCore) -> None:
        """Create the agreement before the core runs, because the first hellos need it."""
        members = self._supervisor.members
        stable_ms = STABLE_DIGESTS * node().timing.digest_ms
        scheduler = current_scheduler()
        now_s = scheduler.loop.time() if scheduler.virtual else time.time()  # it ranks members, so all must share it
        now_ms = int(now_s * 1000)
        self._children = FormerChildren(self._supervisor, self._layout_of)
        self.agreement = LayoutAgreement(members, self._directory.shards, stable_ms, now_ms)
        super().run_core(name, core)

    # --- which children may start

    def holder_of(self, key: str) -> int | None:
        """Return the layout whose child has this key, or else may take it; None while members use other numbers."""
        shards = self.agreement.shards
        records = self._supervisor.table.children
        for count in sorted({0, *self._former}):
            record = records.get(shard_id(shard_of(key, count), count) if count else key)
            if self._supervisor.members.exists(record) and record.state != FAILED:
                return count
        return shards if self.agreement.is_agreed else None

    def _layout_of(self, child_id: str, spec: ReplicatedChildSpec) -> int | None:
        return 0 if spec.server == self._worker_class else count_of(child_id)

    def handle_call(self, request: Any, caller: Call) -> Any:
        if type(request) is Ensure and not self.agreement.is_unused and is_spec(request.spec):
            layout = self._layout_of(request.id, request.spec)
            if layout not in (None, self.agreement.shards):
                if request.hops or isinstance(caller.client, str):
                    return RetryLater()  # the caller asks the replica of its own node next
                caller.fail(LayoutChanged())
                return NO_REPLY
            if layout == 0 and self._former and not self._is_free(request.id):
                return RetryLater()
        return super().handle_call(request, caller)

    def _is_free(self, key: str) -> bool:
        """Whether no former shard has the key, and no worker of one still drains under that name."""
        is_child = self._supervisor.members.exists(self._supervisor.table.children.get(key))
        return self.holder_of(key) == 0 and (is_child or self._directory.starter.named.find(key) is None)

    def start_process(self, order: StartProcess) -> None:
        """Start a child of the layout in use. One of a former layout, which has crashed or lost its node, ends here."""
        run = self._supervisor.reconciler.runs.by_number.get(order.run)
        shards = self._layout_of(order.id, order.spec)
        if shards in (None, self.agreement.shards):
            if shards and run is not None and is_first_start(run) and self._max_children is None:
                self._directory.sharded(shards).warm_up.on_first_start()
            super().start_process(order)
            table = self._supervisor.table
            if len(table.children) - len(table.tombstones) >= OUTGROWN_COUNT and not self._has_outgrown:
                self._warn_of_size()
        elif run is not None:
            self.perform(self._children.terminate(run, self.now_ms()))
            send(self._me, SpawnFailed(order.run, Shutdown("terminated")))

    # --- busy workers that move

    def _is_former(self, run: ChildRun) -> bool:
        return self._layout_of(run.record.id, spec_of(run.record)) not in (None, self.agreement.shards)

    def belongs_elsewhere(self, run: ChildRun) -> bool:
        return self._is_former(run) or super().belongs_elsewhere(run)

    def stop_to_move(self, run: ChildRun) -> list[Effect]:
        if self._is_former(run):
            return self._children.terminate(run, self.now_ms())
        return super().stop_to_move(run)

    def on_event(self, event: Any) -> None:
        """After a partition, stop the workers that finish here: the other side may run them too."""
        if type(event) is ReplicaJoined and event.replica in self._lost and self._directory.has_leaving:
            log.warning(HEALED, self.kind, event.replica.node)
            self._directory.stop_finishing(MOVED)
        super().on_event(event)

    def _stop_finishing_with_children(self) -> None:
        """Stop the workers whose shards have moved, which are no children, when the children are stopped."""
        reconciler = self._supervisor.reconciler
        if reconciler.is_suspended or reconciler.is_leaving:
            self._directory.stop_finishing(NO_QUORUM if reconciler.is_suspended else LEAVING)

    # --- the agreement

    def _send(self, peer: str, inner: Any) -> None:
        if type(inner) is SupervisorHello:
            self.perform(self.agreement.greet(peer))
        super()._send(peer, inner)

    def _take_message(self, peer: str, inner: Any, now_ms: int) -> None:
        if type(inner) is LayoutReport:
            self.agreement.on_report(peer, inner)
            self._check()
        else:
            super()._take_message(peer, inner, now_ms)

    def on_session_ended(self, peer: str) -> None:
        self.agreement.on_node_down(peer, self.now_ms())
        replica = self._supervisor.members.by_node.get(peer)
        if replica is not None:
            self._lost.append(replica)
        super().on_session_ended(peer)

    def handle_info(self, message: Any) -> None:
        if type(message) is LayoutCheck:
            self._is_check_due = False
            self._check()
            return
        super().handle_info(message)
        self._stop_finishing_with_children()
        if self._nodes != self._supervisor.members.nodes:
            self._check()
        elif self._former and type(message) is Flush:
            self.perform(self._children.step(self.now_ms()))

    def _check(self) -> None:
        """Let the agreement decide, put its layout in force, and check again later while members differ or switch."""
        agreement = self.agreement
        now_ms = self.now_ms()
        self._nodes = self._supervisor.members.nodes
        before = agreement.shards
        if agreement.is_unused and not self._former:
            return
        agreement.decide(now_ms, has_quorum=self._supervisor.has_quorum)
        if agreement.shards != before:
            self._leave_layout(before, now_ms)
        if self._children.have_ended and not self._directory.has_leaving:
            agreement.on_former_ended()
        self.perform(agreement.report())
        self._use(agreement.former())
        differing = agreement.differing()
        self.differing = differing
        self._name_differing(differing, now_ms)
        is_unsettled = differing or self._former or agreement.wanted != agreement.shards
        if is_unsettled and not self._is_check_due:
            self._is_check_due = True
            send_after(self._node.timing.digest_ms / 1000, self._me, LayoutCheck())

    def _leave_layout(self, before: int, now_ms: int) -> None:
        agreement = self.agreement
        log.info("Workers of %r: switching from %s to %s", self.kind, _setting(before), _setting(agreement.shards))
        agreement.on_layout_left(before)
        self.perform(self._children.begin(agreement.shards, now_ms))
        self.flush_now()

    def _use(self, former: tuple[int, ...]) -> None:
        writer = self._scheduler.node_local.get(STATE_WRITER)
        if (former or self._former) and writer is not None:
            writer.doubt()
        self._former = former
        self._directory.use(self.agreement.shards, former, self.holder_of)

    # --- the log

    def _name_differing(self, differing: dict[str, int | None], now_ms: int) -> None:
        if not differing:
            self._has_named_differing = False
        elif not self._has_named_differing and self.agreement.is_stable(now_ms):
            self._has_named_differing = True
            nodes: dict[int | None, list[str]] = {}
            for peer, wanted in differing.items():
                nodes.setdefault(wanted, []).append(peer)
            others = "; ".join(
                f"{', '.join(peers)}: {'another, and lost just now' if wanted is None else _setting(wanted)}"
                for wanted, peers in nodes.items()
            )
            log.warning(DIFFERING, self.kind, _setting(self.agreement.shards), _setting(self.agreement.wanted), others)

    def _warn_of_size(self) -> None:
        self._has_outgrown = True
        if not self.agreement.wanted and not self.agreement.shards:
            log.warning(OUTGROWN, self.kind, self._supervisor.requests.count(), self._directory.starter.server.__name__)


def _setting(shards: int) -> str:
    return f"shards={shards or None}"


ENDING_MAX = 50  # children that drain concurrently


class NoCaller:
    """Stands for the caller of ``terminate``."""

    def reply(self, _: object) -> None:
        """The end of the child is seen in the supervisor's runs."""


class FormerChildren:
    """The children of former layouts on one node, which are terminated a few at a time.

    The others keep serving their keys meanwhile, so a call waits for one child only, however many there are. A busy one
    finishes its work first, and delays no other.

    ``layout_of`` returns the number of shards that a child belongs to; None if it is neither worker nor shard.
    """

    def __init__(
        self, supervisor: ReplicatedSupervisor, layout_of: Callable[[str, ReplicatedChildSpec], int | None]
    ) -> None:
        self._reconciler = supervisor.reconciler
        self._moves = supervisor.moves
        self._runs = supervisor.reconciler.runs.by_id
        self._layout_of = layout_of
        self._waiting: deque[ChildRun] = deque()
        self._ending: list[ChildRun] = []
        self._busy: list[ChildRun] = []

    @property
    def have_ended(self) -> bool:
        return not self._waiting and not any(map(self._is_here, (*self._ending, *self._busy)))

    def begin(self, shards: int, now_ms: int) -> list[Effect]:
        """Begin to terminate all children that do not belong to ``shards``.

        A child that is still starting is terminated at once, which writes a record: the other members may have none.
        """
        self._waiting = deque()
        self._ending = []
        self._busy = []
        for child_id, run in self._runs.items():
            if not run.record.has_ended and self._layout_of(child_id, spec_of(run.record)) not in (None, shards):
                if run.phase is RunPhase.RUNNING:
                    self._waiting.append(run)
                else:
                    self._ending.append(run)
        return [*(effect for run in self._ending for effect in self.terminate(run, now_ms)), *self.step(now_ms)]

    def step(self, now_ms: int) -> list[Effect]:
        """Terminate the next children, in place of those that have ended. Call it once per batch of exits."""
        effects: list[Effect] = []
        self._ending = list(filter(self._is_here, self._ending))
        while self._waiting and len(self._ending) < ENDING_MAX:
            run = self._waiting.popleft()
            if not self._is_here(run):
                continue
            if run.phase is RunPhase.RUNNING and self._moves.is_busy(run.number):
                effects.append(Emit(StopWhenIdle(run.number)))
                self._busy.append(run)
            else:
                effects += self.terminate(run, now_ms)
                if self._is_here(run):
                    self._ending.append(run)
        return effects

    def terminate(self, run: ChildRun, now_ms: int) -> list[Effect]:
        return self._reconciler.terminate(run, NoCaller(), now_ms, MOVED)

    def _is_here(self, run: ChildRun) -> bool:
        return self._runs.get(run.record.id) is run
