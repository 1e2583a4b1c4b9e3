"""Scripts of the lab: only known verbs, nodes and times pass."""

from typing import Any

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.tools.lab.script import DOWN, FROZEN, Action, Faults, Script, parse_script

SCRIPT: dict[str, Any] = {"program": "available", "seed": 17, "until_ms": 8_000}


def test_actions_are_in_the_order_of_their_times_each_at_a_frame() -> None:
    crash = {"at_ms": 2_049, "do": "crash", "node": "b"}
    cut = {"at_ms": 1_000, "do": "cut", "one": ["c", "a"], "other": ["b"]}
    actions = (Action(1_000, "cut", ("ac", "b")), Action(2_000, "crash", ("b",)))
    assert parse_script({**SCRIPT, "actions": [crash, cut]}, 3) == Script("available", 17, 3, 8_000, actions)


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"seed": -1}, "seed is a whole number from 0 to"),
        ({"seed": 1.5}, "seed is a whole number"),
        ({"until_ms": 60_001}, "until_ms is a whole number from 0 to 60000, not 60001"),
        ({"program": 3}, "program is a name"),
        ({"actions": 3}, "actions is a list of at most 50"),
        ({"actions": [{"at_ms": 0, "do": "heal"}] * 51}, "actions is a list of at most 50"),
        ({"actions": [{"at_ms": 0, "do": "close"}]}, "an action is cut, heal or one of crash"),
        ({"actions": [{"at_ms": 0, "do": "run_on", "node": "a"}]}, "an action is cut, heal or one of crash"),
        ({"actions": [{"at_ms": 0, "do": "crash", "node": "f"}]}, "the nodes are a, b, c, d, e, not"),
        ({"actions": [{"at_ms": 0, "do": "cut", "one": [], "other": ["a"]}]}, "the nodes are a, b, c, d, e, not"),
        ({"actions": [{"do": "heal"}]}, "at_ms is a whole number"),
        ({"actions": [{"do": "heal", "at_ms": 8_001}]}, "at_ms is a whole number from 0 to 8000"),
        ({"actions": ["heal"]}, "an action is cut, heal"),
    ],
)
def test_wrong_script_then_config_error(changes: dict[str, Any], problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        parse_script({**SCRIPT, **changes}, 5)


@pytest.mark.parametrize("given", [None, [], "cut", 3])
def test_script_that_is_no_object_then_config_error(given: Any) -> None:
    with pytest.raises(ConfigError, match="a script is a JSON object"):
        parse_script(given, 5)


def test_faults_are_those_that_no_later_action_repairs() -> None:
    faults = Faults([Action(0, "cut", ("a", "bc")), Action(1, "stall", ("a",)), Action(2, "crash", ("b",))])
    assert faults.cuts == [("a", "bc")] and faults.nodes == {"a": FROZEN, "b": DOWN}
    faults.add(Action(3, "heal"))
    faults.add(Action(4, "resume", ("a",)))
    faults.add(Action(5, "restart", ("b",)))
    assert not faults.cuts and not faults.nodes
