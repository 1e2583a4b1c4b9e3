"""StrongRegistry on whole nodes: who has a name after a cut, a crash, a freeze, and when its own processes fail."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.strong_registry.handle import StrongRegistry
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.supervisor.singleton import Singleton
from zmqcluster.core import Exit, call
from zmqcluster.errors import AlreadyRegistered, NoQuorum, VotersDiffer
from zmqcluster.exits import Kill, NameLost
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.otp.child_spec import ChildSpec
from zmqcluster.otp.gen_server import GenServer, stop
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import exit, forever, receive, send, trap_exits, whereis
from zmqcluster.runtime.process import self as this_process
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

VOTERS = ["a@10.0.0.1:7100", "b@10.0.0.2:7100", "c@10.0.0.3:7100"]
LIMITS = LeaseLimits.of(Timing.local().silence_ms)
PUSH_MS = 50  # until other nodes know a change

names = StrongRegistry("main", voters=VOTERS)


async def main() -> None:
    await Supervisor.start_link([names])
    await receive(match=lambda _: False)


async def hold(log: list[Any], *, wait: bool = False) -> None:
    """Register as "leader", note each step, and live until the name is lost."""
    log.append(await names.register("leader", wait=wait))
    trap_exits(True)
    log.append((await receive(Exit)).reason)


async def hold_key(key: int) -> None:
    await names.register(key)
    await forever()


def crash_registry() -> None:
    replica = whereis("zmqcluster.strong:main")
    assert replica is not None
    exit(replica, Kill())


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    """Three voters and a node ``d`` without a vote, past the silence of the voters."""
    with Simulation(1, 4, conditions=Conditions(gossip_loss=0.0)) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(LIMITS.hold_ms + 500)
        yield simulation


def test_a_name_has_one_holder_and_all_nodes_find_it(cluster: Simulation) -> None:
    holder = cluster.spawn("d", hold, [])
    cluster.run_ms(PUSH_MS)
    with pytest.raises(AlreadyRegistered) as taken:
        cluster.run_on("a", lambda: names.register("leader"))
    assert taken.value.pid == holder
    for name in cluster.names:
        assert cluster.at(name, lambda: names.whereis("leader")) == holder
        found = cluster.run_on(name, lambda: names.locate("leader"))
        assert found is not None and found[0] == holder


def test_all_nodes_know_soon_that_a_holder_has_ended(cluster: Simulation) -> None:
    holder = cluster.spawn("d", hold, [])
    cluster.run_ms(PUSH_MS)
    cluster.at("d", lambda: exit(holder, Kill()))
    cluster.run_ms(PUSH_MS)
    assert [cluster.at(name, lambda: names.whereis("leader")) for name in cluster.names] == [None] * 4


def test_of_fifty_that_register_at_once_one_gets_the_name(cluster: Simulation) -> None:
    outcomes: list[str] = []

    async def register() -> None:
        try:
            await names.register("leader")
            outcomes.append("held")
            await forever()
        except AlreadyRegistered:
            outcomes.append("taken")

    for number in range(50):
        cluster.spawn("abcd"[number % 4], register)
    cluster.run_ms(1_000)
    assert sorted(outcomes) == ["held", *["taken"] * 49]


def test_of_hundreds_of_requests_at_once_those_of_ended_processes_are_dropped(cluster: Simulation) -> None:
    pids = [cluster.spawn("d", hold_key, number) for number in range(400)]
    cluster.at("d", lambda: [exit(pid, Kill()) for pid in pids[::2]])
    cluster.run_ms(1_000)
    for name in "da":
        assert cluster.at(name, names.count) == 200
    assert cluster.run_on("a", lambda: names.locate(0)) is None
    found = cluster.run_on("a", lambda: names.locate(399))
    assert found is not None and found[0] == pids[399]


def test_a_frozen_voter_that_is_not_yet_down_delays_nobody(cluster: Simulation) -> None:
    async def register() -> int:
        return await names.register(this_process(), timeout_s=0.1)

    for voter in "bcb":
        cluster.stall(voter)
        assert cluster.run_on("a", register) and cluster.run_on("d", register)
        cluster.resume(voter)
        cluster.run_ms(1_000)


def test_the_minority_loses_its_names_before_the_majority_can_have_them(cluster: Simulation) -> None:
    first: list[Any] = []
    second: list[Any] = []
    loser = cluster.spawn("a", hold, first)
    cluster.run_ms(PUSH_MS)
    cluster.spawn("b", lambda: hold(second, wait=True))
    cluster.run_ms(PUSH_MS)
    cluster.cut("a", "bcd")
    cluster.eventually(lambda: len(first) == 2, LIMITS.lease_ms, step_ms=5)
    assert second == [] and first[1] == NameLost("leader", "main", first[0])
    cluster.eventually(lambda: second, LIMITS.hold_ms, step_ms=5)
    assert second[0] > first[0]
    assert not cluster.node("a").scheduler.is_alive(loser)
    with pytest.raises(NoQuorum) as refused:
        cluster.run_on("a", lambda: names.register("other", timeout_s=1.0))
    assert (refused.value.count, refused.value.size, refused.value.maybe) == (1, 3, False)


def test_the_loss_of_many_names_is_one_line_of_the_log(cluster: Simulation, caplog: pytest.LogCaptureFixture) -> None:
    for number in range(20):
        cluster.spawn("a", hold_key, number)
    cluster.run_ms(PUSH_MS)
    cluster.cut({"a"}, {"b", "c", "d"})
    cluster.run_ms(LIMITS.lease_ms)
    (line,) = [record.getMessage() for record in caplog.records if "loses the name" in record.getMessage()]
    assert "19 others" in line and "no majority" in line


def test_a_holder_that_ignores_the_loss_is_killed_at_the_end_of_its_lease(cluster: Simulation) -> None:
    async def stubborn() -> None:
        trap_exits(True)
        await names.register("leader")
        await receive(match=lambda _: False)

    pid = cluster.spawn("a", stubborn)
    cluster.run_ms(PUSH_MS)
    cluster.cut("a", "bcd")
    cluster.run_ms(LIMITS.lease_ms + 10)
    assert not cluster.node("a").scheduler.is_alive(pid)


@pytest.mark.parametrize("how", ["crash", "end", "unregister"])
def test_a_standby_takes_over(cluster: Simulation, how: str) -> None:
    async def lead() -> None:
        await names.register("leader")
        await receive("stop")
        await names.unregister("leader")
        await receive(match=lambda _: False)

    log: list[Any] = []
    first = cluster.spawn("d", lead)
    cluster.run_ms(PUSH_MS)
    cluster.spawn("b", lambda: hold(log, wait=True))
    cluster.run_ms(1_000)
    if how == "crash":
        cluster.crash("d")
        cluster.run_ms(LIMITS.hold_ms - LIMITS.renew_ms - 100)
        assert log == []
        cluster.run_ms(LIMITS.renew_ms + 200)
    else:
        cluster.at("d", (lambda: exit(first, Kill())) if how == "end" else (lambda: send(first, "stop")))
        cluster.run_ms(PUSH_MS)
    assert len(log) == 1


def test_a_holder_frozen_past_its_lease_is_killed_as_it_wakes(cluster: Simulation) -> None:
    first: list[Any] = []
    second: list[Any] = []
    holder = cluster.spawn("d", hold, first)
    cluster.run_ms(PUSH_MS)
    cluster.spawn("b", lambda: hold(second, wait=True))
    cluster.stall("d")
    cluster.run_ms(LIMITS.hold_ms + 100)
    assert len(second) == 1
    cluster.resume("d")
    cluster.run_ms(10)
    assert len(first) == 1 and not cluster.node("d").scheduler.is_alive(holder)  # it has seen no NameLost


@pytest.mark.parametrize("has_crashed", [False, True], ids=["", "after a crash of the registry"])
def test_a_holder_that_was_frozen_until_its_lease_was_over_takes_no_step_more(
    cluster: Simulation, has_crashed: bool
) -> None:
    steps: list[float] = []

    async def work() -> None:
        await names.register("leader")
        try:
            while True:
                await asyncio.sleep(0.01)
                steps.append(cluster.loop.now_ms)
        finally:
            await asyncio.sleep(0.01)  # a process that is told to end has time for this
            steps.append(cluster.loop.now_ms)

    cluster.spawn("d", work)
    cluster.run_ms(PUSH_MS)
    if has_crashed:
        cluster.at("d", crash_registry)
        cluster.run_ms(PUSH_MS)
    cluster.stall("d")
    frozen_ms = cluster.loop.now_ms
    cluster.run_ms(LIMITS.hold_ms)
    cluster.resume("d")
    cluster.run_ms(1_000)
    assert steps and steps[-1] <= frozen_ms


@pytest.mark.parametrize("holder", ["a", "d"], ids=["voter", "other node"])
def test_a_long_computation_costs_no_name_and_a_loop_that_hangs_loses_it(cluster: Simulation, holder: str) -> None:
    first: list[Any] = []
    second: list[Any] = []
    pid = cluster.spawn(holder, hold, first)
    cluster.run_ms(PUSH_MS)
    cluster.spawn("b", lambda: hold(second, wait=True))
    for blocked_ms in (LIMITS.lease_ms * 5, LIMITS.lease_ms * 5, Timing.local().hung_ms + LIMITS.lease_ms):
        assert len(first) == 1 and second == []
        cluster.block(holder)
        cluster.run_ms(blocked_ms)
        transport = cluster.node(holder).transport
        assert transport is not None and transport.leases is not None
        ends_ms = transport.leases.deadline_ms()
        if blocked_ms > Timing.local().hung_ms:
            cluster.eventually(lambda: second, LIMITS.hold_ms, step_ms=5)
            assert ends_ms < cluster.loop.now_ms  # the heartbeat thread ends the OS process then
        cluster.resume(holder)
        cluster.run_ms(1_000)
    assert not cluster.node(holder).scheduler.is_alive(pid)


def test_a_blocked_node_that_is_cut_off_loses_its_names(cluster: Simulation) -> None:
    second: list[Any] = []
    cluster.spawn("d", hold, [])
    cluster.run_ms(PUSH_MS)
    cluster.spawn("b", lambda: hold(second, wait=True))
    cluster.run_ms(PUSH_MS)
    cluster.block("d")
    cluster.run_ms(LIMITS.lease_ms * 2)
    cluster.cut("d", "ab")
    cluster.run_ms(LIMITS.lease_ms - LIMITS.renew_ms)
    assert not second
    cluster.run_ms(LIMITS.hold_ms)
    assert len(second) == 1


def test_a_rolling_restart_of_the_voters_loses_no_name(cluster: Simulation) -> None:
    log: list[Any] = []
    cluster.spawn("d", hold, log)
    for voter in "abc":
        cluster.stop(voter)
        cluster.run_ms(500)
        cluster.restart(voter)
        cluster.run_ms(LIMITS.hold_ms + 1_000)
    assert len(log) == 1


def test_a_registry_that_crashes_keeps_the_names_of_its_node(cluster: Simulation) -> None:
    log: list[Any] = []
    holder = cluster.spawn("a", hold, log)
    cluster.run_ms(PUSH_MS)
    for name in "ab":
        cluster.at(name, crash_registry)
        cluster.run_ms(LIMITS.hold_ms * 2)
    assert len(log) == 1
    assert cluster.at("c", lambda: names.whereis("leader")) == holder


def test_a_registry_that_is_stopped_ends_the_holders_of_its_node() -> None:
    async def unstable() -> None:
        supervisor = await Supervisor.start_link([names])
        await receive("stop")
        await stop(supervisor)
        await receive(match=lambda _: False)

    with Simulation(1, 3) as simulation:
        for name in "bc":
            simulation.start(name, main)
        simulation.start("a")
        program = simulation.spawn("a", unstable)
        simulation.run_ms(LIMITS.hold_ms + 500)
        log: list[Any] = []
        simulation.spawn("a", hold, log)
        simulation.run_ms(PUSH_MS)
        transport = simulation.node("a").transport
        assert transport is not None and transport.leases is not None
        simulation.at("a", lambda: send(program, "stop"))
        simulation.run_ms(1)
        assert transport.leases.deadline_ms() > 0  # if the loop blocks now, the OS process ends with the lease
        simulation.run_ms(LIMITS.lease_ms)
        assert isinstance(log[1], NameLost) and transport.leases.deadline_ms() == 0


def test_all_that_share_a_lock_end_when_their_node_is_cut_off(cluster: Simulation) -> None:
    log: list[Any] = []

    async def share() -> None:
        log.append(await names.set_lock("report", "backup"))
        trap_exits(True)
        log.append((await receive(Exit)).reason)

    for _ in range(2):
        cluster.spawn("a", share)
    cluster.run_ms(PUSH_MS)
    assert len(set(log)) == 1 and len(log) == 2  # both asked at once, and have the same token
    cluster.spawn("b", share)
    cluster.cut("a", "bcd")
    cluster.run_ms(LIMITS.lease_ms)
    assert log[2:] == [NameLost("report", "main", log[0])] * 2
    cluster.run_ms(LIMITS.hold_ms)
    assert log[4] > log[0]


def test_a_caller_that_gives_up_does_not_get_the_name_later(cluster: Simulation) -> None:
    first = cluster.spawn("d", hold, [])
    cluster.run_ms(PUSH_MS)

    async def impatient() -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5):
                await names.register("leader", wait=True)
        await receive(match=lambda _: False)

    cluster.spawn("a", impatient)
    cluster.run_ms(1_000)
    cluster.at("d", lambda: exit(first, Kill()))
    cluster.run_ms(PUSH_MS)
    assert cluster.run_on("a", lambda: names.locate("leader")) is None


def test_nodes_with_other_voters_refuse_until_they_part() -> None:
    async def alone() -> None:
        await Supervisor.start_link([StrongRegistry("main")])
        await receive(match=lambda _: False)

    async def register() -> int:
        return await StrongRegistry("main").register(this_process())

    with Simulation(1, 2) as simulation:
        simulation.start("a", alone)
        simulation.run_ms(10)
        assert simulation.run_on("a", register) > 0
        simulation.start("b", alone)
        simulation.run_ms(1_000)
        with pytest.raises(VotersDiffer):
            simulation.run_on("a", register)
        simulation.stop("b")
        assert simulation.run_on("a", register) > 0


# --- as the name of a server


class Scheduler(GenServer):
    @call
    def whoami(self) -> Pid:
        return this_process()


def test_a_supervised_server_has_the_name_and_its_standby_takes_over(cluster: Simulation) -> None:
    local = ClusterRegistry("local")

    async def lead() -> None:
        child = ChildSpec("scheduler", Scheduler, name=names.via("leader", wait=True))
        await Supervisor.start_link([local, child])
        await receive(match=lambda _: False)

    async def ask() -> Pid:
        return await Scheduler.at(names.via("leader")).whoami()

    cluster.spawn("a", lead)
    cluster.run_ms(PUSH_MS)
    cluster.spawn("b", lead)
    cluster.run_ms(1_000)
    assert cluster.run_on("c", ask).node == VOTERS[0]
    cluster.crash("a")
    cluster.run_ms(LIMITS.hold_ms + 200)
    assert cluster.run_on("c", ask).node == VOTERS[1]


def test_a_supervised_server_starts_again_after_its_node_was_cut_off(cluster: Simulation) -> None:
    async def lead() -> None:
        await Supervisor.start_link([ChildSpec("scheduler", Scheduler, name=names.via("leader", wait=True))])
        await receive(match=lambda _: False)

    cluster.spawn("a", lead)
    cluster.run_ms(PUSH_MS)
    before = cluster.at("b", lambda: names.whereis("leader"))
    cluster.cut("a", "bcd")
    cluster.run_ms(10_000)
    assert cluster.run_on("b", lambda: names.locate("leader")) is None
    cluster.heal()
    cluster.run_ms(3_000)
    after = cluster.at("b", lambda: names.whereis("leader"))
    assert before is not None and after is not None and before != after and after.node == VOTERS[0]


workers = ClusterSupervisor("workers")


class Job(GenServer):
    has_begun = False

    def init(self) -> None:
        self.has_begun = True


class Jobs(Supervisor):
    children = [names, workers, Singleton(workers, "job", Job, name=names.via("job", wait=True))]


def test_a_singleton_with_a_strong_name_never_runs_twice() -> None:
    """Its supervisors start it on both sides of the cut; the second one waits for the name."""

    def running() -> list[Pid]:
        schedulers = [simulation.node(name).scheduler for name in simulation.running]
        servers = [(pid, each.server_of(pid)) for each in schedulers for pid in each.pids()]
        return [pid for pid, server in servers if isinstance(server, Job) and server.has_begun]

    with Simulation(3, 3) as simulation:
        for name in simulation.names:
            simulation.start(name, Jobs)
        simulation.eventually(running, 6_000)
        (first,) = running()
        simulation.cut(first.node[0], {"a", "b", "c"} - {first.node[0]})
        seen = []
        for _ in range(500):
            simulation.run_ms(20)
            seen.append(running())
        assert max(map(len, seen)) == 1 and seen[-1] not in ([], [first])
        simulation.heal()
        simulation.run_ms(5_000)
        assert running() == seen[-1]
