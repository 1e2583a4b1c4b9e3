"""An index on SQLite and PostgreSQL while a node of 0.2.0 is a member. See test_upgrade.py."""

from __future__ import annotations

from typing import Any

import pytest

from tests.cluster import test_upgrade_expiry
from tests.cluster.test_upgrade_expiry import NEW, OLD, until
from tests.support.node_process import free_name

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not OLD, reason="needs a built 0.2.0: make test-upgrade")]

start = test_upgrade_expiry.start


def test_index_is_refused_or_withdrawn_until_0_2_has_left(start: Any) -> None:
    old_name, new_name = free_name("old"), free_name("new")
    with start(NEW, new_name, program="index_node") as new:
        with start(OLD, old_name, new_name, program="index_node") as old:
            until(lambda: new("peers"))
            assert old("mark", "x", "paid") is None
            assert f"upgrade {old_name} first" in new("mark", "y", "paid")
        until(lambda: not new("peers"))
        assert new("mark", "y", "paid") is None
        until(lambda: isinstance(new("find", "paid"), list))
        assert new("find", "paid") == ["x", "y"]

        with start(OLD, old_name, new_name, program="index_node") as old:
            until(lambda: '"waiting"' in new("catalog"))
            assert [old("mark", "x", "sent"), old("mark", "z", "paid"), new("mark", "w", "paid")] == [None] * 3
            assert f"{old_name} must be upgraded" in new("find", "paid")
        until(lambda: isinstance(new("find", "paid"), list))
        assert [new("find", "paid"), new("find", "sent")] == [["w", "y", "z"], ["x"]]
