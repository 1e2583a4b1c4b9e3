"""A job that stays in memory between its signals gets each of them once, whatever happens meanwhile."""


import pytest

import zmqcluster as zc
from tests.life_events.life import HOSTS
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.testing import SimulatedStore, Simulation

KIND = "lingering listeners"
KEY = "eve"  # it moves from a to b when b joins
WARM_COUNT = 8  # signals after which the job lingers
TIMEOUT_S = 70  # more than a job waits in memory without lingering


async def echo(value):
    return value


turns = zc.Limit("lingering-turns", running=1)


class Listener(zc.GenServer, durable=KIND):
    sleep_after_s = 1

    @zc.job
    async def listen(listener, timeout_s=None):
        for number in range(TIMEOUT_S if timeout_s else 0):  # so it lingers past the timeout
            await zc.step(f"prepare {number}", echo, number)
        heard = []
        while "end" not in heard:
            try:
                value = await zc.wait("next", timeout_s=timeout_s)
            except TimeoutError:
                value = "silence"
            heard.append(await zc.step(f"hear {len(heard)}", echo, value, limit=turns))
        return heard


listeners = zc.Workers(Listener, supervisor=zc.ClusterSupervisor(KIND, redistribute=True))
job = listeners[KEY].listen


class Program(zc.Supervisor):
    children = [turns, listeners]


class Lingering:
    """A cluster whose job lingers on the node a. The node b has not started."""

    def __init__(self, cluster, **timeouts):
        self.cluster = cluster
        cluster.start("a", Program)
        cluster.run_ms(1_000)
        self.job_id = cluster.run_on("a", lambda: job.start(**timeouts))
        cluster.run_ms(2_000)
        self.send(*range(WARM_COUNT))
        assert self.is_in_memory()

    def ask(self, function):
        return self.cluster.run_on(self.cluster.running[-1], function)

    def is_in_memory(self):
        return any(self.cluster.at(host, lambda: node_jobs().servers()) for host in self.cluster.running)

    def send(self, *values):
        for value in values:
            assert self.ask(lambda value=value: job.signal("next", value))
            self.cluster.run_ms(500)

    def join(self):
        self.cluster.start("b", Program)
        self.cluster.run_ms(8_000)

    def heard(self):
        self.send("end")
        return self.ask(lambda: job.result(self.job_id))[WARM_COUNT:-1]


@pytest.fixture
def cluster():
    with Simulation(nodes=HOSTS, timing=zc.Timing.lan(), store=SimulatedStore(latency_s=0.005)) as simulation:
        yield simulation


@pytest.mark.parametrize("event", ["stop", "crash"])
def test_it_outlasts_its_node_with_a_signal_that_it_has_just_taken(cluster, event):
    lingering = Lingering(cluster)
    assert lingering.ask(lambda: job.signal("next", "before"))
    getattr(cluster, event)("a")
    lingering.join()
    cluster.run_ms(30_000)
    assert not lingering.is_in_memory()
    lingering.send("after")
    assert lingering.heard() == ["before", "after"]


def test_it_moves_and_outlasts_a_partition(cluster):
    lingering = Lingering(cluster)
    lingering.join()
    lingering.send("moved")
    assert cluster.at("b", lambda: node_jobs().servers())
    cluster.cut(["a"], ["b"])
    cluster.run_ms(4_000)
    assert cluster.run_on("a", lambda: job.signal("next", "cut off"))
    cluster.run_ms(2_000)
    cluster.heal()
    cluster.run_ms(30_000)
    lingering.send("healed")
    assert lingering.heard() == ["moved", "cut off", "healed"]


def test_a_timeout_while_it_lingers_is_replayed(cluster):
    lingering = Lingering(cluster, timeout_s=TIMEOUT_S)
    cluster.run_ms((TIMEOUT_S + 1) * 1000)
    lingering.send("late")
    cluster.crash("a")
    lingering.join()
    cluster.run_ms(10_000)
    assert lingering.heard() == ["silence", "late"]


@pytest.mark.parametrize("end", [job.cancel, lambda: zc.forget(KIND, KEY)], ids=["cancel", "forget"])
def test_it_ends_at_once(cluster, end):
    lingering = Lingering(cluster)
    lingering.ask(end)
    cluster.run_ms(100)
    assert not lingering.is_in_memory()
    assert not lingering.ask(lambda: job.signal("next"))
