"""Rolling upgrade: nodes with two versions of the protocol work in one cluster, and are replaced one by one.

The later version is the current one with another range of versions, one more capability, and more fields in its HELLO.
"""

from __future__ import annotations

import asyncio
import struct
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.native.scheduler_network import Echo, Recorder, SchedulerNetwork, outcome, start_echo
from tests.support.nodes.memory_cluster import TIMING, A, B, C, MemoryCluster
from tests.support.nodes.memory_cluster import cluster as cluster
from zmqcluster import errors
from zmqcluster.core import encode
from zmqcluster.native.codec import encode_varint
from zmqcluster.network.protocol.session.handshake import Terms, is_too_old
from zmqcluster.network.wire import control_messages
from zmqcluster.network.wire.msgpack_codec import pack, unpack
from zmqcluster.runtime.connections import session_driver
from zmqcluster.runtime.node import Node
from zmqcluster.testing import Simulation

WARP = "warp"  # the capability of the later version
UNKNOWN_KIND = 15  # of a control frame
UNKNOWN_ENVELOPE = 60


@pytest.fixture
def later(monkeypatch: pytest.MonkeyPatch, cluster: MemoryCluster) -> Any:
    """Starts nodes of the later version; their HELLO and WELCOME have fields that the current version does not know."""
    names: set[str] = set()

    def encode_more(message: Any) -> bytes:
        frame = control_messages.encode_control(message)
        speaker = getattr(message, "node", None)
        if speaker is None or speaker.name not in names:
            return frame
        return frame[:1] + pack({**unpack(frame[1:]), "warp_factor": 9, "coils": [{"left": 1.5}, None]})

    def start(name: str) -> Node:
        names.add(name)
        node = Node(name, transport=cluster.network.transport(name), timing=TIMING, incarnation=len(cluster.nodes) + 1)
        node.versions = (1, 2)
        node.capabilities = (*node.capabilities, WARP)
        return cluster.start(node)

    monkeypatch.setattr(session_driver, "encode_control", encode_more)
    return start


def warp(node: Node, peer: str) -> bool:
    """Send a frame of the later version, if it was agreed on with ``peer``; return whether it was sent."""
    terms = node.terms(peer)
    if terms is None or terms.version < 2 or WARP not in terms.capabilities:
        return False
    assert node.links
    dial = node.links.peers.get_or_add(peer).dial
    assert dial
    return dial.frame_sender.push_bytes(bytes([UNKNOWN_KIND]) + pack({"factor": 9}))


def test_two_versions_then_the_highest_common_version_and_common_capabilities(
    cluster: MemoryCluster, later: Any
) -> None:
    old, new, newer = cluster.node(A), later(B), later(C)
    _, received = cluster.inbox(old)
    cluster.joined(new, old)
    assert cluster.run(newer.connect(A))  # the mesh connects it to the other new node
    cluster.loop.run_ms(50)
    common = tuple(sorted(old.capabilities))
    assert old.terms(B) == new.terms(A) == Terms(1, common)
    assert new.terms(C) == newer.terms(B) == Terms(2, tuple(sorted((*common, WARP))))
    assert old.counters["control_malformed"] == 0 and received == []


def test_two_versions_then_messages_gossip_and_monitors_work(cluster: MemoryCluster, later: Any) -> None:
    old, new = cluster.node(A), later(B)
    cluster.joined(new, old)
    for here, there in ((old, new), (new, old)):
        _, received = cluster.inbox(there)
        here.scheduler.context.copy().run(zc.send, ("inbox", str(there.name)), "hello")
        listener, gossip = cluster.inbox(there)
        there.subscribe("news", listener)
        reasons: list[Any] = []

        async def watch(there: Node = there, reasons: list[Any] = reasons) -> None:
            zc.monitor(("nobody", str(there.name)))
            reasons.append((await zc.receive()).reason)

        here.scheduler.spawn(watch())
        cluster.loop.run_ms(20)
        here.publish("news", 5)
        cluster.loop.run_ms(20)
        assert received == ["hello"] and reasons == [zc.NoProcess()]
        assert gossip == [zc.Gossip(str(here.name), "news", 5)]
    cluster.loop.run_ms(3 * TIMING.verify_ms)
    assert (old.nodes(), new.nodes()) == ([B], [A])


