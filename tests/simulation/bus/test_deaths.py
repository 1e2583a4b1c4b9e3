"""A publisher's death is told from a cut, a pause and a reset, however the subscriber is connected to it."""

import asyncio
import itertools
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import zmqcluster as zc
from zmqcluster.testing import Simulation

CLIENTS = {"nodes": [], "client subscribes": ["sub"], "client publishes": ["pub"], "relay": ["pub", "sub"]}
NAMES = ["hub", "pub", "sub"]
LISTENER_MS = 500  # until the death of a publisher that listens is reported
CLIENT_MS = 3_200  # the same for a client, which could dial again until then
LONG_MS = 15_000  # longer than a subscriber waits for a lost publisher

all_layouts = pytest.mark.parametrize("layout", CLIENTS)


class World:
    """``pub`` publishes numbers. ``sub`` reads them, and a topic that nobody publishes, as ``hub`` does too."""

    def __init__(self, cluster: Simulation) -> None:
        self.cluster = cluster
        self.numbers: list[int] = []
        self.gaps: list[zc.Lagged] = []
        self.unrelated_gaps: list[zc.Lagged] = []

    @property
    def causes(self) -> list[str | None]:
        return [gap.cause for gap in self.gaps]

    async def publish(self) -> None:
        async with zc.AsyncBus("lab") as bus:
            for number in itertools.count():
                await bus.publish("numbers", number)
                await asyncio.sleep(0.1)

    async def read_numbers(self) -> None:
        async with zc.AsyncBus("lab") as bus, bus.subscribe("numbers", int, on_lagged=self.gaps.append) as numbers:
            async for message in numbers:
                self.numbers.append(message.value)

    async def read_unrelated(self) -> None:
        async with zc.AsyncBus("lab") as bus, bus.subscribe("other", on_lagged=self.unrelated_gaps.append) as others:
            await others.get()

    def assert_nothing_is_lost(self) -> None:
        count = len(self.numbers)
        self.cluster.run_ms(LONG_MS)
        assert len(self.numbers) >= count + LONG_MS // 100 - 1
        assert self.numbers == list(range(len(self.numbers)))
        assert self.gaps == self.unrelated_gaps == []


@contextmanager
def running(layout: str, *, only_hub_is_listed: bool = False) -> Iterator[World]:
    clients = CLIENTS[layout]
    nodes = [name for name in NAMES if name not in clients]
    with Simulation(1, nodes, clients=clients, timing=zc.Timing.lan()) as cluster:
        world = World(cluster)
        cluster.start("hub", world.read_unrelated)
        cluster.start("sub", world.read_numbers)
        cluster.spawn("sub", world.read_unrelated)
        cluster.run_ms(1_000)
        cluster.start("pub", world.publish)
        cluster.run_ms(2_000)
        if only_hub_is_listed:
            for name in ("pub", "sub"):
                list_only_hub(cluster, name)
        assert world.numbers
        yield world


def list_only_hub(cluster: Simulation, name: str) -> None:
    node = cluster.node(name)
    cluster.run_on(name, node.topologies[0].stop)
    cluster.run_on(name, lambda: zc.Static([cluster.full_name("hub")]).start(node))


def reset_publisher(cluster: Simulation) -> None:
    for other in ("hub", "sub"):
        cluster.reset("pub", other)
        cluster.reset(other, "pub")


@all_layouts
def test_crash_is_reported_once_and_only_to_those_who_read_the_publisher(layout: str) -> None:
    with running(layout) as world:
        world.cluster.crash("pub")
        world.cluster.run_ms(CLIENT_MS if "pub" in CLIENTS[layout] else LISTENER_MS)
        assert world.causes == ["crashed"]
        assert world.gaps[0].publisher == world.cluster.full_name("pub")
        world.cluster.run_ms(LONG_MS)
        assert world.causes == ["crashed"]
        assert world.unrelated_gaps == []


@all_layouts
def test_crash_with_an_immediate_restart_is_reported_once(layout: str) -> None:
    with running(layout) as world:
        world.cluster.crash("pub")
        world.cluster.restart("pub")
        world.cluster.run_ms(LONG_MS)
        assert world.causes == ["crashed"]
        assert world.unrelated_gaps == []


