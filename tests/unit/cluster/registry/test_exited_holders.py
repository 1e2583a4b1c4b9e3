"""Every read of a registry agrees with its lookups about a process that has just exited on this node."""

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from zmqcluster.network.protocol.replication.replicated_map import KEYS_AT_ONCE_MAX
from zmqcluster.testing import Simulation


def assert_only_survivor(names: Any, holder: zc.Pid) -> None:
    assert names.lookup("k0") is None
    assert (names.count(), names.keys(holder), names.keys()) == (1, [], ["survivor"])
    if isinstance(names, zc.ClusterRegistry):
        assert [row.key for row in names.select()] == ["survivor"]
        assert names.count_select() == 1


@pytest.mark.parametrize(("is_strong", "count"), [(False, 2), (False, 3 * KEYS_AT_ONCE_MAX), (True, 2)])
def test_names_of_a_killed_process_are_not_counted_or_listed(is_strong: bool, count: int) -> None:
    """It is unwound later in the run queue, and many names are then removed in steps."""

    async def check() -> None:
        names = zc.StrongRegistry("names", voters=[zc.node().name]) if is_strong else zc.ClusterRegistry("names")
        await names.start_link()
        holder = zc.spawn(zc.forever)
        await names.register("survivor")
        for number in range(count):
            await names.register(f"k{number}", holder)
        assert names.count() == count + 1
        zc.monitor(holder)

        zc.exit(holder, zc.Kill())

        assert_only_survivor(names, holder)
        await zc.receive()
        assert_only_survivor(names, holder)
        await asyncio.sleep(0.1)
        assert_only_survivor(names, holder)

    with Simulation(1, 1) as cluster:
        cluster.start("a")
        cluster.run_on("a", check, 30_000)
