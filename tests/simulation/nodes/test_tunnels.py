"""Sessions between clients, which nodes carry, and how a client that only dials finds the nodes."""

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import count
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.core import encode
from zmqcluster.network.protocol.replication.digest_schedule import DigestSchedule
from zmqcluster.network.protocol.session.session_events import ConnectRequested
from zmqcluster.program.client import meet_peers
from zmqcluster.runtime.connections.relay import outbox
from zmqcluster.runtime.connections.relay.protocol import WINDOW_BYTES
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.testing import checkers
from zmqcluster.testing.simulation import Simulation

pytestmark = pytest.mark.usefixtures("quiet")

chat = zc.PubSub("chat")
online = zc.Presence("online", pubsub=chat)
crowd = zc.Groups("crowd")
names = zc.ClusterRegistry("names")


class Parts(zc.Supervisor):
    children = (chat, online, crowd, names)


class Web(Simulation):
    """The nodes a, b and c, and clients."""

    def __init__(self, seed: int = 0, clients: Sequence[str] = ("x", "y")) -> None:
        super().__init__(seed, 3, clients=clients)

    def start_all(self, main: Any = None) -> None:
        for name in self.names:
            self.start(name, main)
        self.mesh()

    def mesh(self, within_ms: float = 3_000) -> None:
        self.holds(lambda: checkers.full_mesh(self.peers()), within_ms)

    def sees(self, one: str, other: str) -> bool:
        return self.full_name(other) in self.node(one).nodes()

    def record(self, one: str, other: str) -> Any:
        return self.node(one).links.peers.get(self.full_name(other))

    def carrier(self) -> str:
        """Return the node that carries the frames of x to y."""
        return self.record("x", "y").dial.via[0]

    def collect(self, name: str, setup: Any = lambda: None) -> tuple[zc.Pid, list[Any]]:
        """Start a process; return it, and the list of its messages."""
        received: list[Any] = []

        async def collect() -> None:
            setup()
            while True:
                received.append(await zc.receive())

        pid = self.spawn(name, collect)
        self.run_ms(50)
        return pid, received


def list_only(monkeypatch: pytest.MonkeyPatch, listed: str) -> None:
    def static(names: Any) -> zc.Static:
        return zc.Static([each for each in names if each[0] in listed])

    monkeypatch.setattr("zmqcluster.testing.simulation.Static", static)


@pytest.fixture(autouse=True)
def unlisted_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    list_only(monkeypatch, "abc")


@pytest.fixture
def web() -> Iterator[Web]:
    with Web() as web:
        web.start_all(Parts)
        yield web


async def send_all(pid: zc.Pid, messages: Any, pause_s: float = 0.0) -> None:
    for message in messages:
        zc.send(pid, message)
        await asyncio.sleep(pause_s)


FAULTS = {
    "crash": lambda web, node, _: web.crash(node),
    "stop": lambda web, node, _: web.stop(node, wait=False),
    "stall": lambda web, node, _: web.stall(node),
    "block": lambda web, node, _: web.block(node),
    "cut": lambda web, node, other: web.cut({node}, {other}),
    "cut from": lambda web, node, other: web.cut({node}, {other}, one_way=True),
    "cut to": lambda web, node, other: web.cut({other}, {node}, one_way=True),
    "reset": lambda web, node, other: web.reset(other, node),
}


def repair(web: Web) -> None:
    web.heal()
    for name in web.running:
        web.resume(name)
    web.eventually(lambda: web.running == web.responsive, 10_000)
    for name in web.names:
        if name not in web.running:
            web.restart(name)
    web.run_ms(1_000)
    web.mesh(15_000)


@pytest.mark.parametrize("fault", FAULTS)
def test_messages_arrive_once_and_in_order_when_their_carrier_fails(fault: str, seed: int = 0) -> None:
    with Web(seed) as web:
        web.start_all()
        pid, received = web.collect("y")
        _, downs = web.collect("x", partial(zc.monitor, pid))
        for client in "xy":
            received.clear()
            web.spawn("x", send_all, pid, range(100), 0.001)
            web.run_ms(web.chance.uniform(10, 90))
            FAULTS[fault](web, web.carrier(), client)
            web.eventually(lambda: len(received) >= 100, 1_000)
            repair(web)
            assert (received, downs) == (list(range(100)), [])


