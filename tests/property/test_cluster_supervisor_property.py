"""Cluster supervisor under faults: laws of the record table, and a model of the processes that run after the heal."""

import random
from collections.abc import Iterator
from copy import replace
from functools import partial
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.support.protocols.core_network import CoreNetwork
from zmqcluster.cluster.supervisor.protocol import replicated_supervisor
from zmqcluster.cluster.supervisor.protocol.child_reconciler import STEP_CHILDREN_MAX, STEP_ENDS_MAX, ChildReconciler
from zmqcluster.cluster.supervisor.protocol.child_record import (
    FAILED,
    RUNNING,
    STARTING,
    TERMINATED,
    WAITING,
    ChildRecord,
    ReplicatedChildSpec,
    merge,
    supersedes,
)
from zmqcluster.cluster.supervisor.protocol.child_requests import ChildFound, StartProcess
from zmqcluster.cluster.supervisor.protocol.child_updates import UpdateSender
from zmqcluster.cluster.supervisor.protocol.hosted_children import HostedChildren
from zmqcluster.cluster.supervisor.protocol.placement import LeastLoaded, Uniform
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import DIGEST_MS, ReplicatedSupervisor
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import (
    ChildFailed,
    ChildrenGiven,
    ChildrenTaken,
    ChildTerminated,
    ContinueReconciling,
    LifeEnded,
    Redirect,
    RetryLater,
    StopProcess,
)
from zmqcluster.exits import Crashed
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Emit, ReplicaJoined, Respond
from zmqcluster.network.protocol.restart_policy import PAUSE_MS_MAX

REPORTS = (ReplicaJoined, ChildFailed, ChildrenGiven, ChildrenTaken, LifeEnded)  # events that start or end no process
NODES = ("a@h", "b@h", "c@h", "d@h")
SPEC = ReplicatedChildSpec("tests:Worker")
LEAVE_MS_MAX = 50  # a process ends within 30
JOINED_MS = 200  # all nodes are connected
MEET_MS = 300  # the same after a heal; less than a digest takes

# --- laws

OWNERS = [Pid(node, incarnation, 0) for node in NODES[:2] for incarnation in (1, 2)]


def records(ended: st.SearchStrategy[int]) -> st.SearchStrategy[ChildRecord]:
    return st.builds(
        ChildRecord,
        id=st.sampled_from(["x", "y", "z"]),
        created_ms=st.integers(1, 4),
        ended=ended,
        generation=st.integers(1, 3),
        owner=st.sampled_from(OWNERS),
        version=st.integers(0, 2),
        state=st.sampled_from([STARTING, RUNNING, FAILED]),
        pid=st.none(),
        spec=st.just(SPEC),
    ).map(lambda record: replace(record, state=TERMINATED, spec=None) if record.has_ended else record)


running = records(st.just(0))
some = records(st.integers(0, 3))


def one_writer(children: list[ChildRecord]) -> list[ChildRecord]:
    """Drop records that contradict an earlier one: a replica writes each version of its generation once."""
    seen: dict[Any, ChildRecord] = {}
    for child in children:
        seen.setdefault((child.id, child.created_ms, child.generation, child.owner, child.version), child)
    return list(seen.values())


def table_of(children: list[ChildRecord]) -> ReplicatedTable:
    table = ReplicatedTable()
    for child in children:
        table.merge(child, 0)
    return table


def living(table: ReplicatedTable) -> dict[str, ChildRecord]:
    return {child.id: child for child in table.children.values() if not child.has_ended}


