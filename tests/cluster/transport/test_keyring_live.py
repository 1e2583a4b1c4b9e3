"""Changes of the cookie while nodes exchange messages: no message is lost and no session ends, over tcp and ipc."""

import asyncio

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.nodes.socket_cluster import SocketCluster, Traffic
from tests.support.nodes.socket_cluster import cluster as cluster
from zmqcluster.errors import UsageError
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.runtime.node import Node

pytestmark = pytest.mark.cluster

OLD, NEW = "the old cookie", "the new cookie"


async def connect_all(*nodes: Node) -> None:
    for node in nodes:
        for other in nodes:
            if other is not node:
                assert await node.connect(str(other.name))


def is_meshed(*nodes: Node) -> bool:
    return all(len(node.nodes()) == len(nodes) - 1 for node in nodes)


@pytest.mark.parametrize("encryption", ["curve", "none"])
@on_loop
async def test_rotation_in_a_running_cluster_loses_no_message_and_ends_no_session(
    cluster: SocketCluster, encryption: str
) -> None:
    nodes = [await cluster.start(letter, cookie=OLD, encryption=encryption) for letter in "abc"]
    await connect_all(*nodes)
    traffics = [Traffic(nodes[0], nodes[1]), Traffic(nodes[1], nodes[2])]
    for step in ("add", "use"):
        for node in nodes:
            getattr(node.keyring, step)(NEW)
            getattr(node.keyring, step)(NEW)
            await eventually(lambda: is_meshed(*nodes))
        newcomer = await cluster.start("n", cookie=Keyring(OLD, NEW), encryption=encryption)
        await connect_all(newcomer, *nodes)
        await cluster.stop("n")
    for node in nodes:
        with pytest.raises(UsageError, match="in use"):
            node.keyring.remove(NEW)
        node.keyring.remove(OLD)
        node.keyring.remove(OLD)
    for traffic in traffics:
        await traffic.end()
    assert [event for letter in "abc" for event in cluster.events[letter] if event.startswith("down")] == [
        "down n left"
    ] * 6
    fresh = await cluster.start("f", cookie=NEW, encryption=encryption)
    await connect_all(fresh, *nodes)
    assert all(node.keyring.ids() == Keyring(NEW).ids() for node in nodes)


@pytest.mark.parametrize("encryption", ["curve", "none"])
@on_loop
async def test_node_with_a_removed_cookie_cannot_connect_and_learns_nothing(
    cluster: SocketCluster, encryption: str
) -> None:
    a = await cluster.start("a", cookie=Keyring(NEW, OLD), encryption=encryption)
    a.keyring.remove(OLD)
    late = await cluster.start("b", cookie=OLD, encryption=encryption)
    assert not await late.connect(str(a.name), timeout_s=2)
    assert not await a.connect(str(late.name), timeout_s=2)
    assert (late.nodes(), a.nodes()) == ([], [])
    assert a.counters["auth_failed"] > 0
    assert late.links is not None
    assert late.links.peers.get(str(a.name)) is None  # neither an incarnation nor a cluster name


@on_loop
async def test_session_that_ends_after_a_rotation_is_set_up_again_with_the_new_cookie(cluster: SocketCluster) -> None:
    a, b = [await cluster.start(letter, cookie=OLD) for letter in "ab"]
    await connect_all(a, b)
    for step in ("add", "use"):
        for node in (a, b):
            getattr(node.keyring, step)(NEW)
    for node in (a, b):
        node.keyring.remove(OLD)
    assert a.disconnect(str(b.name))
    await eventually(lambda: not b.nodes())
    await connect_all(a, b)
    traffic = Traffic(a, b)
    await eventually(lambda: len(traffic.received) > 100)
    await traffic.end()


@on_loop
async def test_heartbeats_arrive_after_a_change_of_the_publishers_cookie(cluster: SocketCluster) -> None:
    a, b = [await cluster.start(letter, cookie=Keyring(OLD, NEW)) for letter in "ab"]
    await connect_all(a, b)
    a.keyring.use(NEW)  # b still dials with the old cookie first
    assert b.disconnect(str(a.name))
    await eventually(lambda: not a.nodes())
    assert await b.connect(str(a.name))
    await eventually(lambda: a.nodes() and b.nodes())
    before = [list(cluster.events[letter]) for letter in "ab"]
    await asyncio.sleep(2 * a.timing.silence_ms / 1000)  # a node without heartbeats would be suspected by then
    assert [cluster.events[letter] for letter in "ab"] == before
    assert b.counters["auth_failed"] == 0


@on_loop
async def test_nodes_connected_over_ipc_use_the_new_cookie_too(cluster: SocketCluster) -> None:
    a, b = [await cluster.start(letter, cookie=Keyring(OLD, NEW), over_ipc=True) for letter in "ab"]
    await connect_all(a, b)
    for step in ("use", "remove"):
        for node in (a, b):
            getattr(node.keyring, step)(NEW if step == "use" else OLD)
    assert a.disconnect(str(b.name))
    await eventually(lambda: not b.nodes())
    await connect_all(a, b)


@on_loop
async def test_node_is_dialled_with_the_cookie_set_for_it(cluster: SocketCluster) -> None:
    a, b = await cluster.start("a", cookie="of a"), await cluster.start("b", cookie="of b")
    assert not await a.connect(str(b.name), timeout_s=1)
    a.set_cookie(str(b.name), "of b")
    assert not await a.connect(str(b.name), timeout_s=1)  # b cannot dial a
    b.set_cookie(str(a.name), "of a")
    await connect_all(a, b)
    traffic = Traffic(a, b)
    await eventually(lambda: len(traffic.received) > 100)
    await traffic.end()


@on_loop
async def test_set_cookie_without_an_own_cookie_is_an_error(cluster: SocketCluster) -> None:
    a = await cluster.start("a")
    with pytest.raises(UsageError):
        a.set_cookie("b@127.0.0.1:7102", "of b")
