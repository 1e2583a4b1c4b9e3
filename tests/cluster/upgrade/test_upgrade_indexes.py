"""An index on SQLite and PostgreSQL that nodes of this release and of the last one maintain. See test_upgrade.py."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cluster.upgrade import test_upgrade_expiry
from tests.cluster.upgrade.test_upgrade_expiry import until
from tests.support.node_process import free_name
from tests.support.releases import NEW, OLD, from_0_3_to_0_9, needs_release

pytestmark = pytest.mark.cluster

start = test_upgrade_expiry.start


@from_0_3_to_0_9
def test_index_that_an_earlier_release_has_built_is_continued(start: Any, python: str) -> None:
    with start(python, free_name("old"), program="index_node") as old:
        assert old("mark", "x", "paid") is None
        until(lambda: old("find", "paid") == ["x"])
        catalog = old("catalog")
    with start(NEW, free_name("new"), program="index_node") as new:
        assert new("mark", "y", "paid") is None
        assert new("find", "paid") == ["x", "y"]
        assert new("catalog") == catalog


@needs_release
def test_index_stays_complete_through_an_upgrade_and_a_rollback(start: Any) -> None:
    old_name, new_name = free_name("old"), free_name("new")
    with start(OLD, old_name, program="index_node") as old:
        assert old("mark", "x", "paid") is None
        until(lambda: old("find", "paid") == ["x"])
        catalog = old("catalog")
        with start(NEW, new_name, old_name, program="index_node") as new:
            until(lambda: old("peers") and new("peers"))
            assert [new("mark", "x", "sent"), new("mark", "y", "paid"), old("mark", "z", "paid")] == [None] * 3
            for node in (old, new):
                assert [node("find", "paid"), node("find", "sent")] == [["y", "z"], ["x"]]
        assert old("mark", "y", "sent") is None
        assert [old("find", "paid"), old("find", "sent"), old("catalog")] == [["z"], ["x", "y"], catalog]
