"""A node that shuts down gives the slow handlers of its workers the time of its own limit."""

import asyncio

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts, node_of
from zmqcluster.testing import SimulatedStore, Simulation

pytestmark = both_layouts


class Kiln(zc.GenServer, durable="slow handlers.kilns"):
    fired_count: int = 0

    @zc.cast
    async def fire(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.fired_count += 1

    @zc.call(read_only=True)
    def read(self) -> int:
        return self.fired_count


class TrappingKiln(Kiln, durable="slow handlers.trapping kilns"):
    def init(self) -> None:
        zc.trap_exits()


def stop_during(durations_s, *, nodes, shards, server=Kiln, **options):
    """Stop the node of a worker that has these casts. Return how many were saved, and how long the stop took."""
    kilns = zc.Workers(server, shards=shards, **options)

    async def main():
        await zc.Supervisor.start_link([kilns])
        await zc.forever()

    async def cast_all():
        for seconds in durations_s:
            kilns["x"].fire(seconds)

    with Simulation(nodes=nodes, store=SimulatedStore(latency_s=0.2)) as cluster:
        for name in cluster.names:
            cluster.start(name, main)
        cluster.run_ms(5_000)
        cluster.run_on("a", kilns["x"].read)
        home = cluster.at("a", lambda: node_of(kilns, "x")).partition("@")[0]
        cluster.run_on(home, cast_all)
        cluster.run_ms(100)
        began_s = cluster.loop.time()
        cluster.stop(home)
        took_s = cluster.loop.time() - began_s
        cluster.start(home, main)
        cluster.run_ms(5_000)
        return cluster.run_on(home, kilns["x"].read), took_s


@pytest.mark.parametrize("server", [Kiln, TrappingKiln])
@pytest.mark.parametrize("nodes", [1, 2])
def test_a_slow_handler_finishes_and_is_committed(nodes, shards, server, caplog):
    fired_count, took_s = stop_during([40], nodes=nodes, shards=shards, server=server)
    assert fired_count == 1 and took_s < 42
    assert "lost" not in caplog.text


@pytest.mark.parametrize("durations_s", [[12, 12, 12], [1] * 35], ids=["slow", "many"])
def test_the_last_node_handles_its_queued_casts(durations_s, shards):
    assert stop_during(durations_s, nodes=1, shards=shards)[0] == len(durations_s)


@pytest.mark.parametrize("nodes", [1, 2])
def test_a_handler_that_hangs_is_stopped_within_the_nodes_limit(nodes, shards):
    fired_count, took_s = stop_during([1_000], nodes=nodes, shards=shards)
    assert fired_count == 0 and 48 <= took_s < 60


@pytest.mark.parametrize("nodes", [1, 2])
def test_shutdown_s_of_the_workers_replaces_the_nodes_limit(nodes, shards):
    fired_count, took_s = stop_during([40], nodes=nodes, shards=shards, shutdown_s=5)
    assert fired_count == 0 and took_s < 12
