"""ClusterSupervisor on complete nodes in virtual time."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.running import run
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.replica import PeerMessage, Replica, running_replica
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.supervisor.make_spec import make_spec
from zmqcluster.cluster.supervisor.protocol.caller_requests import HOPS_MAX, CallerRequests
from zmqcluster.cluster.supervisor.protocol.child_requests import Ensure
from zmqcluster.cluster.supervisor.protocol.child_restarts import CONFLICT_MS_MAX, FIRST_CONFLICT_MS_MAX
from zmqcluster.cluster.supervisor.protocol.placement import ChildId
from zmqcluster.cluster.supervisor.protocol.replicated_supervisor import DIGEST_MS
from zmqcluster.cluster.supervisor.protocol.supervisor_messages import ChildrenUpdate, CompareTables, Members
from zmqcluster.cluster.supervisor.server import SupervisorServer, Terminate
from zmqcluster.core import Exit, Ignore, call
from zmqcluster.errors import (
    CallTimeout,
    ConfigError,
    EncodeError,
    NoProcessError,
    RestartsExceeded,
    ServerExited,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Crashed, Kill, NameConflict, Shutdown
from zmqcluster.ids import Pid
from zmqcluster.otp.backoff import Backoff
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, receive, trap_exits, whereis
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

names = ClusterRegistry("test.names")
workers = ClusterSupervisor("test.workers")
SERVER = "zmqcluster.supervisor:test.workers"
PUSH_MS = 30


class Worker(GenServer):
    """Returns its id, and fails on request."""

    def init(self, worker_id: str, problem: str = "", wait_s: float = 0.0) -> Any:
        self.worker_id = worker_id
        if problem == "ignore":
            return Ignore()
        if problem:
            raise ValueError(problem)
        return asyncio.sleep(wait_s) if wait_s else None

    @call
    def whoami(self) -> str:
        """Return the id."""
        return self.worker_id

    @call
    def fail(self) -> None:
        """Crash."""
        raise ValueError("on request")


class Stubborn(GenServer):
    """Ignores exit signals."""

    def init(self) -> None:
        trap_exits(True)

    async def terminate(self, reason: Any) -> None:
        """Never return."""
        await receive(match=lambda _: False)


class Survivor(GenServer):
    """Keeps running when it has lost its name."""

    def init(self) -> None:
        trap_exits(True)
        self.exits: list[Exit] = []

    def handle_info(self, message: Exit) -> None:
        self.exits.append(message)

    @call
    def conflicts_count(self) -> int:
        return sum(isinstance(each.reason, NameConflict) for each in self.exits)


async def main() -> None:
    await Supervisor.start_link([names, workers])
    await receive(match=lambda _: False)


async def hold_name(key: str) -> None:
    await names.register(key)
    await receive(match=lambda _: False)


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(1, 3, conditions=Conditions(gossip_loss=0.0)) as simulation:  # so that PUSH_MS is enough
        start_all(simulation)
        yield simulation


def start_all(cluster: Simulation) -> None:
    for name in cluster.names:
        cluster.start(name, main)
    cluster.eventually(lambda: is_complete(cluster), 5_000)


def is_complete(cluster: Simulation) -> bool:
    """Whether all replicas run and know each other."""
    return all(
        SERVER in cluster.node(name).scheduler.node_local
        and len(cluster.at(name, workers.members)) == len(cluster.names)
        for name in cluster.running
    )


def ensured(cluster: Simulation, name: str, *ids: str, **options: Any) -> list[Worker]:
    async def ensure() -> list[Worker]:
        return [
            await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id), **options)
            for worker_id in ids
        ]

    return cluster.run_on(name, ensure)


def processes(cluster: Simulation) -> Counter[str]:
    """Count the live workers of each id in the process tables."""
    servers = [
        scheduler.server_of(pid)
        for scheduler in (cluster.node(name).scheduler for name in cluster.running)
        for pid in scheduler.pids()
    ]
    return Counter(server.worker_id for server in servers if isinstance(server, Worker))


def views(cluster: Simulation) -> list[Any]:
    return [cluster.at(name, workers.which_children) for name in cluster.running]


def id_on(cluster: Simulation, name: str, *taken: str) -> str:
    """Return an id that the distribution places on this node."""
    members = tuple(cluster.at(name, workers.members))
    ids = (f"w{number}" for number in range(1_000))
    place = workers.distribution.choose
    return next(i for i in ids if i not in taken and place(i, members) == cluster.full_name(name))


# --- ensure


def test_ensure_when_called_on_every_node_then_one_process_runs_and_all_reach_it(cluster: Simulation) -> None:
    ids = [f"w{number}" for number in range(30)]

    for name in cluster.names:
        handles = ensured(cluster, name, *ids)
    cluster.run_ms(PUSH_MS)

    async def use() -> list[str]:
        return [await handle.whoami() for handle in handles]

    assert processes(cluster) == Counter(ids)
    assert [cluster.run_on(name, use) for name in cluster.names] == [ids] * 3
    assert views(cluster) == [views(cluster)[0]] * 3
    assert {state for _, _, state in views(cluster)[0]} == {"running"}
    assert {node for _, node, _ in views(cluster)[0]} == {cluster.full_name(name) for name in cluster.names}
    assert cluster.at("a", workers.count) == 30


def test_ensure_without_a_name_then_the_handle_has_the_pid(cluster: Simulation) -> None:
    async def use() -> tuple[str, Pid, Pid | None]:
        worker = await workers.ensure("w1", Worker, "w1")
        return await worker.whoami(), worker.pid, workers.where("w1")

    who, pid, where = cluster.run_on("a", use)

    assert (who, pid) == ("w1", where)


def test_ensure_when_the_id_is_of_a_subclass_of_str_then_as_a_plain_one(cluster: Simulation) -> None:
    async def ensure_and_end() -> tuple[Any, bool]:
        child_id = ChildId.of("w1", None)  # as a placement strategy gets it
        await workers.ensure(child_id, Worker, "w1")
        return workers.where("w1"), await workers.terminate(child_id)

    for node in cluster.names:
        pid, has_ended = cluster.run_on(node, ensure_and_end)
        assert (type(pid), has_ended) == (Pid, True)


@pytest.mark.parametrize("has_ended", [False, True], ids=["new child", "only the end of its last life is known"])
def test_ensure_when_all_gossip_is_lost_then_the_name_resolves(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch, has_ended: bool
) -> None:
    worker_id = id_on(cluster, "c")
    cluster.weather(gossip_loss=1.0)
    monkeypatch.setattr(CallerRequests, "has_ended", lambda self, child_id: has_ended)

    async def use() -> str:
        async with asyncio.timeout(PUSH_MS / 1000):
            worker = await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id))
            return await worker.whoami()

    assert cluster.run_on("a", use) == worker_id


def test_ensure_when_called_many_times_at_once_on_all_nodes_then_one_process_starts(cluster: Simulation) -> None:
    pids: list[Pid] = []

    async def ask() -> None:
        pids.append((await workers.ensure("w1", Worker, "w1")).pid)

    for name in cluster.names:
        for _ in range(5):
            cluster.node(name).scheduler.spawn(ask())
    cluster.eventually(lambda: len(pids) == 15, 5_000)

    assert len(set(pids)) == 1


def test_ensure_when_the_first_init_fails_then_start_failed_and_it_can_be_repeated(cluster: Simulation) -> None:
    async def refused(problem: str) -> Any:
        with pytest.raises(StartFailed) as failed:
            await workers.ensure("w1", Worker, "w1", problem)
        return failed.value.reason

    for name in cluster.names:
        reason = cluster.run_on(name, lambda: refused("no database"))
        assert (reason.kind, reason.text) == ("ValueError", "no database")
    assert cluster.run_on("a", lambda: refused("ignore")) == "ignore"
    assert cluster.at("a", workers.count) == 0
    ensured(cluster, "a", "w1")
    assert processes(cluster) == {"w1": 1}


def test_ensure_when_another_process_has_the_name_then_start_failed(cluster: Simulation) -> None:
    holder = cluster.spawn("b", hold_name, "w1")
    cluster.run_ms(PUSH_MS)

    with pytest.raises(StartFailed) as failed:
        ensured(cluster, "a", "w1")
    assert failed.value.reason == NameConflict("w1", None, names.scope, holder)


def start_slowly(cluster: Simulation, name: str) -> str:
    """Let the node begin a child whose init takes three seconds, and which it would not be chosen for."""
    worker_id = id_on(cluster, "b")
    spec = make_spec(worker_id, Worker, (worker_id, "", 3.0), None, names.via(worker_id), "permanent", 5.0, 3, 5.0)

    async def begin() -> None:
        await call(SERVER, Ensure(worker_id, spec, HOPS_MAX), timeout_s=None)

    cluster.spawn(name, begin)
    cluster.run_ms(PUSH_MS)
    return worker_id


def test_ensure_waits_for_a_named_child_that_is_in_its_init_elsewhere(cluster: Simulation) -> None:
    worker_id = start_slowly(cluster, "a")

    ensured(cluster, "c", worker_id)

    assert processes(cluster) == {worker_id: 1}
    assert cluster.at("c", lambda: workers.where(worker_id)).node == cluster.full_name("a")


def test_ensure_waits_when_only_other_members_reach_the_node_with_the_name(cluster: Simulation) -> None:
    cluster.cut("a", "c")
    cluster.eventually(lambda: len(cluster.at("c", workers.members)) == 2, 60_000)
    worker_id = start_slowly(cluster, "a")

    cluster.run_on("c", lambda: workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id), timeout_s=30))

    assert processes(cluster) == {worker_id: 1}


def test_ensure_on_a_paused_node_starts_the_child_if_the_name_s_node_is_lost(cluster: Simulation) -> None:
    worker_id = start_slowly(cluster, "a")
    handles = []

    async def ensure() -> None:
        handles.append(await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id), timeout_s=30))

    cluster.spawn("b", ensure)
    cluster.run_ms(PUSH_MS)
    cluster.block("b")
    cluster.run_ms(1_000)
    cluster.crash("a")
    cluster.run_ms(1_000)
    cluster.resume("b")

    cluster.eventually(lambda: handles, 10_000)
    assert processes(cluster) == {worker_id: 1}


def test_ensure_paused_past_its_timeout_does_not_take_a_conflict_for_certain(
    cluster: Simulation,
) -> None:
    worker_id = start_slowly(cluster, "a")
    errors = []

    async def ensure() -> None:
        try:
            await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id), timeout_s=2)
        except (CallTimeout, StartFailed) as error:
            errors.append(type(error))

    cluster.spawn("c", ensure)
    cluster.run_ms(FIRST_CONFLICT_MS_MAX - PUSH_MS)  # the answer is the first that it sees when it wakes
    cluster.block("c")
    cluster.run_ms(1_500)
    cluster.resume("c")

    cluster.eventually(lambda: errors, 1_000)
    assert errors == [CallTimeout]


@pytest.mark.parametrize("is_cut", [False, True])
def test_ensure_when_a_node_without_the_supervisor_has_the_name_then_start_failed(is_cut: bool) -> None:
    async def hold() -> None:
        await Supervisor.start_link([names])
        await hold_name("w1")

    with Simulation(1, 3) as cluster:
        if is_cut:
            cluster.cut("a", "c")
        for name, program in zip("abc", (hold, main, main), strict=True):
            cluster.start(name, program)
        cluster.run_ms(5_000)
        worker_id = id_on(cluster, "b")

        with pytest.raises(StartFailed, match="NameConflict"):
            cluster.run_on("c", lambda: workers.ensure(worker_id, Worker, worker_id, name=names.via("w1")))


def test_child_that_outlives_a_name_conflict_regains_the_name_of_a_lost_winner(cluster: Simulation) -> None:
    cluster.cut("a", "bc")
    cluster.eventually(lambda: len(cluster.at("b", workers.members)) == 2, 60_000)
    worker_id = start_slowly(cluster, "a")
    name = names.via(worker_id)
    cluster.run_on("b", lambda: workers.ensure(worker_id, Survivor, name=name))
    survivor = cluster.at("b", name.whereis)
    cluster.heal()
    cluster.eventually(lambda: cluster.at("b", name.whereis) != survivor, 2_000)
    cluster.run_ms(PUSH_MS)

    cluster.crash("a")

    cluster.eventually(lambda: all(cluster.at(each, name.whereis) == survivor for each in "bc"), 5_000)
    assert cluster.run_on("c", Survivor.at(name).conflicts_count) == 1


def test_ensure_when_one_init_is_slow_then_other_children_start_meanwhile(cluster: Simulation) -> None:
    async def slow_then_fast() -> str:
        slow_id = id_on(cluster, "a")
        fast_id = id_on(cluster, "a", slow_id)
        with pytest.raises(CallTimeout):
            await workers.ensure(slow_id, Worker, slow_id, kwargs={"wait_s": 3.0}, timeout_s=0.2)
        await workers.ensure(fast_id, Worker, fast_id, timeout_s=0.2)
        worker = await workers.ensure(slow_id, Worker, slow_id, timeout_s=4.0)
        return await worker.whoami()

    assert cluster.run_on("a", slow_then_fast) == id_on(cluster, "a")


@pytest.mark.parametrize(
    ("wrong", "error"),
    [
        ({"restart": "always"}, ConfigError),
        ({"server": "Worker"}, ConfigError),
        ({"args": (object(),)}, EncodeError),
        ({"name": object()}, ConfigError),
        ({"child_id": 7}, ConfigError),
        ({"child_id": ["w1"]}, ConfigError),
        ({"child_id": ""}, ConfigError),
        ({"child_id": "file-\udcff"}, EncodeError),
        ({"shutdown_s": None}, ConfigError),
        ({"max_restarts": -1}, ConfigError),
        ({"max_seconds": 0}, ConfigError),
    ],
)
def test_ensure_when_an_argument_is_invalid_then_the_caller_gets_the_error(
    cluster: Simulation, wrong: Any, error: Any
) -> None:
    async def ask() -> None:
        options = {"child_id": "w1", "server": Worker, "args": (), **wrong}
        with pytest.raises(error):
            await workers.ensure(options.pop("child_id"), options.pop("server"), *options.pop("args"), **options)

    server = cluster.at("a", lambda: whereis(SERVER))
    cluster.run_on("a", ask)
    assert cluster.at("a", lambda: whereis(SERVER)) == server


def test_ensure_when_the_supervisor_does_not_run_here_then_usage_error(cluster: Simulation) -> None:
    with pytest.raises(UsageError, match="elsewhere"):
        cluster.run_on("a", lambda: ClusterSupervisor("elsewhere").ensure("w1", Worker, "w1"))


# --- restarts


@pytest.mark.parametrize("max_seconds", [5.0, 0.0001])
def test_child_when_it_crashes_then_it_is_restarted_under_its_name(cluster: Simulation, max_seconds: float) -> None:
    (worker,) = ensured(cluster, "a", "w1", max_seconds=max_seconds)

    async def crash() -> str:
        before = worker.pid
        with pytest.raises(ServerExited):
            await worker.fail()
        while worker.whereis() in (None, before):
            await asyncio.sleep(0.01)
        return await worker.whoami()

    assert cluster.run_on(_home(cluster, "w1"), crash) == "w1"
    assert processes(cluster) == {"w1": 1}


def test_child_when_it_crashes_too_often_then_it_alone_has_failed_and_is_not_moved(cluster: Simulation) -> None:
    bad, _ = ensured(cluster, "a", "bad", "good")

    async def crash() -> None:
        for _ in range(4):
            with pytest.raises(ServerExited):
                await bad.fail()
            await asyncio.sleep(0.1)

    async def ask() -> None:
        with pytest.raises(RestartsExceeded) as failed:
            await workers.ensure("bad", Worker, "bad")
        assert (failed.value.child, failed.value.max_restarts, failed.value.max_seconds) == ("bad", 3, 5.0)

    cluster.run_on("a", crash)
    cluster.run_ms(6_000)

    assert processes(cluster) == {"good": 1}
    assert ("bad", cluster.full_name(_home(cluster, "bad")), "failed") in views(cluster)[0]
    for name in cluster.names:
        cluster.run_on(name, ask)
    assert cluster.run_on("b", lambda: workers.terminate("bad"))
    ensured(cluster, "c", "bad")
    assert processes(cluster) == {"good": 1, "bad": 1}


def test_child_when_it_is_transient_and_ends_normally_then_it_is_removed(cluster: Simulation) -> None:
    (worker,) = ensured(cluster, "a", "w1", restart="transient")

    cluster.run_on("a", lambda: stop(worker.pid))
    cluster.run_ms(PUSH_MS)

    assert processes(cluster) == {}
    assert views(cluster) == [[], [], []]


# --- terminate


def test_terminate_when_called_on_any_node_then_the_child_ends_and_is_removed(cluster: Simulation) -> None:
    worker, *_ = ensured(cluster, "a", "w1", "w2", "w3")

    async def end(worker_id: str) -> list[bool]:
        return [await workers.terminate(worker_id), await workers.terminate(worker_id)]

    for name, worker_id in zip(cluster.names, ("w1", "w2", "w3"), strict=True):
        assert cluster.run_on(name, lambda i=worker_id: end(i)) == [True, False]
    cluster.run_ms(PUSH_MS)

    assert processes(cluster) == {}
    assert views(cluster) == [[], [], []]
    assert cluster.at("a", lambda: workers.where("w1")) is None
    with pytest.raises(NoProcessError):
        cluster.run_on("a", worker.whoami)


def test_terminate_when_the_child_ignores_the_exit_signal_then_it_is_killed(cluster: Simulation) -> None:
    async def end() -> bool:
        worker = await workers.ensure("w1", Stubborn, shutdown_s=0.5)
        assert worker.pid
        return await workers.terminate("w1")

    assert cluster.run_on("a", end)


@pytest.mark.parametrize("after_ms", [0, 1, 2, 5, 20])
def test_terminate_when_the_node_of_the_child_was_just_lost_then_it_runs_on_no_node(
    cluster: Simulation, after_ms: int
) -> None:
    worker_id = id_on(cluster, "c")
    ensured(cluster, "a", worker_id)
    cluster.run_ms(PUSH_MS)
    cluster.crash("c")
    cluster.run_ms(after_ms)
    seen: list[tuple[bool, Counter[str]]] = []

    async def end() -> None:
        seen.append((await workers.terminate(worker_id), processes(cluster)))

    for name in cluster.running:
        cluster.spawn(name, end)
    cluster.run_ms(1_000)

    assert seen == [(True, Counter())] * 2
    assert processes(cluster) == {}


# --- nodes that are lost and come back


def _home(cluster: Simulation, worker_id: str) -> str:
    homes = {child_id: node for child_id, node, _ in cluster.at(cluster.running[0], workers.which_children)}
    return next(name for name in cluster.names if homes[worker_id] == cluster.full_name(name))


def test_node_when_it_crashes_then_each_of_its_children_runs_once_on_another(cluster: Simulation) -> None:
    ids = [f"w{number}" for number in range(60)]
    handles = ensured(cluster, "a", *ids)
    cluster.run_ms(PUSH_MS)

    cluster.crash("c")
    cluster.eventually(lambda: processes(cluster) == Counter(ids), 2_000, step_ms=5)
    cluster.run_ms(PUSH_MS)

    async def use() -> list[str]:
        return [await handle.whoami() for handle in handles]

    assert [cluster.run_on(name, use) for name in ("a", "b")] == [ids] * 2
    cluster.restart("c")
    cluster.eventually(lambda: is_complete(cluster), 5_000)
    cluster.run_ms(2 * DIGEST_MS)
    assert processes(cluster) == Counter(ids)
    assert cluster.run_on("c", use) == ids
    assert views(cluster) == [views(cluster)[0]] * 3


def test_joining_node_gets_many_records_in_steps_and_then_the_members(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """``Members`` tells it that it knows all children now, and may start those that it does not know."""
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.child_updates.UPDATE_CHILDREN_MAX", 2)
    ids = [f"w{number}" for number in range(60)]
    ensured(cluster, "a", *ids)
    cluster.crash("c")
    cluster.run_ms(5_000)
    sent, send = [], Replica._send_now

    def recorded(replica: Replica, peer: str, message: Any) -> None:
        if peer == cluster.full_name("c") and replica._me.node == cluster.full_name("a"):
            sent.append(type(message))
        send(replica, peer, message)

    monkeypatch.setattr(Replica, "_send_now", recorded)
    cluster.start("c", main)
    cluster.eventually(lambda: is_complete(cluster) and cluster.at("c", workers.count) == 60, 5_000)

    assert sent.index(Members) > sent.index(ChildrenUpdate) + 20
    assert processes(cluster) == Counter(ids)


def test_large_update_keeps_up_when_each_turn_adds_more_than_a_step_sends(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("zmqcluster.cluster.supervisor.protocol.child_updates.UPDATE_CHILDREN_MAX", 1)
    ensured(cluster, "a", *[f"w{number}" for number in range(30)])
    scheduler, b = cluster.node("a").scheduler, cluster.full_name("b")
    replica = running_replica(scheduler, SERVER)
    assert isinstance(replica, SupervisorServer)

    async def is_behind_after_load() -> bool:
        scheduler.deliver(SERVER, PeerMessage(b, CompareTables([0] * 64)))  # b lacks all records
        for _ in range(10):
            for _ in range(20):
                scheduler.deliver(SERVER, PeerMessage(b, ChildrenUpdate(1, [])))  # each is acknowledged
            await asyncio.sleep(0)
        return bool(replica._unsent[b])

    assert not cluster.run_on("a", is_behind_after_load)


def test_failover_starts_children_later_if_init_fails_for_a_while(
    cluster: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker_id = id_on(cluster, "c")
    (worker,) = ensured(cluster, "a", worker_id)
    cluster.run_ms(PUSH_MS)

    def failing_init(*_: Any) -> None:
        raise ConnectionError("no database")

    with monkeypatch.context() as patched:
        patched.setattr(Worker, "init", failing_init)
        cluster.crash("c")
        cluster.run_ms(2_000)
        assert [state for _, _, state in views(cluster)[0]] == ["starting"]
    cluster.run_ms(1_000)

    assert cluster.run_on("a", worker.whoami) == worker_id


def test_partition_when_it_heals_then_each_child_runs_once(cluster: Simulation) -> None:
    ids = [f"w{number}" for number in range(60)]
    ensured(cluster, "a", *ids)
    cluster.run_ms(PUSH_MS)
    first = cluster.at("a", lambda: [workers.where(i) for i in ids])

    cluster.cut(["c"], ["a", "b"])
    cluster.run_ms(5_000)
    assert processes(cluster) == Counter(dict.fromkeys(ids, 2))
    on_majority = cluster.at("a", lambda: [workers.where(i) for i in ids])
    before = {cluster.at(name, lambda i=i: workers.where(i)) for name in cluster.names for i in ids}
    cluster.heal()
    cluster.eventually(lambda: is_complete(cluster), 20_000)
    cluster.run_ms(2_000)

    assert processes(cluster) == Counter(ids)
    assert views(cluster) == [views(cluster)[0]] * 3
    after = cluster.at("a", lambda: [workers.where(i) for i in ids])
    assert set(after) <= before, "a child was started again after the heal"
    assert after == on_majority, "the processes of the majority must stay"
    assert sum(was == now for was, now in zip(first, after, strict=True)) > len(ids) / 2
    assert cluster.at("b", lambda: [names.whereis(i) for i in ids]) == after


def test_temporary_child_survives_a_partition_and_is_listed_after_the_heal(
    cluster: Simulation,
) -> None:
    worker_id = id_on(cluster, "c")
    (worker,) = ensured(cluster, "a", worker_id, restart="temporary")
    cluster.run_ms(PUSH_MS)

    cluster.cut(["c"], ["a", "b"])
    cluster.run_ms(4_000)
    assert [len(view) for view in views(cluster)] == [0, 0, 1]
    cluster.heal()
    cluster.eventually(lambda: is_complete(cluster), 20_000)
    cluster.run_ms(2_000)

    assert processes(cluster) == {worker_id: 1}
    assert views(cluster) == [[(worker_id, cluster.full_name("c"), "running")]] * 3
    assert cluster.run_on("b", worker.whoami) == worker_id


def test_older_process_keeps_a_name_that_a_child_registered_in_a_partition(
    cluster: Simulation,
) -> None:
    holder = cluster.spawn("a", hold_name, "w1")
    cluster.run_ms(PUSH_MS)
    cluster.cut(["c"], ["a", "b"])
    cluster.eventually(lambda: cluster.at("c", lambda: names.whereis("w1")) is None, 5_000)
    ensured(cluster, "c", "w1")

    cluster.heal()
    cluster.eventually(lambda: is_complete(cluster), 20_000)
    cluster.run_ms(CONFLICT_MS_MAX + 1_000)

    assert [cluster.at(name, lambda: names.whereis("w1")) for name in cluster.names] == [holder] * 3
    assert views(cluster) == [[("w1", cluster.full_name("c"), "failed")]] * 3


def test_replica_when_it_stops_slowly_then_the_others_start_children_meanwhile(cluster: Simulation) -> None:
    stubborn_id = id_on(cluster, "c")
    late_id = id_on(cluster, "c", stubborn_id)

    cluster.run_on("a", lambda: workers.ensure(stubborn_id, Stubborn, shutdown_s=4.0))
    stop_replica(cluster, "c")
    cluster.run_ms(PUSH_MS)

    async def in_time() -> None:
        async with asyncio.timeout(PUSH_MS / 1000):
            await workers.ensure(late_id, Worker, late_id)

    cluster.run_on("a", in_time)
    with pytest.raises(CallTimeout):
        cluster.run_on("c", lambda: workers.ensure("any", Worker, "any", timeout_s=1.0))


def stop_replica(cluster: Simulation, name: str) -> None:
    """Stop the replica gracefully, as a node does at shutdown."""
    server = cluster.at(name, lambda: whereis(SERVER))
    assert server is not None
    scheduler = cluster.node(name).scheduler
    scheduler.exit((scheduler.describe(server) or {})["parent"], server, Shutdown())


def has_published_soon(cluster: Simulation, name: str, key: str) -> bool:
    """Register a process on the node ``name``; return whether the others know it after PUSH_MS."""
    cluster.spawn(name, hold_name, key)
    cluster.run_ms(PUSH_MS)
    return all(cluster.at(each, lambda: names.whereis(key)) is not None for each in cluster.running)


def test_slow_start_of_a_child_does_not_delay_other_names(cluster: Simulation) -> None:
    slow_id = id_on(cluster, "c")
    cluster.run_on("a", lambda: workers.ensure(slow_id, Worker, slow_id, "", 3.0, name=names.via(slow_id)))
    cluster.crash("c")
    cluster.eventually(lambda: processes(cluster)[slow_id], 2_000, step_ms=1)
    assert [has_published_soon(cluster, name, f"of {name}") for name in "ab"] == [True, True]


def test_replica_that_stops_while_children_start_does_not_delay_other_names(cluster: Simulation) -> None:
    ids = [id_on(cluster, "a")]
    for _ in range(3):
        ids.append(id_on(cluster, "a", *ids))
        cluster.spawn("a", ensure_named, ids[-1])
        cluster.run_ms(0.5)
    stop_replica(cluster, "a")
    assert has_published_soon(cluster, "a", "other")


async def ensure_named(worker_id: str) -> None:
    await workers.ensure(worker_id, Worker, worker_id, name=names.via(worker_id))


def test_replica_when_it_stops_gracefully_then_its_children_move_and_none_runs_twice(cluster: Simulation) -> None:
    ids = [f"w{number}" for number in range(20)]
    ensured(cluster, "a", *ids)
    cluster.run_ms(PUSH_MS)

    stop_replica(cluster, "c")
    for _ in range(20):
        cluster.run_ms(1)
        assert max(processes(cluster).values()) == 1
    cluster.eventually(lambda: processes(cluster) == Counter(ids), 2_000)


def kill_replica(cluster: Simulation, name: str) -> None:
    cluster.at(name, lambda: exit(whereis(SERVER), Kill()))


@pytest.mark.parametrize("nodes_count", [1, 3])
def test_replica_when_it_crashes_then_each_of_its_children_is_restarted_once(nodes_count: int) -> None:
    with Simulation(1, nodes_count) as cluster:
        start_all(cluster)
        ids = [f"w{number}" for number in range(20)]
        ensured(cluster, "a", *ids)
        cluster.run_ms(PUSH_MS)

        kill_replica(cluster, "a")
        cluster.run_ms(2_000)

        assert processes(cluster) == Counter(ids)
        assert views(cluster) == [views(cluster)[0]] * nodes_count


def test_replica_when_it_crashes_then_a_child_that_traps_exits_is_killed(cluster: Simulation) -> None:
    worker_id = id_on(cluster, "a")

    async def ensure() -> Pid:
        return (await workers.ensure(worker_id, Stubborn)).pid

    before = cluster.run_on("a", ensure)

    kill_replica(cluster, "a")
    cluster.run_ms(1)
    assert not cluster.node("a").scheduler.is_alive(before)
    cluster.run_ms(PUSH_MS)

    assert cluster.at("b", lambda: workers.where(worker_id)) == cluster.run_on("a", ensure)


def test_replica_when_its_supervisor_has_given_up_then_each_use_says_so_at_once() -> None:
    async def main() -> None:
        trap_exits(True)
        tree = await Supervisor.start_link([workers], max_restarts=1)
        await workers.ensure("w1", Worker, "w1")
        for _ in range(2):
            exit(whereis(SERVER), Kill())
            await asyncio.sleep(0)
        assert await receive(Exit) == Exit(tree.pid, Shutdown("reached_max_restart_intensity"))
        for use in (workers.which_children, workers.count, workers.members, lambda: workers.where("w1")):
            with pytest.raises(UsageError, match=r"'test.workers' runs .* was not started again"):
                use()
        for child_id in ("w1", "w2"):
            with pytest.raises(UsageError, match="was not started again"):
                await workers.ensure(child_id, Worker, child_id)

    run(main)


def test_request_when_the_supervisor_gives_up_meanwhile_then_it_fails_at_once(cluster: Simulation) -> None:
    slow = id_on(cluster, "a")

    async def ensure() -> float:
        began_s = asyncio.get_running_loop().time()
        with pytest.raises(UsageError, match="was not started again"):
            await workers.ensure(slow, Worker, slow, "", 10.0, timeout_s=9.0)
        return asyncio.get_running_loop().time() - began_s

    scheduler = cluster.node("a").scheduler
    server = cluster.at("a", lambda: whereis(SERVER))
    assert server is not None
    parent = (scheduler.describe(server) or {})["parent"]
    for pid in (parent, server):
        scheduler.send_after(1.0, scheduler.spawn(kill(pid)), "now")
    assert cluster.run_on("a", ensure) == pytest.approx(1.0, abs=0.1)


async def kill(pid: Pid) -> None:
    await receive()
    exit(pid, Kill())


def test_crashed_replica_is_reported_during_a_long_backoff_of_its_supervisor() -> None:
    async def main() -> None:
        await Supervisor.start_link([names], backoff=Backoff(first_s=5.0))
        await names.register("k")
        exit(whereis("zmqcluster.registry:test.names"), Kill())
        await asyncio.sleep(1.9)
        assert names.whereis("k") == this_process()
        await asyncio.sleep(0.2)
        with pytest.raises(UsageError, match="has crashed"):
            names.whereis("k")
        await asyncio.sleep(3)
        assert names.whereis("k") == this_process()

    run(main)


@pytest.mark.parametrize("name", [None, names.via("w1")])
def test_ensure_when_the_child_has_just_ended_then_the_next_process_is_meant(cluster: Simulation, name: Any) -> None:
    worker_id = id_on(cluster, "a")

    async def use() -> None:
        before = (await workers.ensure(worker_id, Worker, worker_id, name=name)).pid
        await stop(before, "again")
        assert workers.where(worker_id) is None
        after = await workers.ensure(worker_id, Worker, worker_id, name=name)
        assert await after.whoami() == worker_id and after.pid != before

    cluster.run_on("a", use)


def test_replica_when_a_request_is_invalid_then_usage_error_and_it_lives(cluster: Simulation) -> None:
    async def ask() -> None:
        for request in ("nonsense", Terminate(7), Ensure("w1", None, 0)):  # type: ignore[arg-type]
            with pytest.raises(UsageError):
                await call(SERVER, request)

    server = cluster.at("a", lambda: whereis(SERVER))
    cluster.run_on("a", ask)
    assert cluster.at("a", lambda: whereis(SERVER)) == server


def test_child_when_its_class_is_unknown_on_the_node_then_start_failed_says_so(cluster: Simulation) -> None:
    class Local(GenServer):
        """Not importable by its wire name."""

    async def ask() -> Any:
        Local.__qualname__ = "Renamed"  # its wire name now finds no class
        with pytest.raises(StartFailed) as failed:
            await workers.ensure("w1", Local)
        return failed.value.reason

    reason = cluster.run_on("a", ask)
    assert isinstance(reason, Crashed)
    assert "no server class" in reason.text


def test_scope_when_it_is_not_a_name_then_config_error() -> None:
    for scope in ("", None, 7):
        with pytest.raises(ConfigError):
            ClusterSupervisor(scope)  # type: ignore[arg-type]
    assert repr(workers) == "ClusterSupervisor('test.workers')"
    assert workers.child_spec().server is SupervisorServer