def test_new_frame_then_sent_only_to_nodes_that_know_it(cluster: MemoryCluster, later: Any) -> None:
    old, new, newer = cluster.node(A), later(B), later(C)
    assert cluster.run(new.connect(A)) and cluster.run(new.connect(C))
    cluster.loop.run_ms(50)
    assert (warp(new, A), warp(new, C), warp(new, "z@10.0.0.9")) == (False, True, False)
    cluster.loop.run_ms(50)
    assert old.counters["control_malformed"] == 0
    assert newer.counters["control_malformed"] == 1  # it arrived; no code reads it yet


def test_new_frame_to_an_old_node_then_dropped_and_the_session_stays(
    cluster: MemoryCluster, later: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    old, new = cluster.node(A), later(B)
    cluster.joined(new, old)
    monkeypatch.setattr(new, "terms", lambda _: Terms(2, (WARP,)))
    assert warp(new, A)
    cluster.loop.run_ms(50)
    assert old.counters["control_malformed"] == 1 and old.nodes() == [B]


@pytest.mark.parametrize(
    "lacking",
    ["indexes", "broadcasts", "greets", "stamps", "texts ends", "ends", "credit", "enums room"],
    ids=["0.2", "0.3", "0.4", "0.5", "0.6", "0.7", "0.8", "0.9"],
)
@pytest.mark.parametrize("dialler", ["old", "new", "both"])
def test_node_before_the_last_release_then_refused_with_the_release_to_pass_through(
    cluster: MemoryCluster, dialler: str, lacking: str, caplog: pytest.LogCaptureFixture
) -> None:
    old = Node(A, transport=cluster.network.transport(A), timing=TIMING)
    old.capabilities = tuple(each for each in old.capabilities if each not in lacking.split())
    cluster.start(old)
    new = cluster.node(B)
    dials = {"old": [(old, B)], "new": [(new, A)], "both": [(old, B), (new, A)]}[dialler]
    for attempt in [cluster.loop.create_task(node.connect(peer)) for node, peer in dials]:
        assert not cluster.run(asyncio.wait_for(attempt, 10))
    cluster.loop.run_ms(50)
    advice = (
        f"{A} runs a release before 0.10.0: upgrade the cluster to zmqcluster 0.10.0 first, "
        "or stop all nodes of the older release before you start this one"
    )
    assert {f"{B} refused {A}: {advice}", f"{A} was refused by {B}: {advice}"} <= set(caplog.messages)
    node, peer = dials[0]
    assert advice in str(node.last_problem(peer)) and old.nodes() == new.nodes() == []
    assert is_too_old(str(node.last_problem(peer))) and not is_too_old("nobody listens there")


@pytest.mark.parametrize(
    ("lacking", "added"),
    [
        pytest.param("mesh watch", [], id="0.10 without mesh"),
        pytest.param("texts", ["quiet"], id="0.10 gateway"),
        pytest.param("mesh watch texts", ["quiet"], id="0.10 gateway without mesh"),
        pytest.param("", [f"feature{number}" for number in range(500)], id="later release"),
    ],
)
def test_node_of_a_neighbouring_release_is_accepted(cluster: MemoryCluster, lacking: str, added: list[str]) -> None:
    other = Node(A, transport=cluster.network.transport(A), timing=TIMING)
    other.capabilities = (*(each for each in other.capabilities if each not in lacking.split()), *added)
    cluster.start(other)
    assert cluster.run(cluster.node(B).connect(A))


def test_unknown_envelope_then_only_it_is_dropped() -> None:
    network = SchedulerNetwork("a", "b")
    network.connect("a", "b")
    box = Recorder(network["b"])
    unknown = bytes([UNKNOWN_ENVELOPE]) + encode_varint(box.pid.id) + encode({"factor": 9})
    known = b"\x01" + encode_varint(box.pid.id) + encode("hello")
    envelopes = b"".join(struct.pack(">I", len(each)) + each for each in (unknown, known))
    network["b"].feed_bytes(b"a>b", struct.pack(">BQQQQ", 1, network.connection("b", "a").epoch, 1, 0, 0) + envelopes)
    network["b"].drain()
    hooks = network.hooks["b"]
    assert box.messages == ["hello"] and hooks.named("on_connection_broken") == []
    assert len(hooks.named("on_undecodable")) == 1
    network.close()


def test_error_class_that_the_caller_lacks_then_call_refused_with_its_text(monkeypatch: pytest.MonkeyPatch) -> None:
    class ShelfFull(errors.ProcessError):
        """{0.shelf} is full."""

        FIELDS = ("shelf",)

    class Wider(errors.NoSuchMethod):
        FIELDS = (*errors.NoSuchMethod.FIELDS, "advice")

    network = SchedulerNetwork("a", "b")
    network.connect("a", "b")
    echo = Echo()
    start_echo(network["b"], echo, name="echo")
    calls = [network["a"].call(("echo", "b"), "hold", None) for _ in range(2)]
    network.run()
    with monkeypatch.context() as later:  # known to b only
        later.setattr(errors, "ShelfFull", ShelfFull, raising=False)
        echo.held[0].fail(ShelfFull("top"))
        Wider.__name__ = "NoSuchMethod"
        later.setattr(errors, "NoSuchMethod", Wider)
        echo.held[1].fail(Wider("echo", "call", "ask", "upgrade"))
    network.run()
    failures = [outcome(call) for call in calls]
    assert [type(each) for each in failures] == [errors.CallRefused] * 2
    assert [(each.kind, each.text) for each in failures] == [
        ("ShelfFull", "top"),
        ("NoSuchMethod", "echo, call, ask, upgrade"),
    ]
    network.close()


# --- a rolling upgrade


class Worker(zc.GenServer):
    @zc.call
    def ask(self) -> str:
        return "here"


names, workers = zc.ClusterRegistry("upgrade.names"), zc.ClusterSupervisor("upgrade.workers")


class Site(zc.Supervisor):
    children = [names, workers]


async def site() -> None:
    await Site.start_link()
    await zc.forever()


async def use() -> str:
    """Find or start the worker, and call it."""
    worker = await workers.ensure("one", Worker, name=names.via("one"))
    return await worker.ask()


def upgrade(simulation: Simulation, versions: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    """Restart every node with other versions, one after the other. The worker answers all the time."""
    monkeypatch.setattr("zmqcluster.runtime.node.VERSION_MIN", versions[0])
    monkeypatch.setattr("zmqcluster.runtime.node.VERSION_MAX", versions[1])
    for name in simulation.names:
        simulation.stop(name)
        simulation.run_ms(200)
        others = [each for each in simulation.names if each != name]
        assert [simulation.run_on(each, use) for each in others] == ["here"] * len(others)
        simulation.restart(name)
        simulation.eventually(lambda: all(len(simulation.node(n).nodes()) == 2 for n in simulation.names), 10_000)
        assert simulation.run_on(name, use) == "here"


def test_rolling_upgrade_keeps_working_and_ends_with_the_new_version(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with Simulation(seed=1, nodes=3) as simulation:
        for name in simulation.names:
            simulation.start(name, site)
        simulation.eventually(lambda: all(len(simulation.node(n).nodes()) == 2 for n in simulation.names), 10_000)
        assert simulation.run_on("a", use) == "here"
        for versions, agreed in (((1, 2), 2), ((2, 3), 3)):
            upgrade(simulation, versions, monkeypatch)
            assert {version_of(simulation, one, other) for one in "abc" for other in "abc" if one != other} == {agreed}
        simulation.stop("c")
        monkeypatch.setattr("zmqcluster.runtime.node.VERSION_MIN", 1)
        monkeypatch.setattr("zmqcluster.runtime.node.VERSION_MAX", 1)
        simulation.restart("c")  # its version is no longer supported
        simulation.run_ms(5_000)
        assert simulation.node("c").nodes() == []
        problem = simulation.node("c").last_problem(simulation.full_name("a"))
        assert problem == "refused: this node speaks versions (2, 3), not (1, 1)"


def version_of(simulation: Simulation, one: str, other: str) -> int:
    terms = simulation.node(one).terms(simulation.full_name(other))
    assert terms is not None
    return terms.version
