"""Checks of a chaos run: each broken promise is named, and a healthy cluster has none."""

from typing import Any

import pytest

from zmqcluster.chaos.checks import problems

PID_A, PID_B = "<a@h 1.1>", "<b@h 1.1>"


def healthy() -> dict[str, Any]:
    """Return the snapshots of two nodes, each of which runs one worker."""
    children = {"shop": {"x": ["a@h", "running"], "y": ["b@h", "running"]}}
    names = {"names": {"x": PID_A, "y": PID_B}}
    common = {"nodes": ["a@h", "b@h"], "children": children, "names": names, "ended": []}
    return {
        "a@h": {**common, "processes": {"shop": {"x": PID_A}}},
        "b@h": {**common, "processes": {"shop": {"y": PID_B}}},
    }


def test_healthy_cluster_has_no_problem() -> None:
    assert [*problems(healthy(), {"x": True, "y": None, "z": False})] == []


@pytest.mark.parametrize(
    ("node", "field", "value", "problem"),
    [
        ("a@h", "nodes", ["a@h"], "a@h is not connected to b@h"),
        ("a@h", "ended", ["names: x"], "a@h has names of processes that have ended: names: x"),
        ("b@h", "names", {"names": {"x": PID_B, "y": PID_B}}, "a@h and b@h know different names of names: x"),
        ("b@h", "processes", {"shop": {"x": PID_B, "y": PID_B}}, "workers that run more than once: x"),
        ("b@h", "processes", {"shop": {"y": PID_B, "q": PID_B}}, "workers that run, but are in no list of children: q"),
        ("b@h", "processes", {"shop": {}}, "workers listed as running that do not run: y"),
    ],
)
def test_broken_promise_is_named(node: str, field: str, value: Any, problem: str) -> None:
    snapshots = healthy()
    snapshots[node] = {**snapshots[node], field: value}
    assert problem in [*problems(snapshots, {})]


def test_what_callers_were_told_is_compared_with_what_runs() -> None:
    snapshots = healthy()
    assert [*problems(snapshots, {"z": True})] == ["acknowledged workers that do not run: z"]
    assert [*problems(snapshots, {"x": False})] == ["terminated workers that run: x"]


def test_long_lists_are_shortened() -> None:
    journal = {str(number): True for number in range(1005)}
    assert [*problems(healthy(), journal)] == ["acknowledged workers that do not run: 0, 1, 2, 3, 4 and 1,000 more"]


def test_kinds_may_have_shards_of_one_id_but_no_worker_twice() -> None:
    shard, snapshots = "zmqcluster.shard:0/1", healthy()
    for (node, snapshot), scope in zip(snapshots.items(), ("carts", "orders"), strict=True):
        snapshot["children"][scope] = {shard: [node, "running"]}
        snapshot["processes"][scope] = {shard: PID_A}
        snapshot["in_shards"] = ["carts/aisha"]
    assert [*problems(snapshots, {})] == ["workers that run more than once: carts/aisha"]
