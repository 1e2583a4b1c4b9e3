"""PubSub behaves as Phoenix.PubSub."""

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.bus.chat_scopes import chat, on_one_node, online, subscriber
from tests.support.bus.group_simulation import PUSH_MS, end, nodes
from tests.support.running import arriving, run
from zmqcluster.core import call
from zmqcluster.errors import (
    ConfigError,
    EncodeError,
    StartFailed,
    UsageError,
)
from zmqcluster.exits import Kill
from zmqcluster.ids import Pid
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.runtime.process import is_alive, receive, self, send, spawn, whereis
from zmqcluster.testing.simulation import Simulation


@pytest.fixture
def pair() -> Iterator[Simulation]:
    with nodes(2, chat, online) as simulation:
        yield simulation


@pytest.fixture
def trio() -> Iterator[Simulation]:
    with nodes(3, chat, online) as simulation:
        yield simulation


def test_broadcast_then_each_subscriber_gets_it_once_per_subscription(pair: Simulation) -> None:
    (pid, here), (_, twice), (_, remote) = (
        subscriber(pair, "a", "t"),
        subscriber(pair, "b", "t", "t"),
        subscriber(pair, "b", "t", "other"),
    )
    pair.at("a", lambda: chat.broadcast("t", "all"))
    pair.at("a", lambda: chat.broadcast("nobody", "nobody"))
    pair.at("a", lambda: chat.broadcast_from("t", "but one", pid))
    pair.at("b", lambda: chat.local_broadcast("t", "on b"))
    pair.run_ms(PUSH_MS)
    assert here == ["all"]
    assert sorted(remote) == ["all", "but one", "on b"]
    assert sorted(twice) == sorted(["all", "but one", "on b"] * 2)


def test_broadcast_from_then_the_sender_does_not_get_it(pair: Simulation) -> None:
    messages: list[Any] = []

    async def subscribe_and_broadcast() -> None:
        chat.subscribe("t")
        chat.broadcast_from("t", "mine")
        chat.local_broadcast_from("t", "mine too")
        while True:
            message = await receive()
            messages.append(message)

    _, other = subscriber(pair, "a", "t")
    pid = pair.spawn("a", subscribe_and_broadcast)
    pair.run_ms(PUSH_MS)
    pair.at("b", lambda: chat.broadcast_from("t", "in its name", pid))
    pair.run_ms(PUSH_MS)
    assert (messages, other) == ([], ["mine", "mine too", "in its name"])


def test_direct_broadcast_then_only_this_node_gets_it_and_an_unknown_node_is_ignored(pair: Simulation) -> None:
    (_, here), (_, remote) = subscriber(pair, "a", "t"), subscriber(pair, "b", "t")
    for node in (pair.full_name("a"), pair.full_name("b"), "unknown@10.0.0.9:7100"):
        pair.at("a", lambda node=node: chat.direct_broadcast(node, "t", node))  # type: ignore[misc]
    pair.run_ms(PUSH_MS)
    assert (here, remote) == ([pair.full_name("a")], [pair.full_name("b")])
    with pytest.raises(ConfigError):
        pair.at("a", lambda: chat.direct_broadcast("no node name", "t", 1))


def test_unsubscribe_or_end_of_the_process_then_no_more_messages() -> None:
    async def main() -> None:
        chat.subscribe("t")
        chat.subscribe("t")
        pid = spawn(lambda: chat.subscribe("t"))
        await asyncio.sleep(0)
        assert chat.subscribers("t") == [self(), self()]
        assert pid not in chat.subscribers("t")
        chat.unsubscribe("t")
        chat.unsubscribe("t")
        chat.broadcast("t", "message")
        assert await arriving() == []

    on_one_node(main)


def test_subscribe_then_a_broadcast_from_another_node_arrives_at_once(pair: Simulation) -> None:
    """Subscriptions are not replicated, so there is no delay."""
    messages: list[Any] = []

    async def subscribe_and_request(other: Pid) -> None:
        chat.subscribe("t")
        await Publisher.at(other).publish()
        messages.append(await receive())

    async def serve() -> Pid:
        return (await Publisher.start()).pid

    other = pair.run_on("b", serve)
    pair.spawn("a", subscribe_and_request, other)
    pair.run_ms(PUSH_MS)
    assert messages == ["requested"]


class Publisher(GenServer):
    """Broadcasts on request."""

    def init(self) -> None:
        pass

    @call
    def publish(self) -> None:
        chat.broadcast("t", "requested")


def test_broadcast_then_one_message_per_node_in_order(trio: Simulation) -> None:
    inboxes = [subscriber(trio, name, "t")[1] for name in "bbbccc"]
    links = [trio.node("a").scheduler.connection_to(trio.full_name(name)) for name in "bc"]
    before = [link.sent_count for link in links if link]

    async def publish() -> None:
        for number in range(50):
            chat.broadcast("t", number)

    trio.run_on("a", publish)
    sent = [link.sent_count - count for link, count in zip(links, before, strict=True) if link]
    assert sent == [51, 51]  # the first broadcast in a scope also names it
    trio.run_ms(PUSH_MS)
    assert inboxes == [[*range(50)]] * 6


def test_broadcast_of_an_unsendable_message_then_encode_error_and_nobody_gets_it(pair: Simulation) -> None:
    _, here = subscriber(pair, "a", "t")
    with pytest.raises(EncodeError):
        pair.at("a", lambda: chat.broadcast("t", object()))
    with pytest.raises(ConfigError):
        pair.at("a", lambda: chat.broadcast(7, "message"))  # type: ignore[arg-type]
    pair.run_ms(PUSH_MS)
    assert here == []


def test_pubsub_and_presence_on_a_node_where_they_do_not_run_then_usage_error() -> None:
    async def main() -> None:
        for ask in (chat.subscribe, chat.subscribers, lambda topic: chat.broadcast(topic, 1), online.list):
            with pytest.raises(UsageError):
                ask("t")
        with pytest.raises(StartFailed):  # its PubSub does not run
            await Supervisor.start([online])

    run(main)


def test_killed_pubsub_stops_its_subscribers_and_serves_new_ones(pair: Simulation) -> None:
    before, _ = subscriber(pair, "b", "t")
    table = pair.at("b", lambda: whereis("zmqcluster.pubsub:chat"))
    assert table is not None
    end(pair, table, Kill())
    pair.at("a", lambda: chat.broadcast("t", "nobody listens"))
    pair.run_ms(PUSH_MS)
    assert not pair.at("b", lambda: is_alive(before))
    _, here = subscriber(pair, "b", "t")
    pair.at("a", lambda: chat.broadcast("t", "message"))
    pair.run_ms(PUSH_MS)
    assert here == ["message"]


def test_broadcasts_and_direct_messages_arrive_in_the_order_of_sending(pair: Simulation) -> None:
    pid, messages = subscriber(pair, "b", "t")

    async def talk() -> None:
        for number in range(0, 30, 2):
            chat.broadcast("t", number)
            send(pid, number + 1)

    pair.run_on("a", talk)
    pair.run_ms(PUSH_MS)
    assert messages == list(range(30))
