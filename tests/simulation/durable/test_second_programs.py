"""A second, unconnected program on the store does no harm, and no correct program is held or refused."""

import asyncio
from contextlib import contextmanager, suppress

import pytest

import zmqcluster as zc
from tests.simulation.durable.second_programs import Programs, run_seed
from tests.simulation.planted_bugs import search_from
from tests.support.layouts import both_layouts
from zmqcluster.durable.alarms import DurableTimers, TimerClaim
from zmqcluster.durable.commit.staleness import Staleness
from zmqcluster.durable.workers import other_clusters
from zmqcluster.durable.workers.other_clusters import ANSWER_S, OtherClusters
from zmqcluster.otp.state_machine import Keep, Received, Timeout

pytestmark = pytest.mark.usefixtures("quiet")

CLUSTER = {"a": "ab", "b": "ab"}
begun = []  # the node and the time of each attempt
ended = []  # the time at which each attempt has ended
started = {}  # by node: how long its start has taken, or its error


@pytest.mark.seeds(range(12))
def test_no_read_is_stale_and_no_alarm_fires_in_two_programs(seeds):
    for seed in seeds:
        run_seed(seed)


@pytest.mark.soak
def test_second_programs_with_more_seeds(soak_seeds):
    for seed in soak_seeds:
        run_seed(seed)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "problem", "seed"),
    [
        (TimerClaim, "holds_back", lambda *_: False, "has fired on", 0),
        (DurableTimers, "_renew_later", lambda _: None, "has fired on", 0),
        (other_clusters, "claim_running_attempts", lambda _: None, "has fired on", 7),
        (Staleness, "expect_strangers", lambda *_: None, "a stale read", 0),
        (OtherClusters, "_waits_for_members", lambda _: False, "a stale read", 0),
    ],
    ids=["claims ignored", "no renewal", "no late claim", "cluster ignores strangers", "no wait at the start"],
)
def test_planted_bug_is_found(owner, name, bug, problem, seed, monkeypatch):
    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=problem):
        for each in search_from(seed):
            run_seed(each)


async def attempt(seconds):
    begun.append((zc.node().name[0], asyncio.get_running_loop().time()))
    await asyncio.sleep(seconds)
    ended.append(asyncio.get_running_loop().time())


class Archive(zc.GenServer, durable="claimed archives"):
    seconds: float = 0.0
    visits: int = 0

    @zc.call
    def visit(self):
        self.visits += 1
        return self.visits

    @zc.call
    def begin(self, seconds):
        self.seconds = seconds
        zc.set_alarm("pack", 1)

    @zc.call(read_only=True)
    def read(self):
        return self.seconds

    async def handle_info(self, alarm):
        await attempt(self.seconds)


class Door(zc.StateMachine, durable="claimed doors"):
    visits: int = 0

    @zc.call
    def visit(self):
        self.visits += 1
        return self.visits

    def initial(self):
        return self.shut

    async def shut(self, event):
        if isinstance(event, Received):
            return Keep(Timeout(1, event.message))
        return await attempt(event.content)

    @zc.call
    def begin(self, seconds):
        zc.send(zc.self(), seconds)

    @zc.call(read_only=True)
    def read(self):
        return None


archives = zc.Workers(Archive)


async def main(workers=archives):
    now_s = asyncio.get_running_loop().time
    name, began_s = zc.node().name[0], now_s()
    try:
        await zc.Supervisor.start_link([workers])
    except zc.StartFailed as error:
        started[name] = error
        return
    started[name] = now_s() - began_s
    await zc.forever()


@contextmanager
def running(first, others, program=main):
    begun.clear()
    ended.clear()
    started.clear()
    with Programs(1, first | others) as simulation:
        for name in first:
            simulation.start(name, program)
        simulation.run_ms(12_000)
        yield simulation


def start(simulation, name, program=main):
    simulation.start(name, program)
    simulation.eventually(lambda: name in started, 10_000)
    return started.pop(name)


