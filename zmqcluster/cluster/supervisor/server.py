"""Server of a cluster supervisor on one node: it hosts the replicated core, and is the parent of the children here.

ClusterSupervisor.ensure ──Ensure──> SupervisorServer ──> ReplicatedSupervisor ──StartProcess──> ChildProcesses
"""

import asyncio
import itertools
import logging
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from zmqcluster import telemetry
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import Flush, PeerMessage, Replica, core_before
from zmqcluster.cluster.replica_keys import SUPERVISORS
from zmqcluster.cluster.supervisor.child_processes import (
    PROCESSES,
    ChildProcesses,
    Departing,
    ShutdownTimeout,
    SpawnFailed,
)
from zmqcluster.cluster.supervisor.loading_children import StatesLoaded, WaitingStarts
from zmqcluster.cluster.supervisor.placement import CheckedPlacement
from zmqcluster.cluster.supervisor.protocol.child_reconciler import STEP_ENDS_MAX
from zmqcluster.cluster.supervisor.protocol.child_record import FAILED, WAITING, ChildRecord, is_spec
from zmqcluster.cluster.supervisor.protocol.child_requests import Ensure, StartProcess
from zmqcluster.cluster.supervisor.protocol.child_runs import ChildRun, RunPhase
from zmqcluster.cluster.supervisor.protocol.child_updates import LargeUpdate, UnsentMessages
from zmqcluster.cluster.supervisor.protocol.host_selection import HostProfile
from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.placement import Placement, Uniform, UniformQuorum
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildFailed,
    ChildrenGiven,
    ChildrenTaken,
    CompareTables,
    ContinueReconciling,
    LifeEnded,
    Members,
    QuorumChanged,
    RetryLater,
    StopProcess,
    StopWhenIdle,
    TableDigest,
    UpdateAcknowledged,
)
from zmqcluster.cluster.supervisor.singleton_listings import (
    CheckListings,
    ListingChanged,
    SingletonListings,
)
from zmqcluster.core import (
    STATE_WRITER,
    Call,
    Down,
    Exit,
    LocalMessage,
    NoReply,
    UndroppableMessage,
    at_end,
    current_scheduler,
    message,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import DecodeError, Overloaded
from zmqcluster.exits import NoConnection, is_expected
from zmqcluster.ids import Pid
from zmqcluster.native.message_types import register_signal
from zmqcluster.network.protocol.core_driver import Tick, is_transferring, start_transfer
from zmqcluster.network.protocol.effects import Effect, ReplicaJoined
from zmqcluster.network.protocol.node_events import Gossip
from zmqcluster.network.protocol.restart_policy import is_crash_by_message
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.supervision.child_processes import NotStarted, Started
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.broadcasts.driver import BROADCAST_DRIVER
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import monitor, receive, send, trap_exits
from zmqcluster.support.node_local import ScopedKeys

log = logging.getLogger("zmqcluster.cluster")

PREFIX = SUPERVISORS.prefix  # the prefix of the names under which replicas are registered
MAX_CHILDREN = "max_children"  # first part of the failure reason when a node is at its limit
NO_REPLY = NoReply()
STEP_RECORDS_MAX = 5_000  # records freed per turn at shutdown

JOINS: ScopedKeys[asyncio.Task[None]] = ScopedKeys("zmqcluster.joining:")  # by scope, until the replica has joined


register_signal(Ensure, "children.ensure")


@message(tag="children.terminate")
@dataclass(frozen=True, slots=True)
class Terminate:
    """Request to stop the child permanently."""

    id: str


class Leave(LocalMessage):
    """See ``leave_soon``."""


class Vacate(LocalMessage):
    """See ``vacate_soon``."""

    def __init__(self, has_successor: bool) -> None:
        self.has_successor = has_successor


class RetryFailed(LocalMessage):
    """Request to start a failed child again, unless its record has changed."""

    def __init__(self, record: ChildRecord) -> None:
        self.record = record


class ReconcileStep(UndroppableMessage):
    """Time for the next step, because the messages before this one are handled. See ``ContinueReconciling``."""


@dataclass(frozen=True, slots=True)
class HostOptions:
    """The options of ``ClusterSupervisor`` that concern one node; they are described there."""

    hosts: bool
    profile: HostProfile
    redistribute: bool
    max_children: int | None
    backoff: Backoff | None
    revives: bool = False  # whether ``ensure`` restarts a child that exceeded its restart limit


class SupervisorServer(Replica):
    """The replica of one cluster supervisor on one node, and the parent of the children on that node.

    A subclass may override ``start_process``, ``belongs_elsewhere`` and ``stop_to_move``, as that of ``Workers`` does.
    """

    BATCH_S = 0.003  # the delay of a batch under load; about 50 children start in this time

    def flush_now(self) -> None:
        self._processes.flush_names()
        super().flush_now()

    def may_have_replica(self, peer: str) -> bool:
        """Starts wait for the records of a new peer, and a client sends none."""
        return not self._node.is_client(peer)

    def is_flush_delayed(self) -> bool:
        """Delay while the last update is in flight, so a single caller never waits. Source: Nagle's algorithm."""
        return self._supervisor.is_sending()

    def init(self, scope: str, distribution: Placement, host: HostOptions) -> None:
        name, node_local = PREFIX + scope, current_scheduler().node_local
        before: ReplicatedSupervisor | None = core_before(name)
        trap_exits(True)
        timing = current_node().timing
        self._supervisor = ReplicatedSupervisor(
            current_pid(),
            distribution if type(distribution) in (Uniform, UniformQuorum) else CheckedPlacement(name, distribution),
            digest_ms=timing.digest_ms,
            recent_ms=timing.unreachable_ms,
            pause_ms=timing.suspect_ms,
            hosts=host.hosts,
            profile=host.profile,
            redistributes=host.redistribute,
            backoff=host.backoff,
            revives=host.revives,
            may_spread=host.max_children is None,  # only a first start tells its caller that all nodes are full
            is_busy=lambda number: self._processes.is_busy(number),  # ``_processes`` is made below
            listed_spec=lambda record: self._singletons.spec_for(record),
        )
        self._singletons = SingletonListings(scope, self._supervisor)
        self._max_children = host.max_children
        self._revives = host.revives
        self._stale_after_s = timing.suspect_ms / 1000
        is_virtual = current_scheduler().virtual  # in virtual time the event loop is never blocked
        self._loop_lag = None if is_virtual else current_node().loop_lag
        self.moved: Counter[str] = Counter()  # children ``taken`` from lost nodes, and ``given`` to others
        self._unsent: dict[str, UnsentMessages] = {}  # by peer
        self._part_sent: asyncio.Event | None = None  # while this replica stops
        self._waiting_starts = WaitingStarts(self._is_starting)
        if before is not None:
            node_local[PROCESSES[scope]].kill_all()  # a child that traps exits would keep running
        self._processes = node_local[PROCESSES[scope]] = ChildProcesses(name, self._is_to_move)
        self._digests = self._supervisor.digests
        self.run_core(name, self._supervisor)
        if before is not None:
            self._supervisor.recover(before, self.now_ms())
        begin_join(scope, self._supervisor.members)

    @property
    def children_count(self) -> int:
        """The children whose processes are on this node."""
        return len(self._processes)

    @property
    def peers(self) -> tuple[str, ...]:
        """The other members."""
        return self._supervisor.members.peers

    @property
    def successors(self) -> list[str]:
        """The other members that take children."""
        return [node for node in self._supervisor.members.accepting if node != self._me.node]

    @property
    def has_left(self) -> bool:
        """Whether the replica has exited, or has handled ``Leave`` and all its children have exited."""
        is_alive = self._node.scheduler.is_alive(self._me)
        return not is_alive or (self._supervisor.reconciler.is_leaving and not self._processes)

    def leave_soon(self) -> None:
        """Hand all children over to other nodes, and accept no new ones. The replica still serves its callers."""
        send(self._me, Leave())

    def vacate_soon(self, *, has_successor: bool) -> None:
        """Accept no new children, and move each one when it is idle; without a successor, accept children again."""
        send(self._me, Vacate(has_successor))

    def child_id_of(self, pid: Pid) -> str | None:
        """Return the id of the child with this process; None if it has none here."""
        return self._processes.id_of(pid)

    def _restart_type_of(self, pid: Pid) -> str | None:
        return self._processes.restart_type_of(pid)

    @property
    def restarts_count(self) -> int:
        """How often children have restarted on this node."""
        return self._supervisor.restarts.count

    def down_children(self) -> list[ChildRecord]:
        """In any thread: return the children of all nodes that have failed, or that no node can start."""
        records = map(self._supervisor.table.children.get, sorted(self._supervisor.restarts.problems.copy()))
        return [each for each in records if each is not None and each.state in (FAILED, WAITING)]

    def handle_call(self, request: Any, caller: Call) -> Any:
        if type(request) is Ensure and is_spec(spec := request.spec):
            if self._has_just_woken():
                return RetryLater()
            if self._refuses_start(request.id, caller):
                return NO_REPLY
            self.perform(self._supervisor.ensure(request.id, spec, caller, request.hops, self.now_ms(), caller.client))
            self.flush_soon()
            return NO_REPLY
        match request:
            case Terminate(str(child_id)):
                if self._has_just_woken():
                    return RetryLater()
                self.perform(self._supervisor.terminate(child_id, caller, self.now_ms()))
            case MailboxBarrier():
                return None
            case _:
                return super().handle_call(request, caller)
        self.flush_soon()
        return NO_REPLY

    def _refuses_start(self, child_id: str, caller: Call) -> bool:
        """Shed load: fail a request that would wait here while too many wait for the store. Return whether it did."""
        scheduler, requests = self._node.scheduler, self._supervisor.requests
        writer = scheduler.node_local.get(STATE_WRITER)
        if writer is None or self._waiting_starts.admit(child_id, writer, self.now_ms()):
            return False
        if requests.whereis(child_id) is not None or requests.node_to_ask(child_id) != scheduler.node:
            return False
        cause = f"too many starts wait for the store ({writer.problem().rstrip('.') or 'it is slow'})"
        report_overload(scheduler, "store_backlog", self._name.removeprefix(PREFIX))
        caller.fail(Overloaded(self._name, None, self._waiting_starts.count, cause))
        return True

    def _is_starting(self, child_id: str) -> bool:
        run = self._supervisor.reconciler.runs.by_id.get(child_id)
        return run is not None and run.phase is RunPhase.STARTING

    def _has_just_woken(self) -> bool:
        """Whether the event loop was blocked, until just now, for so long that peers may consider this node down.

        Requests from before that are stale: they may have been retried elsewhere, and the child terminated or
        requested again. Callers that are still waiting retry.
        """
        lag = self._loop_lag
        return lag is not None and lag.was_blocked(time.monotonic(), self._stale_after_s)

    def on_event(self, event: Any) -> None:
        if type(event) is StartProcess:  # faster than a case
            self.start_process(event)
            return
        match event:
            case StopProcess():
                self._processes.stop(event)
            case StopWhenIdle(run):
                self._processes.stop_when_idle(run)
            case QuorumChanged(has_quorum, count, size):
                text = "has regained the quorum" if has_quorum else "has lost the quorum and is stopping its children"
                log.warning("%s: %s %s: it reaches %d of %d members", self._name, self._me.node, text, count, size)
            case ChildrenTaken(node, count):
                self.moved["taken"] += count
                noun = "child" if count == 1 else "children"
                log.info("%s: failover: starting %d %s of the lost node %s here", self._name, count, noun, node)
                telemetry.emit("zmqcluster.supervisor.taken", **self._place(), lost=node, count=count)
            case ChildrenGiven(counts, why):
                self.moved["given"] += sum(counts.values())
                where = ", ".join(f"{count} to {node}" for node, count in counts.items())
                log.info("%s: %d children have moved, %s: %s", self._name, sum(counts.values()), where, why)
                telemetry.emit("zmqcluster.supervisor.given", **self._place(), counts=counts, why=why)
            case LifeEnded(spec, life_ms):
                with suppress(DecodeError):  # its arguments cannot be read here, so it runs elsewhere
                    if isinstance(name := spec.name, RegistryVia):
                        name.end_life(life_ms)
            case ContinueReconciling():  # the event loop turns between any two steps
                self._loop.call_soon(self._node.scheduler.deliver, self._me, ReconcileStep())
            case ReplicaJoined(replica):
                monitor(replica)
                self._singletons.announce_to(replica)
            case ChildFailed(child_id, reason, is_repeated):
                text = "no node can start it; retrying" if is_repeated else "it exceeded its restart limit"
                if self._revives and not is_repeated:
                    text += " and will start again at the next call"
                log.error("%s: child %r has failed, %s: %r", self._name, child_id, text, reason)
                telemetry.emit("zmqcluster.supervisor.child_failed", name=self._name, child=child_id, reason=reason)

    def _place(self) -> dict[str, str]:
        """The first fields of an event about this replica."""
        return {"node": self._me.node, "scope": self._name.removeprefix(PREFIX)}

    def start_process(self, order: StartProcess) -> None:
        """Start the process of a child on this node. The core learns of a failure through ``SpawnFailed``."""
        is_repeated = self._supervisor.reconciler.take_repetition(order.run)
        if self._max_children is not None and len(self._processes) >= self._max_children:
            send(self._me, SpawnFailed(order.run, (MAX_CHILDREN, self._max_children)))
            return
        pid = self._processes.start(order, is_repeated)
        if pid is not None and (effects := self._supervisor.on_started(order.run, pid, self.now_ms())):
            self.perform(effects)
        if not self._is_flush_due:
            self.flush_soon()  # publishes the child's name, even if its init is still running

    def _is_running(self, number: int) -> bool:
        run = self._supervisor.reconciler.runs.by_number.get(number)
        return run is not None and run.phase is RunPhase.RUNNING

    def _is_to_move(self, number: int) -> bool:
        return self._is_running(number) and self.belongs_elsewhere(self._supervisor.reconciler.runs.by_number[number])

    def belongs_elsewhere(self, run: ChildRun) -> bool:
        """Whether a child that runs here must move once it is idle."""
        return self._supervisor.moves.belongs_elsewhere(run)

    def stop_to_move(self, run: ChildRun) -> list[Effect]:
        """Stop an idle child that belongs elsewhere."""
        return self._supervisor.moves.stop(run)

    def on_info(self, message: Any) -> None:
        match message:
            case Started(pid):
                self._on_started(pid)
            case StatesLoaded():
                for run, started in self._processes.start_loaded():
                    if started is not None and (effects := self._supervisor.on_started(run, started, self.now_ms())):
                        self.perform(effects)
            case Exit(pid, reason):
                self._on_exit(pid, reason)
            case NotStarted(pid, reason):
                self._on_ended(*self._processes.not_started(pid, reason))
            case SpawnFailed(run, reason):
                self._on_ended(run, reason)
            case ShutdownTimeout(run):
                self._processes.on_timeout(run)
            case Departing(run) if self._is_running(run):
                self.perform(self.stop_to_move(self._supervisor.reconciler.runs.by_number[run]))
            case Leave():
                self.perform(self._supervisor.leave(self.now_ms()))
            case Vacate(has_successor=has_successor):
                self.perform(self._supervisor.vacate(self.now_ms(), has_successor=has_successor))
            case RetryFailed(record=record) if not self._has_just_woken():
                self.perform(self._supervisor.reconciler.retry_failed(record, self.now_ms()))
            case ListingChanged(child_id=child_id):
                self.perform(self._supervisor.reconciler.apply_listing(child_id, self.now_ms()))
                self._singletons.announce()
            case ("singletons", Pid() as replica, dict(checksums)):
                self._singletons.on_announcement(replica, checksums)
            case CheckListings():
                self._singletons.check()
            case ReconcileStep():
                self.perform(self._supervisor.continue_reconciling(self.now_ms()))
            case Down(_, replica, reason) if not isinstance(reason, NoConnection):  # else NodeDown follows
                self.perform(self._supervisor.on_replica_down(replica, self.now_ms()))
        self.flush_soon()

    def _send(self, peer: str, inner: Any) -> None:
        """Send ``inner`` at once, or behind a large update or what has found no room: the order of records matters.

        A peer whose session has just ended gets nothing: it would arrive in the next session, before the complete copy
        that starts that session.
        """
        links = self._node.links
        if links is None or peer not in links.up:
            return
        if type(inner) is UpdateAcknowledged:  # it depends on no record of ours, and callers wait for it
            self._send_now(peer, inner)
        elif unsent := self._unsent.get(peer):
            unsent.append(inner)
        elif type(inner) is LargeUpdate or not self._has_room(peer):
            report = Members(self._supervisor.members.report())
            unsent = self._unsent[peer] = UnsentMessages(inner, self._supervisor.table, report)
            start_transfer(self._scheduler, peer, unsent, self._me, partial(self._send_part, peer))
        else:
            self._send_now(peer, inner)

    def _take_message(self, peer: str, inner: Any, now_ms: int) -> None:
        if type(inner) in (TableDigest, CompareTables) and is_transferring(self._scheduler, peer, self._me):
            return  # the tables differ by the records that are on the way; a later digest shows what is left
        super()._take_message(peer, inner, now_ms)

    async def _finish_transfers(self) -> None:
        """Wait while the peers take what is left for them. If they stop, write the rest: it must precede our Down."""
        patience_s = self._node.timing.goodbye_ms / 1000
        while any(unsent and is_transferring(self._scheduler, peer, self._me) for peer, unsent in self._unsent.items()):
            self._part_sent = asyncio.Event()
            try:
                await asyncio.wait_for(self._part_sent.wait(), patience_s)
            except TimeoutError:
                break
        for peer, unsent in list(self._unsent.items()):
            while unsent and is_transferring(self._scheduler, peer, self._me):  # false once that session has ended
                self._send_now(peer, unsent.next_part())
                await asyncio.sleep(0)

    def _send_part(self, peer: str, part: Any) -> None:
        self._send_now(peer, part)
        if self._part_sent is not None:
            self._part_sent.set()

    def on_session_ended(self, peer: str) -> None:
        if (unsent := self._unsent.pop(peer, None)) is not None:
            unsent.cancel()

    def _on_started(self, pid: Pid) -> None:
        run = self._processes.run_of(pid)
        if run is not None:
            self.perform(self._supervisor.on_started(run, pid, self.now_ms()))

    def _on_exit(self, pid: Pid, reason: Any) -> None:
        if is_crash_by_message(reason):  # if the message was waiting at the end of init, Started is still to come
            self._on_started(pid)
        self._on_ended(self._processes.ended(pid), reason)

    def _on_ended(self, run: int | None, reason: Any) -> None:
        if run is not None:
            self.perform(self._supervisor.on_ended(run, reason, self.now_ms()))

    async def terminate(self, reason: Any) -> None:
        """Stop the children, and hand each over to another node as soon as its process has exited."""
        self._processes.flush_names()  # the Flush in the mailbox is dropped
        self.perform(self._supervisor.leave(self.now_ms()))
        while self._supervisor.is_ending:
            await asyncio.sleep(0)
            self.perform(self._supervisor.continue_reconciling(self.now_ms()))
        handled = itertools.count(1)
        while len(self._processes):
            if next(handled) % STEP_ENDS_MAX == 0:  # the other nodes start these children meanwhile
                self.perform(self._supervisor.flush())
                await asyncio.sleep(0)
            try:
                message = await receive(_is_for_shutdown, timeout_s=0)
            except TimeoutError:  # all that have ended so far travel in one message
                self.perform(self._supervisor.flush())
                message = await receive(_is_for_shutdown)
            match message:
                case Call() as asked:
                    asked.reply(RetryLater())
                case Exit(pid, end) | NotStarted(pid, end):
                    self._on_ended(self._processes.ended(pid), end)
                case SpawnFailed(run, end):
                    self._on_ended(run, end)
                case ShutdownTimeout(run):
                    self._processes.on_timeout(run)
        self.perform(self._supervisor.left())
        await self._finish_transfers()
        if is_expected(reason):
            self.remove_core()
            for table in self._supervisor.tables():
                while table:  # to free 100,000 records at once would take 40 ms
                    for _ in range(min(STEP_RECORDS_MAX, len(table))):
                        table.popitem()
                    await asyncio.sleep(0)

    def remove_core(self) -> None:
        super().remove_core()
        current_scheduler().node_local.pop(PROCESSES[self._name.removeprefix(PREFIX)], None)


CHILD_REPORTS = (Exit, ShutdownTimeout, NotStarted, SpawnFailed)
STALE = (Tick, Flush, ReconcileStep, StatesLoaded, Departing, Vacate, PeerMessage, Gossip)  # dropped at the end


def _is_for_shutdown(message: Any) -> bool:
    """Whether ``message`` reports the end of a child, or is a request that another replica will answer.

    Stale messages are received too, and dropped: if they stayed, each ``receive`` would scan the whole mailbox.
    """
    if isinstance(message, Call):
        return isinstance(message.request, Ensure | Terminate | MailboxBarrier)
    return isinstance(message, CHILD_REPORTS + STALE)


# --- joining


class MailboxBarrier(LocalMessage):
    """Request to reply when the messages before this one are handled."""


def begin_join(scope: str, members: SupervisorMembers) -> None:
    """Let a replica hear from its peers before callers on its node may start or terminate a child.

    Call this in the ``init`` of the replica. The join ends with the replica.

        the node has tried the peers that discovery lists ──> each connected peer has answered one call ──> joined

    A peer greets the replica before that answer, and the replica then waits for the peer's records by itself. A peer
    that does not run this supervisor refuses the call, which is an answer too.

    A replica answers its peers while it joins, so nodes that start together do not wait for each other. A request from
    another node waits only for the members that this replica has heard of, because that node has joined before it asks.
    """
    scheduler = current_scheduler()
    if not (_is_connecting() or _peers()):
        return
    members.is_joining = True
    join = scheduler.node_local[JOINS[scope]] = scheduler.loop.create_task(_join(SUPERVISORS.prefix + scope))

    def on_end(_: object) -> None:
        members.is_joining = False
        if scheduler.node_local.get(JOINS[scope]) is join:
            scheduler.node_local.pop(JOINS[scope])

    join.add_done_callback(on_end)
    at_end(current_pid(), begin_join, lambda _: join.cancel())


async def wait_until_joined(scope: str) -> None:
    """Wait until this node's replica has heard from its peers, or the silence timeout has passed since its start."""
    while (join := current_scheduler().node_local.get(JOINS[scope])) is not None:
        await asyncio.wait([join])


def _is_connecting() -> bool:
    driver = current_scheduler().node_local.get(BROADCAST_DRIVER)
    return driver is not None and driver.stopping.is_joining()


def _peers() -> list[str]:
    return [peer for peer in node().connected_nodes() if not node().is_client(peer)]


async def _join(name: str) -> None:
    scheduler, timing = current_scheduler(), node().timing
    deadline_s = scheduler.loop.time() + timing.silence_ms / 1000
    connect_s = max(timing.silence_ms - timing.round_trip_ms, timing.suspect_ms) / 1000  # the rest is for the answers
    await wait_until(lambda: not _is_connecting(), connect_s)

    async def ask(peer: str) -> object:
        await scheduler.call_internal(name, MailboxBarrier(), None, None)  # the replica has greeted the peer by then
        return await scheduler.call_internal((name, peer), (), None, "$get_statistics")

    with Barrier({peer: ask(peer) for peer in _peers()}) as barrier:
        await barrier.wait(deadline_s - scheduler.loop.time())
