"""The watch finds the nodes of a cluster, and asks them while a page is open."""

import pytest

from tests.support.nodes.memory_cluster import TIMING, A, B, C, MemoryCluster, as_process, cluster
from zmqcluster import Node
from zmqcluster.tools.dashboard.view import View
from zmqcluster.tools.dashboard.watch import ClusterWatch, check_up
from zmqcluster.tools.monitoring import inspect

__all__ = ["cluster"]

D, WEB = "d@10.0.0.4:7100", "web@10.0.0.5:7100"


async def open_page(watch: ClusterWatch, nodes: int) -> View:
    """Read until the page shows so many nodes, and close it."""
    views = watch.views()
    async for view in views:
        if len(view.nodes) == nodes:
            break
    await views.aclose()  # type: ignore[attr-defined]
    return view


@pytest.fixture
def hidden(cluster: MemoryCluster) -> Node:
    """A hidden node beside a cluster of two."""
    a, b, hidden = (cluster.node(name, **options) for name, options in ((A, {}), (B, {}), (C, {"hidden": True})))
    for node in (a, b):
        node.scheduler.spawn(inspect.serve())
    cluster.joined(a, b)
    return hidden


def test_a_hidden_node_finds_all_through_the_nodes_of_the_last_time(hidden: Node, cluster: MemoryCluster) -> None:
    watch = ClusterWatch(hidden, ["gone@10.0.0.9:7100", A])
    view = cluster.run(open_page(watch, 2))
    assert [row.name for row in view.nodes] == ["a", "b"]
    assert watch.targets == [A, B]


def test_the_last_view_is_not_repeated_while_polls_fail(hidden, cluster, monkeypatch, caplog) -> None:
    watch = ClusterWatch(hidden, [A])

    async def read() -> list[View]:
        views = []
        async for view in watch.views(10.0):
            views.append(view)
            monkeypatch.setattr(watch.open_work, "add", lambda _: 1 / 0)
        return views

    assert len(cluster.run(read())) == 1
    assert "could not poll the cluster" in caplog.text
    caplog.clear()


def test_a_hidden_node_that_has_lost_all_nodes_connects_again(hidden: Node, cluster: MemoryCluster) -> None:
    watch = ClusterWatch(hidden, [A])

    async def lose_all() -> list[list[str]]:
        seen = []
        async for view in watch.views(10.0):
            seen.append([row.state for row in view.nodes])
            if len(seen) == 1:
                for name in hidden.nodes():
                    hidden.disconnect(name)
        return seen

    states = cluster.run(lose_all())
    assert states[0] == states[-1] == ["up", "up"]


def check(hidden: Node, cluster: MemoryCluster, seeds: list[str]) -> tuple[set[str], list[tuple[str, str, bool]]]:
    """Return the nodes that ``check_up`` has reached, and its findings."""
    task = as_process(hidden, lambda: cluster.loop.create_task(check_up(seeds)))
    cluster.loop.run_ms(10_000)
    summary, found = task.result()
    return set(summary.peers), [(each.kind, each.text, each.is_problem) for each in found]


def test_a_check_reports_a_partition_whose_sides_a_client_reaches(hidden: Node, cluster: MemoryCluster) -> None:
    """All nodes answer the tool, so none of them is reported as down or unreachable."""
    web = Node(WEB, transport=cluster.network.transport(WEB), timing=TIMING)
    web._become_client()
    for node in (cluster.start(web), cluster.node(D, connect_all=False)):
        node.scheduler.spawn(inspect.serve())
    assert all(cluster.run(web.connect(name)) for name in (A, B, D))
    partition = ("partition", "The network is partitioned: a b | d", True)
    assert check(hidden, cluster, [A]) == ({A, B, D, WEB}, [partition])


def test_a_check_does_not_take_separate_systems_for_a_partition(hidden: Node, cluster: MemoryCluster) -> None:
    cluster.node(D).scheduler.spawn(inspect.serve())
    assert check(hidden, cluster, [A, D]) == ({A, B, D}, [])
