"""Steps of a cookie rotation on all nodes, and their reports."""

from collections.abc import Coroutine
from typing import Any

import pytest

from tests.support.loops import eventually, on_loop
from tests.support.nodes.socket_cluster import SocketCluster
from tests.support.nodes.socket_cluster import cluster as cluster
from zmqcluster.cluster import keyring
from zmqcluster.errors import UsageError
from zmqcluster.network.transport.security.keyring import Keyring
from zmqcluster.runtime.lifecycle.first_process import start_first_process
from zmqcluster.runtime.node import Node

pytestmark = pytest.mark.cluster

OLD, NEW = "the old cookie", "the new cookie"


async def on(node: Node, work: Coroutine[Any, Any, Any]) -> Any:
    """Run ``work`` as a process of ``node``, and return its result."""
    return await start_first_process(node, lambda: work)[1]


async def trio(cluster: SocketCluster, **options: Any) -> list[Node]:
    nodes = [await cluster.start(letter, **options) for letter in "abc"]
    for other in nodes[1:]:
        assert await nodes[0].connect(str(other.name))
    return nodes


@on_loop
async def test_each_step_changes_all_nodes_and_reports_it(cluster: SocketCluster) -> None:
    nodes = await trio(cluster, cookie=OLD)
    names = sorted(str(node.name) for node in nodes)
    for step, cookie, left in (
        (keyring.add, NEW, Keyring(OLD, NEW)),
        (keyring.use, NEW, Keyring(NEW, OLD)),
        (keyring.remove, OLD, Keyring(NEW)),
    ):
        for _ in range(2):
            report = await on(nodes[0], step(cookie))
            assert (str(report), report.is_complete) == ("3 of 3 nodes", True)
            assert report.ids == dict.fromkeys(names, left.ids())
    assert all(node.keyring.ids() == Keyring(NEW).ids() for node in nodes)
    assert (await on(nodes[1], keyring.ids())).ids[names[0]] == Keyring(NEW).ids()


@on_loop
async def test_node_that_refuses_a_step_is_reported_with_its_reason(cluster: SocketCluster) -> None:
    nodes = await trio(cluster, cookie=OLD)
    for node in nodes[:2]:
        node.keyring.add(NEW)
    report = await on(nodes[0], keyring.use(NEW))
    assert (len(report.ids), report.is_complete) == (2, False)
    assert str(report).startswith("2 of 3 nodes; c@")
    assert "add it first" in report.failed[str(nodes[2].name)]
    report = await on(nodes[0], keyring.remove(NEW))
    assert len(report.ids) == 1  # c does not have the cookie, which is fine; the others use it


@on_loop
async def test_disconnected_node_is_reported_until_it_has_left_in_order(cluster: SocketCluster) -> None:
    """Otherwise the next steps would lock it out, although the report said that all nodes had taken them."""
    nodes = await trio(cluster, cookie=OLD, connect_all=False)
    nodes[0].disconnect(str(nodes[2].name))
    report = await on(nodes[0], keyring.add(NEW))
    assert str(report) == f"2 of 3 nodes; {nodes[2].name}: it is not connected"
    assert await nodes[0].connect(str(nodes[2].name))
    assert (await on(nodes[0], keyring.add(NEW))).is_complete
    await cluster.stop("c")
    assert str(await on(nodes[0], keyring.use(NEW))) == "2 of 2 nodes"


@on_loop
async def test_cookie_is_not_sent_over_unencrypted_connections(cluster: SocketCluster) -> None:
    nodes = await trio(cluster, cookie=OLD, encryption="none")
    with pytest.raises(UsageError, match="not encrypted"):
        await on(nodes[0], keyring.add(NEW))
    assert all(node.keyring.ids() == Keyring(OLD).ids() for node in nodes)


@on_loop
async def test_step_on_a_node_without_a_cookie_then_usage_error(cluster: SocketCluster) -> None:
    node = await cluster.start("a")
    with pytest.raises(UsageError, match="no cookie"):
        await on(node, keyring.add(NEW))


@on_loop
async def test_removal_disconnects_only_the_peer_that_lacks_the_new_cookie(cluster: SocketCluster) -> None:
    """The steps do not reach a hidden node, such as a command that someone has left running."""
    nodes = await trio(cluster, cookie=OLD)
    hidden = await cluster.start("h", cookie=OLD, hidden=True)
    assert await hidden.connect(str(nodes[1].name))
    for step, cookie in ((keyring.add, NEW), (keyring.use, NEW), (keyring.remove, OLD)):
        assert (await on(nodes[0], step(cookie))).is_complete
    await eventually(lambda: not nodes[1].nodes("hidden") and not hidden.nodes("connected"))
    assert not await hidden.connect(str(nodes[1].name), timeout_s=2)
    assert str(await on(nodes[0], keyring.ids())) == "3 of 3 nodes"
    assert not [event for letter in "ac" for event in cluster.events[letter] if event.startswith("down")]


@pytest.mark.parametrize("encryption", ["curve", "none"])
@on_loop
async def test_removal_on_one_node_keeps_the_peer_with_its_own_cookie(cluster: SocketCluster, encryption: str) -> None:
    a, old = [await cluster.start(letter, cookie=OLD, encryption=encryption, connect_all=False) for letter in "ab"]
    foreign = await cluster.start("f", cookie="another cluster", encryption=encryption, connect_all=False)
    a.set_cookie(str(foreign.name), "another cluster")
    foreign.set_cookie(str(a.name), OLD)
    assert await a.connect(str(old.name)) and await a.connect(str(foreign.name))
    a.keyring.add(NEW)
    a.keyring.use(NEW)
    a.keyring.remove(OLD)
    await eventually(lambda: not old.nodes())
    assert not await old.connect(str(a.name), timeout_s=2)
    assert a.nodes() == [str(foreign.name)]
