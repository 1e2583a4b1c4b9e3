"""A node asks the system about once a tick whether its host is overloaded."""

import pytest

from tests.support.loops import on_loop
from tests.support.nodes.socket_cluster import cluster as cluster
from zmqcluster.support.system import processes

pytestmark = pytest.mark.cluster


@on_loop
async def test_load_is_read_once_for_all_late_peers_and_again_at_the_next_tick(cluster, monkeypatch):
    links = (await cluster.start("a")).links
    loads = [True, False]
    now_ms = links.now_ms() + 1_000
    with monkeypatch.context() as patch:
        patch.setattr(processes, "is_host_overloaded", lambda: loads.pop(0))
        patch.setattr(links, "now_ms", lambda: now_ms)
        assert [links.is_host_overloaded() for _ in range(3)] == [True] * 3
        now_ms += links._timing.tick_ms
        assert not links.is_host_overloaded()
    assert not loads