@pytest.mark.parametrize("seed", range(8))
def test_clients_converge_after_random_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With odd seeds discovery names the clients too, so direct dials race with tunnels."""
    list_only(monkeypatch, "abcxyz" if seed % 2 else "abc")
    with Web(seed, ["x", "y", "z"]) as web:
        web.start_all(Parts)
        pid, received = web.collect("y", partial(online.track, "hall", "y", {}))
        web.spawn("x", send_all, pid, count(), 0.05)
        for _ in range(8):
            node, other = web.chance.sample(web.names, 2)
            fault = web.chance.choice(list(FAULTS)[2 if node in "xy" else 0 :])
            if node in web.responsive:
                FAULTS[fault](web, node, other)
            web.run_ms(web.chance.uniform(1, 700))
        repair(web)
        web.eventually(lambda: all("y" in web.at(each, partial(online.list, "hall")) for each in web.names), 5_000)
        before = len(received)
        web.eventually(lambda: len(received) > before, 1_000)
        assert received == sorted(set(received))
        web.stall("y")
        web.eventually(lambda: not any(web.sees(each, "y") for each in "abcxz"), 3_000)


def test_a_long_message_survives_the_loss_of_its_carrier(web: Web) -> None:
    pid, received = web.collect("y")
    message = web.chance.randbytes(10 * WINDOW_BYTES)
    web.spawn("x", send_all, pid, [message])
    web.run_ms(8)
    assert not received
    web.crash(web.carrier())
    web.eventually(lambda: received == [message], 3_000)


def test_a_blocked_client_pauses_its_sender_and_loses_nothing(web: Web) -> None:
    pid, received = web.collect("y")
    numbers = iter(range(200))
    web.block("y")
    web.spawn("x", send_all, pid, ((each, bytes(50_000)) for each in numbers))
    web.run_ms(2_000)
    assert numbers.__length_hint__() > 100
    assert sum(map(len, web.record("x", "y").dial._window.unacked)) < 2 * WINDOW_BYTES
    web.resume("y")
    web.eventually(lambda: [each for each, _ in received] == list(range(200)), 3_000)


def test_packets_that_a_full_queue_drops_are_repeated(web: Web, monkeypatch: pytest.MonkeyPatch) -> None:
    pid, received = web.collect("y")
    web.spawn("x", send_all, pid, range(50), 0.01)
    with monkeypatch.context() as patch:
        patch.setattr(outbox, "QUEUED_BYTES_MAX", 0)
        web.run_ms(300)
    assert not received
    web.eventually(lambda: received == list(range(50)), 1_000)


@pytest.mark.parametrize("fault", ["crash", "stop", "stall"])
def test_all_notice_a_lost_client_and_drop_its_entries(web: Web, fault: str) -> None:
    async def member() -> None:
        online.track("hall", "ada", {})
        crowd.join("hall")
        await names.register("ada")
        await zc.forever()

    def view() -> tuple[Any, ...]:
        return list(online.list("hall")), list(crowd.get_members("hall")), names.whereis("ada")

    pid = web.spawn("y", member)
    _, downs = web.collect("x", partial(zc.monitor, pid))
    assert web.at("x", view) == (["ada"], [pid], pid)
    FAULTS[fault](web, "y", "")
    web.run_ms(web.timing.unreachable_ms)
    assert [(web.sees(each, "y"), web.at(each, view)) for each in "abcx"] == [(False, ([], [], None))] * 4
    assert [type(each) for each in downs] == [zc.Down]


def test_presence_passes_a_blocked_carrier(web: Web) -> None:
    web.run_ms(500)
    web.block(web.carrier())
    web.collect("x", partial(online.track, "hall", "ada", {}))
    web.eventually(lambda: web.at("y", partial(online.list, "hall")), 600)


@pytest.mark.parametrize("seed", range(3))
def test_a_script_that_broadcasts_and_exits_reaches_other_clients(seed: int) -> None:
    async def script() -> None:
        await zc.Supervisor.start_link([chat])
        await wait_until(lambda: bool(zc.node().nodes_without_clients()), 1)
        await meet_peers(zc.node())
        chat.broadcast("news", "hello")

    with Web(seed) as web:
        web.start("a", Parts)
        web.start("y", Parts)
        web.mesh()
        _, received = web.collect("y", partial(chat.subscribe, "news"))
        web.start("x")
        web.run_on("x", script)
        web.stop("x")
        assert received == ["hello"]


@pytest.mark.parametrize("fault", ["crash", "stop"])
def test_clients_return_soon_after_all_nodes_have_restarted(web: Web, fault: str) -> None:
    for name in "abc":
        getattr(web, fault)(name)
    web.run_ms(1_000)
    assert web.node("x").nodes() == []
    for name in "abc":
        web.restart(name)
    web.mesh()


def test_a_client_finds_nodes_that_its_topology_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    list_only(monkeypatch, "a")
    with Web() as web:
        for name in "axybc":
            web.start(name)
            web.mesh()
        web.stop("b")
        web.cut({"x"}, {"c"})
        web.eventually(lambda: not web.sees("x", "c"), 3_000)
        repair(web)


@pytest.mark.parametrize("caller", ["a", "x"])
def test_a_call_to_a_lost_client_fails_at_once_with_the_reason(web: Web, caller: str) -> None:
    pid, _ = web.collect("y")
    web.cut({"y"}, {"a", "b", "c", "x"})
    web.run_ms(2_000)
    with pytest.raises(zc.ClusterError, match="it accepts no connections"):
        web.run_on(caller, lambda: zc.node().scheduler.call(pid, "hello", 5), within_ms=10)
    repair(web)


def test_clients_count_towards_a_large_cluster_whose_digests_are_rare() -> None:
    with Web(clients=[f"x{each}" for each in range(18)]) as web:
        web.start_all()
        for name in ("a", "x0"):
            web.node(name).gossip.pace(digests := DigestSchedule())
            assert digests.is_cluster_large


def test_a_rolling_restart_loses_no_broadcast_and_no_presence(web: Web) -> None:
    async def broadcast() -> None:
        for number in range(300):
            chat.broadcast("hall", number)
            await asyncio.sleep(0.01)

    web.collect("x", partial(online.track, "hall", "ada", {}))
    _, received = web.collect("y", partial(chat.subscribe, "hall"))
    web.spawn("x", broadcast)
    for name in "abc":
        web.stop(name)
        web.restart(name)
        web.mesh()
    assert len(received) < 300
    web.eventually(lambda: received == list(range(300)), 4_000)


@pytest.mark.parametrize(
    "fields", [None, [1, "y"], [1, "y", 1, 0, "text"], [1, 2, 3, 4, b""], [6, "y", 0, 1, [[1], []]]], ids=str
)
def test_a_malformed_packet_is_counted_and_ends_no_session(web: Web, fields: Any) -> None:
    for sender, receiver in ("xa", "ax"):
        dial = web.record(sender, receiver).dial
        web.at(sender, partial(dial.frame_sender.push_bytes, outbox.RELAY + encode(fields)))
        web.run_ms(10)
        assert (web.node(receiver).links._counters["control_malformed"], web.sees(receiver, sender)) == (1, True)


def test_a_frozen_client_is_noticed_if_only_its_half_of_the_session_is_a_tunnel(web: Web) -> None:
    x, y = web.node("x").links, web.node("y").links
    web.weather(latency_ms=(1, 1))
    web.at("x", partial(web.node("x").disconnect, y.own.name))
    web.run_ms(5)
    web.at("x", partial(x._driver.handle, web.record("x", "y"), ConnectRequested(y.own.endpoints)))
    web.run_ms(0.5)
    web.at("y", partial(y.connect, x.own.name))
    web.mesh()
    assert (web.record("x", "y").is_relayed, web.record("y", "x").is_relayed) == (False, True)
    web.stall("y")
    web.eventually(lambda: not web.sees("x", "y"), web.timing.unreachable_ms)
