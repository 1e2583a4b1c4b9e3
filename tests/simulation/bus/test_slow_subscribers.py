"""Subscribers that do not read: they pause nobody, their mailboxes are bounded, and they hear what they have lost."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.support.running import arriving, run
from zmqcluster import _core
from zmqcluster.cluster.groups.handle import Groups
from zmqcluster.cluster.groups.presence import Presence
from zmqcluster.cluster.pubsub.handle import PubSub
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.network.protocol.node_events import NodeDown
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.current_node import monitor_nodes
from zmqcluster.runtime.process import forever, receive, register, scheduler, self, send, spawn
from zmqcluster.runtime.subscribers import Lagged
from zmqcluster.testing.simulated_network import Conditions
from zmqcluster.testing.simulation import Simulation

chat, crowd, names = PubSub("chat"), Groups("crowd"), ClusterRegistry("names", listeners=["listener"])
online = Presence("online", pubsub=chat)

LARGE = 64 * 1024
COUNT = 1_500  # of them are 94 MiB


def large(number: int) -> str:
    return f"{number:<{LARGE}}"


async def main() -> None:
    await Supervisor.start_link([chat, crowd, online, names])
    await forever()


@pytest.fixture
def cluster() -> Iterator[Simulation]:
    with Simulation(1, 2, conditions=Conditions(gossip_loss=0.0)) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1_000)
        yield simulation


async def read_later(subscribe: Callable[[], object], go: asyncio.Event, got: list[Any]) -> None:
    subscribe()
    await go.wait()
    while True:
        got.append(await receive())


@pytest.mark.parametrize("publisher", "ab")
def test_a_subscriber_that_does_not_read_gets_lagged_in_the_place_of_the_gap(
    cluster: Simulation, publisher: str
) -> None:
    """The publisher keeps its pace, and a subscriber that reads gets all."""
    go, reading, slow, quick = asyncio.Event(), asyncio.Event(), [], []
    reading.set()
    cluster.spawn("b", read_later, lambda: chat.subscribe("t"), go, slow)
    cluster.spawn("b", read_later, lambda: chat.subscribe("n"), reading, quick)
    cluster.run_ms(1)

    async def publish() -> None:
        for number in range(COUNT):
            chat.broadcast("t", large(number))
            chat.broadcast("n", number)
            await asyncio.sleep(0.001)

    cluster.spawn(publisher, publish)
    cluster.run_ms(COUNT + 100)
    assert quick == list(range(COUNT))
    cluster.at("b", go.set)
    cluster.run_ms(10)
    cluster.at(publisher, lambda: chat.broadcast("t", "after"))
    cluster.run_ms(10)
    *kept, lagged, after = slow
    assert [int(each) for each in kept] == list(range(len(kept))) and 60 < len(kept) * LARGE / 2**20 < 90
    assert (lagged, after) == (Lagged("pubsub", "chat", "t", COUNT - len(kept)), "after")


def test_a_burst_of_200_000_small_messages_loses_nothing() -> None:
    async def burst() -> None:
        await chat.start_link()
        chat.subscribe("t")
        for number in range(200_000):
            chat.local_broadcast("t", {"id": number, "amount": 1000})
        assert [(await receive())["id"] for _ in range(200_000)] == list(range(200_000))

    run(burst)


def test_many_subscribers_that_do_not_read_share_one_bound() -> None:
    async def idle(topic: str) -> None:
        chat.subscribe(topic)
        await forever_unread()

    async def flood() -> None:
        await chat.start_link()
        for topic in range(20):
            spawn(idle, str(topic))
        await asyncio.sleep(0.001)
        for number in range(2 * COUNT):
            chat.local_broadcast(str(number % 20), large(number))
        assert scheduler().mailboxes_bytes < 0.7 * scheduler().mailbox_bytes_max
        send(self(), "others still get messages")
        assert await receive() == "others still get messages"

    run(flood)


async def forever_unread() -> None:
    await asyncio.Event().wait()


def fill_mailbox() -> None:
    """Put more into the mailbox of the running process than a subscriber may have."""
    for number in range(1_200):
        scheduler().deliver_unpaused(self(), large(number))


def test_every_kind_of_subscription_tells_what_it_has_lost() -> None:
    """They are told although nothing is published afterwards."""

    async def subscriber() -> None:
        await Supervisor.start_link([chat, crowd, online, names])
        register("listener")
        chat.subscribe("room")
        crowd.join(("g", 1))
        ref, _ = crowd.monitor("watched")
        ended, _ = crowd.monitor("watched")
        fill_mailbox()
        other = spawn(forever)
        online.track("room", "ada", pid=other)
        crowd.broadcast(("g", 1), "one")
        crowd.local_broadcast(("g", 1), "two")
        crowd.join("watched", other)
        crowd.demonitor(ended)
        await names.register("x", other)
        assert [each for each in await arriving() if not isinstance(each, str)] == [
            Lagged("pubsub", "chat", "room", 1),
            Lagged("groups", "crowd", ("g", 1), 2),
            Lagged("group_monitor", "crowd", ref, 1),
            Lagged("registry", "names", None, 1),
        ]

    run(subscriber)


@pytest.mark.parametrize("is_replica", [False, True])
def test_node_events_are_lost_by_a_full_subscriber_but_never_by_a_replica(
    cluster: Simulation, is_replica: bool
) -> None:
    def subscribe() -> None:
        if is_replica:
            _core.never_pause()
        monitor_nodes()
        fill_mailbox()

    go, got = asyncio.Event(), []
    cluster.spawn("b", read_later, subscribe, go, got)
    cluster.run_ms(1)
    cluster.stop("a")
    cluster.run_ms(100)
    cluster.at("b", go.set)
    cluster.run_ms(100)
    [event] = [each for each in got if not isinstance(each, str)]
    assert isinstance(event, NodeDown) if is_replica else event == Lagged("nodes", "", None, 1)
