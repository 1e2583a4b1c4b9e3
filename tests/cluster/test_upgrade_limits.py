"""A limit while a node of 0.2.0 is a member. See test_upgrade.py."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cluster import test_upgrade_expiry
from tests.cluster.test_upgrade_expiry import NEW, OLD, until
from tests.support.node_process import free_name

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not OLD, reason="needs a built 0.2.0: make test-upgrade")]

start = test_upgrade_expiry.start


def test_limit_is_refused_and_its_jobs_are_held_until_0_2_has_left(start: Any) -> None:
    old_name, new_name = free_name("old"), free_name("new")
    with start(NEW, new_name, program="limit_node") as new:
        with start(OLD, old_name, new_name, program="limit_node"):
            until(lambda: new("peers"))
            assert f"upgrade {old_name}" in new("start_tree")
        until(lambda: not new("peers"))
        assert new("start_tree") is None

        with start(OLD, old_name, new_name, program="limit_node"):
            until(lambda: new("peers"))
            assert new("start_jobs", 1, None) is None
            problem = f"the limit 'provider' needs zmqcluster 0.3 on all nodes: upgrade {old_name}"
            until(lambda: new("jobs") == [["waiting", problem]])
        until(lambda: new("jobs") == [] and new("permits") == 0)