@all_layouts
def test_crash_during_a_cut_is_reported_to_the_whole_scope(layout: str) -> None:
    with running(layout) as world:
        world.cluster.cut(["pub"], ["hub", "sub"])
        world.cluster.run_ms(5_000)
        world.cluster.crash("pub")
        world.cluster.heal()
        world.cluster.run_ms(LONG_MS)
        assert world.causes == ["unreachable"]
        assert len(world.unrelated_gaps) == 2


@all_layouts
def test_crash_while_the_subscriber_is_suspended_is_reported_to_its_whole_scope(layout: str) -> None:
    with running(layout) as world:
        world.cluster.stall("sub")
        world.cluster.run_ms(5_000)
        world.cluster.crash("pub")
        world.cluster.run_ms(100)
        world.cluster.resume("sub")
        world.cluster.run_ms(LONG_MS)
        assert len(world.gaps) == 1
        assert len(world.unrelated_gaps) == 1


@all_layouts
def test_graceful_stop_is_no_death(layout: str) -> None:
    with running(layout) as world:
        world.cluster.stop("pub")
        world.cluster.run_ms(LONG_MS)
        assert world.gaps == world.unrelated_gaps == []


@all_layouts
def test_reset_connection_is_no_death(layout: str) -> None:
    with running(layout) as world:
        reset_publisher(world.cluster)
        world.assert_nothing_is_lost()


@all_layouts
def test_reset_while_the_publishers_loop_is_blocked_is_no_death(layout: str) -> None:
    with running(layout) as world:
        world.cluster.block("pub")
        world.cluster.run_ms(1_000)
        reset_publisher(world.cluster)
        world.cluster.run_ms(4_000)
        world.cluster.resume("pub")
        world.assert_nothing_is_lost()


@all_layouts
def test_disconnect_by_the_publisher_is_no_death(layout: str) -> None:
    with running(layout) as world:
        cluster = world.cluster
        for other in ("hub", "sub"):
            cluster.at("pub", lambda other=other: cluster.node("pub").disconnect(cluster.full_name(other)))
        world.assert_nothing_is_lost()


@all_layouts
@pytest.mark.parametrize("name", NAMES)
def test_pause_is_no_death(layout: str, name: str) -> None:
    with running(layout) as world:
        world.cluster.stall(name)
        world.cluster.run_ms(5_000)
        world.cluster.resume(name)
        world.assert_nothing_is_lost()


@all_layouts
@pytest.mark.parametrize("one_way", [False, True])
def test_cut_is_no_death(layout: str, one_way: bool) -> None:
    with running(layout) as world:
        world.cluster.weather(gives_up=1.0, gives_up_ms=(500, 500))
        world.cluster.cut(["hub", "sub"], ["pub"], one_way=one_way)
        world.cluster.run_ms(5_000)
        world.cluster.heal()
        world.assert_nothing_is_lost()


def test_client_that_was_taken_for_dead_loses_nothing_and_its_real_crash_is_reported() -> None:
    """A reset that is followed by a cut cannot be told from a death."""
    with running("client publishes") as world:
        reset_publisher(world.cluster)
        world.cluster.run_ms(1)
        world.cluster.cut(["pub"], ["hub", "sub"])
        world.cluster.run_ms(5_000)
        world.cluster.heal()
        world.cluster.run_ms(5_000)
        assert world.causes == ["crashed"]
        assert world.numbers == list(range(len(world.numbers)))
        world.cluster.crash("pub")
        world.cluster.run_ms(LONG_MS)
        assert world.causes == ["crashed", "crashed"]


def test_buses_that_know_each_other_through_a_hub_reconnect_after_a_cut_between_them() -> None:
    with running("nodes", only_hub_is_listed=True) as world:
        world.cluster.cut(["pub"], ["sub"])
        world.cluster.run_ms(5_000)
        world.cluster.heal()
        world.assert_nothing_is_lost()


def test_buses_that_know_each_other_through_a_hub_stay_apart_after_a_disconnect() -> None:
    with running("nodes", only_hub_is_listed=True) as world:
        cluster = world.cluster
        cluster.at("pub", lambda: cluster.node("pub").disconnect(cluster.full_name("sub")))
        cluster.run_ms(5_000)
        assert cluster.node("pub").nodes() == [cluster.full_name("hub")]
