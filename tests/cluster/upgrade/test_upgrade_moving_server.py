"""A Singleton that subscribes in ``init`` moves between a node of this release and one of 0.9.0."""

import time

import pytest

from tests.support.bus.pricer_cluster import PricerCluster
from tests.support.releases import NEW, OLD, needs_release

pytestmark = needs_release


@pytest.mark.parametrize(("first", "second"), [(NEW, OLD), (OLD, NEW)], ids=["to 0.9", "from 0.9"])
def test_only_the_ticks_of_the_move_are_missed(tmp_path, first, second):
    with PricerCluster(tmp_path) as cluster:
        cluster.start("a", first)
        cluster.start_feed(bad_every=10**9)
        cluster.publish(0, 1_000)
        cluster.wait_for_tick(999)
        cluster.start("b", second)
        cluster.publish(1_000, 20_000)
        cluster.stop("a")
        end = 20_000
        while cluster.notes("tick")[-1][0] == "a" and end < 26_000:  # until the next instance has subscribed
            cluster.publish(end, end + 1)
            end += 1
            time.sleep(0.01)
        cluster.wait_for_tick(end - 1)
        of_a, of_b = ([number for node, number in cluster.notes("tick") if node == name] for name in "ab")
        assert of_a == list(range(len(of_a)))
        assert of_b == list(range(of_b[0], end))
        assert of_b[0] > of_a[-1]
    assert "Traceback" not in (tmp_path / "log").read_text()
    assert "malformed" not in (tmp_path / "log").read_text()