def reads_from_memory(simulation, name):
    """Whether reads take no round trip to the store, which has latency."""

    async def read():
        worker = await Archive.start(name="probe")
        await worker.read()
        began_s = asyncio.get_running_loop().time()
        await worker.read()
        took_s = asyncio.get_running_loop().time() - began_s
        await zc.stop(worker)
        return took_s == 0

    return simulation.run_on(name, read)


@both_layouts
def test_a_node_without_a_topology_is_refused_beside_a_cluster():
    with running(CLUSTER, {"x": ""}) as simulation:
        error = str(start(simulation, "x"))
        assert "zc.client(workers)" in error and "a@10.0.0.1:7100, b@10.0.0.2:7100" in error
        simulation.run_ms(6_000)
        assert reads_from_memory(simulation, "a")


def test_a_node_without_a_topology_starts_if_the_cluster_connects_to_it():
    with running({"a": "abx", "b": "abx"}, {"x": ""}) as simulation:
        assert start(simulation, "x") < ANSWER_S


@pytest.mark.parametrize(
    ("end", "name", "topology", "limit_s"),
    [("stop", "x", "", 0.5), ("crash", "a", "ab", 0.5), ("crash", "x", "abx", 0.5), ("crash", "x", "", ANSWER_S + 0.5)],
)
def test_a_node_starts_after_the_end_of_a_cluster(end, name, topology, limit_s):
    with running(CLUSTER, {name: topology}) as simulation:
        for each in CLUSTER:
            getattr(simulation, end)(each)
        started.clear()
        assert start(simulation, name) < limit_s


@pytest.mark.parametrize(("end", "after_s"), [("stop", 6), ("crash", other_clusters.SILENT_S_MAX + 6)])
def test_a_cluster_reads_from_memory_again_when_the_other_program_has_ended(end, after_s):
    with running(CLUSTER, {"x": "x"}) as simulation:
        assert reads_from_memory(simulation, "a")
        assert start(simulation, "x") < ANSWER_S
        assert not reads_from_memory(simulation, "a")
        getattr(simulation, end)("x")
        simulation.run_ms(after_s * 1000)
        assert reads_from_memory(simulation, "a")


@both_layouts
@pytest.mark.parametrize("server", [Archive, Door], ids=["alarm", "timeout"])
def test_an_attempt_is_left_to_its_program_until_that_is_killed(server):
    workers = zc.Workers(server)

    async def program():
        await main(workers)

    with running({"a": "", "x": ""}, {}, program) as simulation:
        simulation.run_on("a", lambda: workers["one"].begin(1_000))
        simulation.run_on("x", workers["one"].read)
        simulation.run_ms(40_000)
        ((claimant, _),) = begun
        simulation.crash(claimant)
        simulation.eventually(lambda: len(begun) == 2, 11_000)


@both_layouts
@pytest.mark.parametrize("seconds", [1, 12])
@pytest.mark.parametrize("server", [Archive, Door], ids=["alarm", "timeout"])
def test_an_attempt_ends_although_both_programs_keep_changing_its_worker(server, seconds):
    workers = zc.Workers(server)
    visits = []

    async def program():
        await main(workers)

    async def keep_visiting(pause_s):
        while True:
            with suppress(zc.CallTimeout):
                number = await workers["one"].visit()
                visits.append((asyncio.get_running_loop().time(), number))
            await asyncio.sleep(pause_s)

    async def begin_visits(pause_s):
        zc.spawn(keep_visiting, pause_s)

    with running({"a": "", "x": ""}, {}, program) as simulation:
        simulation.run_on("a", lambda: workers["one"].begin(seconds))
        simulation.run_on("a", lambda: begin_visits(0.31))
        simulation.run_on("x", lambda: begin_visits(0.43))
        simulation.run_ms(5_000 + 3_000 * seconds)
        assert len(begun) == 2 and begun[0][0] == begun[1][0]
        assert len({number for _, number in visits}) == len(visits)
        assert min(at_s for at_s, _ in visits if at_s > begun[1][1] + 0.1) == pytest.approx(ended[-1], abs=0.5)
