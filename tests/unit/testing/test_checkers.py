"""Each checker accepts a healthy cluster and reports each planted violation."""

import pytest

from zmqcluster.ids import Pid
from zmqcluster.testing import checkers
from zmqcluster.testing.trace import TraceEntry

P1, P2, P3 = Pid("a", 1, 1), Pid("b", 1, 2), Pid("b", 1, 3)
RUNNING = {"w1": [P1], "w2": [P2]}
VIEWS = {"a": {"w1": P1, "w2": P2}, "b": {"w1": P1, "w2": P2}}
MESH = {"a": ["b", "c"], "b": ["a", "c"], "c": ["a", "b"]}


def test_healthy_cluster_has_no_violation() -> None:
    assert checkers.one_process_per_id(["w1", "w2"], RUNNING) == []
    assert checkers.names_resolve(["w1", "w2"], RUNNING, VIEWS) == []
    assert checkers.full_mesh(MESH) == []


@pytest.mark.parametrize(
    ("running", "problem"),
    [
        ({"w1": [P1]}, "w2: no process runs"),
        ({"w1": [P1], "w2": []}, "w2: no process runs"),
        ({**RUNNING, "w2": [P2, P3]}, "w2: 2 processes run"),
        ({**RUNNING, "w3": [P3]}, "w3: runs at"),
    ],
    ids=["lost", "empty", "doubled", "orphan"],
)
def test_one_process_per_id_when_it_is_violated_then_the_id_is_named(
    running: dict[str, list[Pid]], problem: str
) -> None:
    assert [each[: len(problem)] for each in checkers.one_process_per_id(["w1", "w2"], running)] == [problem]


@pytest.mark.parametrize(
    ("answer", "problem"), [(None, "w2: unknown at b"), (P3, "w2: at b it leads to")], ids=["lost", "dead pid"]
)
def test_names_resolve_when_it_is_violated_then_name_and_node_are_named(answer: Pid | None, problem: str) -> None:
    views = {**VIEWS, "b": {"w1": P1, "w2": answer}}
    assert [each[: len(problem)] for each in checkers.names_resolve(["w1", "w2"], RUNNING, views)] == [problem]


@pytest.mark.parametrize(
    ("seen", "problem"),
    [(["a"], "b: not connected to c"), (["a", "c", "z"], "b: connected to z, which is not there")],
    ids=["missing", "ghost"],
)
def test_full_mesh_when_it_is_violated_then_both_nodes_are_named(seen: list[str], problem: str) -> None:
    assert checkers.full_mesh({**MESH, "b": seen}) == [problem]


def test_equal_views_when_one_differs_then_its_node_is_named() -> None:
    assert checkers.equal_views("children", {"a": [1], "b": [1]}) == []
    assert checkers.equal_views("children", {"a": [1], "b": [2]}) == ["children: b and a differ"]


def test_only_connected_names_reports_a_process_of_a_lost_node() -> None:
    assert checkers.only_connected_names({"a": ["b"], "b": ["a"]}, VIEWS) == []
    problems = checkers.only_connected_names({"a": [], "b": ["a"]}, VIEWS)
    assert problems == ["w2: at a it leads to b, which is not connected"]


def entries(*events: str) -> list[TraceEntry]:
    return [TraceEntry(float(at_ms), "a", event) for at_ms, event in enumerate(events)]


def test_alternating_when_it_holds_then_no_violation() -> None:
    healthy = entries("start", "node_up b", "node_up c", "node_down b", "node_up b", "start", "node_up b")
    assert checkers.alternating(healthy) == []


@pytest.mark.parametrize(
    "events",
    [("node_up b", "node_up b"), ("node_down b",), ("node_up b", "node_down b", "node_down b")],
    ids=["twice up", "down first", "twice down"],
)
def test_alternating_when_it_is_violated_then_the_event_is_named(events: tuple[str, ...]) -> None:
    problem = f"a: {events[-1].replace(' ', ' of ')} at {len(events) - 1}.0 ms does not alternate"
    assert checkers.alternating(entries(*events)) == [problem]


@pytest.mark.parametrize("numbers", [[1, 3], [1, 1], [2, 1]], ids=["gap", "repeat", "exchange"])
def test_contiguous_when_it_is_violated_then_both_numbers_are_named(numbers: list[int]) -> None:
    assert checkers.contiguous({"a to b": [5, 6, 7]}) == []
    assert checkers.contiguous({"a to b": numbers}) == [f"a to b: {numbers[1]} follows {numbers[0]}"]
