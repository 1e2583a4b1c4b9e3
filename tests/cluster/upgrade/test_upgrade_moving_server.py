"""A Singleton that subscribes in ``init`` moves from a node of the last release to one of this release, and back."""

import pytest

from tests.support.bus.pricer_cluster import PricerCluster
from tests.support.releases import NEW, OLD, needs_release

pytestmark = needs_release


@pytest.mark.parametrize(
    ("publisher", "method"), [(OLD, "update"), (NEW, "on_tick")], ids=["old publisher", "renamed handler"]
)
def test_deploy_and_rollback_miss_and_repeat_no_tick(tmp_path, publisher, method):
    with PricerCluster(tmp_path) as cluster:
        cluster.start("a", OLD)
        cluster.start_feed(bad_every=10**9, python=publisher)
        cluster.publish(0, 1_000)
        cluster.wait_for_tick(999)
        end = 1_000
        for old, new, python, name in [("a", "b", NEW, method), ("b", "c", OLD, "update")]:
            cluster.start(new, python, name)
            cluster.publish(end, end + 10_000)
            cluster.stop(old)
            cluster.publish(end + 10_000, end + 10_100)
            end += 10_100
            cluster.wait_for_tick(end - 1)
            cluster.wait_until(lambda new=new: (new, 2) in cluster.notes("rate"))
            assert cluster.notes("tick")[-1][0] == new
        assert (cluster.ticks(), cluster.notes("gap")) == (list(range(end)), [])
    assert "Traceback" not in (tmp_path / "log").read_text()
    assert "malformed" not in (tmp_path / "log").read_text().lower()
