"""Steps of a cookie rotation on all nodes, and their reports."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

import pytest

from tests.support.loops import on_loop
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