@given(children=st.lists(running, max_size=20).map(one_writer), order=st.randoms(use_true_random=False))
def test_table_when_records_come_in_any_order_and_number_then_equal(children: Any, order: Any) -> None:
    again = children + order.sample(children, len(children) // 2)
    order.shuffle(again)

    one, other = table_of(children), table_of(again)

    assert one.children == other.children
    assert (one.buckets, one.digest()) == (other.buckets, other.digest())


@given(pair=st.lists(some, min_size=2, max_size=2).map(lambda pair: [replace(record, id="x") for record in pair]))
def test_merge_when_records_are_swapped_or_repeated_then_the_result_is_equal(pair: list[ChildRecord]) -> None:
    if len(one_writer(pair)) < 2:
        return
    one, other = pair

    result = merge(one, other)

    assert result.has_ended == merge(other, one).has_ended
    assert result.has_ended or result == merge(other, one)
    assert merge(result, one) is merge(result, other) is result
    assert result.ended == max(one.ended, other.ended)


@given(
    children=st.lists(running, min_size=3, max_size=3).map(
        lambda records: [replace(record, id="x") for record in records]
    )
)
def test_supersedes_when_records_differ_then_it_is_a_strict_order(children: list[ChildRecord]) -> None:
    a, b, c = children

    assert not supersedes(a, a)
    assert not (supersedes(a, b) and supersedes(b, a))
    if supersedes(a, b) and supersedes(b, c):
        assert supersedes(a, c)


@given(children=st.lists(some, max_size=24), cut=st.integers(0, 24))
def test_buckets_when_tables_exchange_their_differences_then_equal(children: Any, cut: int) -> None:
    both = one_writer(children)
    one, other = table_of(both[:cut]), table_of(both[cut:])

    to_other, to_one = one.differing_records(other.buckets), other.differing_records(one.buckets)
    for table, news in ((other, to_other), (one, to_one)):
        for child in news:
            table.merge(child, 0)

    assert one.buckets == other.buckets
    assert living(one) == living(other)


# --- the model


@pytest.fixture(autouse=True, scope="module")
def small_steps() -> Iterator[None]:
    """Let much happen between the steps in which a replica reconciles its children, or ends them all."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("zmqcluster.cluster.supervisor.protocol.child_reconciler.STEP_CHILDREN_MAX", 2)
        patch.setattr("zmqcluster.cluster.supervisor.protocol.child_reconciler.STEP_ENDS_MAX", 2)
        yield


class Client:
    """Asks one node after another, as the handle ``ClusterSupervisor`` does."""

    def __init__(self, world: World, verb: str, child_id: str, node: str) -> None:
        self.world, self.verb, self.child_id, self.home = world, verb, child_id, node
        self.answer: Any = None
        self.ask(node, 0)

    def ask(self, node: str, hops: int) -> None:
        core = self.world.network.cores.get(node)
        if core is None:
            return
        now_ms, ref = self.world.network.now_ms, (self, hops)
        if self.verb == "ensure":
            self.world.perform(node, core.ensure(self.child_id, SPEC, ref, hops, now_ms))
        else:
            self.world.perform(node, core.terminate(self.child_id, ref, now_ms))

    def on_answer(self, node: str, hops: int, answer: Any) -> None:
        match answer:
            case Redirect(target) if self.world.reaches(node, target):
                self.world.network.at(3, partial(self.ask, target, hops + 1))
            case Redirect() | RetryLater():
                self.world.network.at(20, partial(self.ask, self.home, 0))
            case _:
                self.answer = answer


class World:
    """One replica per node, the processes that run for them, and the checks."""

    def __init__(self, seed: int, ids: int = 12) -> None:
        chance = random.Random(seed)
        placement = chance.choice([Uniform(), Uniform(), LeastLoaded()])
        core = partial(ReplicatedSupervisor, placement=placement, redistributes=chance.random() < 0.3)
        self.network = CoreNetwork(NODES, core, seed)
        self.broken: set[str] = set()  # nodes on which no child starts; never iterated
        self.network.on_effect = self.on_effect
        self.random = self.network.random
        self.ids = [f"DON-{number}" for number in range(ids)]
        self.processes: dict[str, dict[int, tuple[str, Pid | None]]] = {}  # by node, by run: id and pid
        self.process_count = 0
        self.has_faults = False
        self.ensured: dict[str, int] = {}  # by child that a caller was told of, its life
        self.ended: dict[str, int] = {}  # by child whose end a caller was told of, until when
        for node in NODES:
            self.start(node)

    def start(self, node: str) -> None:
        self.processes[node] = {}
        self.network.start(node)

    def running(self) -> list[str]:
        return sorted(self.network.cores)

    def reaches(self, node: str, target: str) -> bool:
        return target in self.network.cores and (min(node, target), max(node, target)) not in self.network.cuts

    def perform(self, node: str, effects: list[Effect]) -> None:
        self.network.perform(node, effects)
        self.network.perform(node, self.network.cores[node].flush())

    # --- the driver

    def on_effect(self, node: str, effect: Effect) -> None:
        match effect:
            case Emit(StartProcess(run, child_id)):
                assert child_id not in [known for known, _ in self.processes[node].values()], "two on one node"
                self.processes[node][run] = (child_id, None)
                self.later(node, self.start_process, run)
            case Emit(StopProcess(run, reason)):
                self.later(node, self.end_process, run, reason)
            case Emit(ContinueReconciling()):
                self.later(node, self.continue_reconciling)
            case Respond((client, hops), value):
                self.on_reply(node, client, value)
                client.on_answer(node, hops, value)
            case _:
                assert isinstance(effect, Emit) and isinstance(effect.event, REPORTS)

    def later(self, node: str, event: Any, *args: Any) -> None:
        core = self.network.cores[node]
        self.network.at(self.random.randint(1, 30), partial(self.if_alive, node, core, event, *args))

    def if_alive(self, node: str, core: ReplicatedSupervisor, event: Any, *args: Any) -> None:
        if self.network.cores.get(node) is core:
            event(node, *args)

    def start_process(self, node: str, run: int) -> None:
        if node in self.broken:
            self.end_process(node, run, Crashed("OSError", "no such device"))
        elif run in self.processes[node]:
            self.process_count += 1
            core = self.network.cores[node]
            pid = Pid(node, core.me.incarnation, self.process_count)
            self.processes[node][run] = (self.processes[node][run][0], pid)
            self.perform(node, core.on_started(run, pid, self.network.now_ms))

    def end_process(self, node: str, run: int, reason: Any) -> None:
        if self.processes[node].pop(run, None) is not None:
            self.perform(node, self.network.cores[node].on_ended(run, reason, self.network.now_ms))

    def continue_reconciling(self, node: str) -> None:
        self.perform(node, self.network.cores[node].continue_reconciling(self.network.now_ms))

    def on_reply(self, node: str, client: Client, value: Any) -> None:
        record = self.network.cores[node].table.children.get(client.child_id)
        if isinstance(value, ChildFound):
            assert record is not None
            self.check_known_to_another(node, record)
            self.ensured[record.id] = max(record.created_ms, self.ensured.get(record.id, 0))
        if isinstance(value, ChildTerminated):
            assert record is not None
            self.ended[record.id] = max(record.ended, self.ended.get(record.id, 0))

    def check_known_to_another(self, node: str, record: ChildRecord) -> None:
        others = [core for name, core in self.network.cores.items() if name != node]
        if self.network.now_ms > JOINED_MS and not self.has_faults:
            assert any(record.id in core.table.children for core in others), f"only {node} knows of {record.id}"

    # --- steps

    def ensure(self) -> None:
        for _ in range(3):
            Client(self, "ensure", self.random.choice(self.ids), self.random.choice(self.running()))

    def terminate(self) -> None:
        Client(self, "terminate", self.random.choice(self.ids[-4:]), self.random.choice(self.running()))

    def crash_child(self) -> None:
        node = self.random.choice(self.running())
        runs = sorted(self.processes[node])
        if runs:
            self.end_process(node, self.random.choice(runs), Crashed("ValueError", "boom"))

    def cut(self) -> None:
        self.has_faults = True
        some = self.random.sample(NODES, self.random.randint(1, len(NODES) - 1))
        self.network.cut(some, [node for node in NODES if node not in some])

    def bridge(self) -> None:
        self.has_faults = True
        a, b = self.random.sample(NODES, 2)
        self.network.cut([a], [b])

    def heal(self) -> None:
        self.network.heal()

    def crash(self) -> None:
        if len(self.running()) > 1:
            node = self.random.choice(self.running())
            self.has_faults = True
            self.network.crash(node)
            self.processes[node] = {}
            self.forget_lost()

    def leave(self) -> None:
        """Stop a node in order: each child starts elsewhere when it has ended here."""
        if len(self.running()) <= 2:
            return
        node = self.random.choice(self.running())
        core, self.has_faults = self.network.cores[node], True
        self.perform(node, core.leave(self.network.now_ms))
        while core.is_ending:
            self.network.run(1)
        self.network.run(LEAVE_MS_MAX)
        assert not self.processes[node], "a child runs on a node that has stopped"
        self.perform(node, core.left())
        self.network.run(self.random.choice((0, 1, 20)))
        self.network.crash(node)
        self.forget_lost()

    def break_host(self) -> None:
        self.broken.add(self.random.choice(NODES))

    def repair(self) -> None:
        self.broken.clear()

    def restart(self) -> None:
        for node in NODES:
            if node not in self.network.cores:
                self.start(node)

    def wait(self) -> None:
        self.network.run(self.random.choice((1, 5, 30, 200, 1_000)))

    def forget_lost(self) -> None:
        """Expect nothing of the children that only the crashed node knew."""
        tables = [core.table.children for core in self.network.cores.values()]
        for child_id in list(self.ended):
            if not any(child_id in table and table[child_id].ended >= self.ended[child_id] for table in tables):
                del self.ended[child_id]
                self.ensured.pop(child_id, None)
        for child_id in list(self.ensured):
            if not any(child_id in table for table in tables):
                del self.ensured[child_id]

    # --- the end of a run

    def settle(self) -> None:
        self.heal()
        self.repair()
        if self.random.random() < 0.5:  # in the other half the crashed nodes stay away
            self.restart()
        self.network.run(MEET_MS)
        self.check_the_ended()
        self.network.run(6 * DIGEST_MS)
        self.network.loss = 0.0
        self.network.run(4 * DIGEST_MS)
        for _ in range(PAUSE_MS_MAX // 1_000 + 1):
            if self.is_settled():
                break
            self.network.run(1_000)
        self.network.run(4 * DIGEST_MS)

    def is_settled(self) -> bool:
        """Whether no child waits for its next start, after it has failed to start everywhere."""
        children = [child for core in self.network.cores.values() for child in living(core.table).values()]
        return not any(child.state in (STARTING, WAITING) for child in children)

    def check_the_ended(self) -> None:
        """Check that no node takes an ended child for alive, as soon as all are connected and before any digest."""
        tables = [self.network.cores[node].table.children for node in self.running()]
        for child_id in self.ids:
            records = [table[child_id] for table in tables if child_id in table]
            until = max((record.ended for record in records), default=0)
            assert all(record.has_ended or record.created_ms > until for record in records), (
                f"{child_id} shows again: {records}"
            )

    def check(self) -> None:
        cores = [self.network.cores[node] for node in self.running()]
        tables = [living(core.table) for core in cores]
        assert all(table == tables[0] for table in tables), "tables differ"
        processes = sorted(process for node in self.running() for process in self.processes[node].values())
        expected = sorted((child.id, child.pid) for child in tables[0].values() if child.state != FAILED)
        assert processes == expected, "not one process per child"
        assert all(self.network.cores[child.owner.node].me == child.owner for child in tables[0].values())
        for child_id in sorted(self.ensured):
            # The last ids may be terminated on one side of a cut and ensured on the other: either may be the last.
            if child_id not in self.ids[-4:]:
                assert child_id in tables[0], f"{child_id} is lost"
        for child_id, life in sorted(self.ended.items()):
            assert child_id not in tables[0] or tables[0][child_id].created_ms > life, f"{child_id} came back"


OFTEN = ("ensure", "ensure", "ensure", "wait", "wait", "wait")
STEPS = (
    *OFTEN,
    "terminate",
    "crash_child",
    "cut",
    "bridge",
    "heal",
    "crash",
    "restart",
    "leave",
    "break_host",
    "repair",
)
SUPERSEDED_WHILE_STARTING = """
    ensure wait cut wait ensure bridge leave wait wait wait ensure ensure cut restart wait ensure ensure wait ensure cut
"""
ENSURED_BEFORE_ITS_END_IS_RECONCILED = """
    ensure wait ensure leave wait restart cut ensure wait terminate bridge ensure crash ensure ensure terminate ensure
    bridge cut ensure terminate terminate wait restart ensure crash_child ensure repair wait restart restart bridge cut
"""
SUPERSEDED_BY_A_LIFE_THAT_ENDS_BEFORE_IT_IS_RECONCILED = """
    ensure wait wait terminate ensure bridge break_host bridge repair ensure wait break_host crash_child bridge crash
    terminate break_host cut ensure ensure wait ensure crash_child cut ensure crash
"""
ENDED_BY_A_NODE_THAT_LEAVES_BEFORE_IT_MEETS_ALL = """
    crash_child ensure wait ensure leave ensure leave cut wait wait ensure wait ensure cut wait heal restart crash_child
    wait terminate ensure leave crash
"""
ENDED_BY_A_NODE_THAT_LEAVES_BEHIND_A_CUT = """
    crash ensure restart bridge bridge wait ensure cut heal wait break_host wait ensure crash_child terminate ensure
    bridge leave heal leave
"""


def run_and_check(seed: int, steps: list[str]) -> None:
    world = World(seed)
    for step in steps:
        getattr(world, step)()
    world.settle()
    world.check()


@settings(max_examples=150)
@given(seed=st.integers(0, 2**32), steps=st.lists(st.sampled_from(STEPS), max_size=40))
@example(seed=9, steps=SUPERSEDED_WHILE_STARTING.split())
@example(seed=2008319, steps=ENSURED_BEFORE_ITS_END_IS_RECONCILED.split())
@example(seed=1020903, steps=SUPERSEDED_BY_A_LIFE_THAT_ENDS_BEFORE_IT_IS_RECONCILED.split())
def test_children_when_the_network_fails_and_heals_then_each_runs_once(seed: int, steps: list[str]) -> None:
    run_and_check(seed, steps)


@pytest.mark.parametrize(
    ("seed", "steps"),
    [(1002533, ENDED_BY_A_NODE_THAT_LEAVES_BEFORE_IT_MEETS_ALL), (1003802, ENDED_BY_A_NODE_THAT_LEAVES_BEHIND_A_CUT)],
    ids=["before it meets all", "behind a cut"],
)
def test_end_when_its_node_leaves_and_has_not_told_all_then_all_learn_it(
    monkeypatch: pytest.MonkeyPatch, seed: int, steps: str
) -> None:
    """These examples need steps of the usual size."""
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.child_reconciler.STEP_CHILDREN_MAX", STEP_CHILDREN_MAX)
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.child_reconciler.STEP_ENDS_MAX", STEP_ENDS_MAX)

    run_and_check(seed, steps.split())


def test_children_when_one_seed_runs_twice_then_it_runs_the_same() -> None:
    def trace(seed: int) -> list[str]:
        world, lines = World(seed), []
        for _ in range(40):
            getattr(world, world.random.choice(STEPS))()
            lines.append(f"{world.network.now_ms} {world.processes}")
        return lines

    assert trace(3) == trace(3)


# --- the model fails on planted bugs


def fails_with(monkeypatch: Any, owner: object, name: str, replacement: Any) -> bool:
    """Whether some seed of the model fails once ``owner.name`` is replaced."""
    monkeypatch.setattr(owner, name, replacement)
    for seed in range(80):
        world = World(seed)
        try:
            for _ in range(40):
                getattr(world, world.random.choice(STEPS))()
            world.settle()
            world.check()
        except AssertionError:
            return True
    return False


@pytest.mark.always
def test_model_when_a_duplicate_is_not_stopped_then_it_fails(monkeypatch: Any) -> None:
    assert fails_with(monkeypatch, HostedChildren, "stop", lambda self, run, reason: [])


@pytest.mark.always
def test_model_when_no_node_takes_over_then_it_fails(monkeypatch: Any) -> None:
    assert fails_with(monkeypatch, ChildReconciler, "_take_over", lambda self, child, now_ms: [])


@pytest.mark.always
def test_model_when_replies_do_not_wait_for_another_member_then_it_fails(monkeypatch: Any) -> None:
    flush = UpdateSender.flush

    def reply_at_once(self: UpdateSender, peers: tuple[str, ...]) -> list[Effect]:
        return [*flush(self, peers), *self.on_acknowledged(1_000_000)]

    monkeypatch.setattr(UpdateSender, "flush", reply_at_once)
    world = World(1)
    world.network.run(JOINED_MS + 1)

    with pytest.raises(AssertionError, match=r"only .* knows of"):
        for _ in range(10):
            world.ensure()
            world.network.run(50)


@pytest.mark.always
def test_model_when_nothing_is_compared_at_node_up_then_it_fails(monkeypatch: Any) -> None:
    class NeverDiffers(ReplicatedTable):  # a compiled class cannot be patched
        def differing_records(self, buckets: list[int]) -> list[ChildRecord]:
            return []

    assert fails_with(monkeypatch, replicated_supervisor, "ReplicatedTable", NeverDiffers)
