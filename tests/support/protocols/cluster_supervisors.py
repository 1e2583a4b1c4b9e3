"""Replicas of a cluster supervisor without processes: make one, and read its effects."""

from __future__ import annotations

from typing import Any

from zmqcluster.cluster.supervisor.protocol.child_record import RUNNING, ChildRecord, ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.child_requests import StartProcess
from zmqcluster.cluster.supervisor.protocol.child_updates import LargeUpdate
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ContinueReconciling,
    Members,
    StopProcess,
    SupervisorHello,
    UpdateAcknowledged,
)
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, Respond, Send

A, B, C = "a@host", "b@host", "c@host"
SPEC = ReplicatedChildSpec("tests:Worker")
BOOM = Crashed("ValueError", "boom")


class Pinned:
    """Placement strategy that chooses the first of ``order`` that is a member."""

    def __init__(self, *order: str) -> None:
        self.order = order

    def choose(self, child_id: str, members: tuple[str, ...]) -> str:
        return next(node for node in self.order if node in members)


def replica(node: str, start: int = 1) -> Pid:
    return Pid(node, start, 0)


def process(node: str, number: int = 1) -> Pid:
    return Pid(node, 1, number)


def record(
    child_id: str, owner: Pid, *, created_ms: int = 1, generation: int = 1, version: int = 1, **other: Any
) -> ChildRecord:
    defaults: dict[str, Any] = {"ended": 0, "state": RUNNING, "pid": process(owner.node), "spec": SPEC}
    return ChildRecord(
        id=child_id, created_ms=created_ms, generation=generation, owner=owner, version=version, **{**defaults, **other}
    )


def alone(node: str = A, *order: str) -> ReplicatedSupervisor:
    return ReplicatedSupervisor(replica(node), Pinned(*(order or (A, B, C))))


def hello(node: str, *reaches: str, start: int = 1) -> SupervisorHello:
    members = tuple(replica(each) for each in reaches)
    return SupervisorHello(replica(node, start), members, [0] * 64)


def among(*peers: str, node: str = A, order: tuple[str, ...] = (A, B, C), placement=None) -> ReplicatedSupervisor:
    """Return a replica that has the members ``peers``, which all reach each other."""
    core = alone(node, *order) if placement is None else ReplicatedSupervisor(replica(node), placement)
    for peer in peers:
        core.on_node_up(peer, 0)
        core.on_message(peer, hello(peer, node, *peers), 0)
        core.on_message(peer, Members(tuple(map(replica, (node, *peers)))), 0)
    return core


def starts(effects: list[Effect]) -> list[StartProcess]:
    return [effect.event for effect in effects if isinstance(effect, Emit) and isinstance(effect.event, StartProcess)]


def stops(effects: list[Effect]) -> list[StopProcess]:
    return [effect.event for effect in effects if isinstance(effect, Emit) and isinstance(effect.event, StopProcess)]


def replies(effects: list[Effect]) -> list[tuple[Any, Any]]:
    return [(effect.ref, effect.value) for effect in effects if isinstance(effect, Respond)]


def sent(effects: list[Effect], kind: type) -> list[tuple[str, Any]]:
    """Return the messages of this class, by peer. Those of a large update are made here, as their driver does."""
    messages: list[tuple[str, Any]] = []
    for effect in effects:
        if isinstance(effect, Send) and isinstance(effect.message, LargeUpdate):
            while effect.message:
                messages.append((effect.peer, effect.message.next_part()))
        elif isinstance(effect, Send):
            messages.append((effect.peer, effect.message))
    return [(peer, message) for peer, message in messages if isinstance(message, kind)]


def run_child(
    core: ReplicatedSupervisor, child_id: str = "x", spec: ReplicatedChildSpec = SPEC, now_ms: int = 1
) -> int:
    """Start ``child_id`` here and let all members acknowledge it; return the number of its run."""
    run = starts(core.ensure(child_id, spec, "ref", 0, now_ms))[0].run
    core.on_started(run, process(core.me.node, run), now_ms)
    core.flush()
    for peer in core.members.peers:
        core.on_message(peer, UpdateAcknowledged(1_000), now_ms)
    return run


def lose(core: ReplicatedSupervisor, node: str, *survivors: str, now_ms: int = 10) -> list[Effect]:
    """Let ``node`` be lost for this replica and all survivors."""
    effects = core.on_node_down(node, now_ms)
    for peer in survivors:
        effects += core.on_message(peer, Members(tuple(replica(each) for each in (A, *survivors))), now_ms)
    return effects


def all_steps(core: ReplicatedSupervisor, effects: list[Effect], now_ms: int = 10) -> list[Effect]:
    """Let ``core`` reconcile all children, as its driver does; return ``effects`` and those that follow."""
    while (more := Emit(ContinueReconciling())) in effects:
        effects.remove(more)
        effects = [*effects, *core.continue_reconciling(now_ms)]
    return effects
