"""Each way to lose a message has its reason and subject, and a healthy cluster reports none."""

import asyncio
from collections.abc import Iterator

import pytest

import zmqcluster as zc
from zmqcluster.runtime.overload import overload_counts
from zmqcluster.testing import Simulation

names, news = zc.ClusterRegistry("names"), zc.PubSub("news")
GONE = "gone@10.0.0.9:7100"


class Narrow(zc.GenServer):
    mailbox_bound = 2

    @zc.cast
    def add(self) -> None:
        pass


async def node() -> None:
    await zc.Supervisor.start_link([names, news])
    await zc.forever()


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, node)
        simulation.run_ms(1_000)
        yield simulation


async def fill_a_mailbox() -> None:
    narrow = await Narrow.start()
    for _ in range(5):
        narrow.add()


async def cast_to_a_missing_name() -> None:
    zc.cast("nobody", 1)


async def cast_to_a_missing_key() -> None:
    zc.cast(names.via("nobody"), 1)


async def set_a_timer_for_a_missing_name() -> None:
    zc.node().scheduler.send_after(1, "nobody", 1)


async def send_to_a_missing_node() -> None:
    """The first waits for a session that never comes; the second is dropped later."""
    zc.send(("bank", GONE), 1)
    await asyncio.sleep(10)
    zc.cast(("bank", GONE), 2)


async def broadcast_to_a_missing_node() -> None:
    news.direct_broadcast(GONE, "topic", 1)


@pytest.mark.parametrize(
    ("lose", "reported"),
    [
        (fill_a_mailbox, ("mailbox_full", "Narrow", 3)),
        (cast_to_a_missing_name, ("no_receiver", "nobody", 1)),
        (cast_to_a_missing_key, ("no_receiver", "a name in a registry", 1)),
        (set_a_timer_for_a_missing_name, ("no_receiver", "nobody", 1)),
        (send_to_a_missing_node, ("node_unreachable", GONE, 2)),
        (broadcast_to_a_missing_node, ("node_unreachable", GONE, 1)),
    ],
)
def test_what_is_lost_is_reported_once(simulation: Simulation, lose, reported) -> None:
    simulation.run_on("a", lose)
    simulation.run_ms(10_000)
    assert overload_counts(simulation.node("a").scheduler) == [reported]


def test_a_full_connection_reports_its_paused_sender_and_the_refused_send(simulation: Simulation) -> None:
    peer = str(simulation.node("b").name)

    async def flood() -> None:
        with pytest.raises(zc.LinkBusy):
            for _ in range(2_000):
                zc.send(("nobody", peer), bytes(60_000))

    simulation.run_on("a", flood)
    assert overload_counts(simulation.node("a").scheduler) == [("sender_paused", peer, 1), ("send_refused", peer, 1)]


def test_nodes_that_leave_or_crash_make_the_package_itself_report_nothing(simulation: Simulation) -> None:
    schedulers = [simulation.node(name).scheduler for name in simulation.names]
    simulation.stop("b")
    simulation.run_ms(15_000)
    simulation.crash("c")
    simulation.run_ms(15_000)
    assert [overload_counts(scheduler) for scheduler in schedulers] == [[], [], []]
