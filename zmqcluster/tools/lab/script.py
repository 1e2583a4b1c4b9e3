"""Script of a run of the lab: the faults and their times, checked once, when it arrives from the page.

{"program": "available", "seed": 17, "until_ms": 8000, "actions": [
    {"at_ms": 1000, "do": "cut", "one": ["a", "b", "c"], "other": ["d", "e"]},
    {"at_ms": 2000, "do": "crash", "node": "a"}]}
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from zmqcluster.errors import ConfigError

STEP_MS = 50  # between two frames of a run; actions happen at frames
NODES_MAX = 9
UNTIL_MS_MAX = 60_000
ACTIONS_MAX = 50
SEED_MAX = 2**53 - 1  # JavaScript cannot represent larger integers exactly

UP, FROZEN, HANGS, DOWN = "up", "frozen", "hangs", "down"  # states of a node
STATE_AFTER = {"crash": DOWN, "restart": UP, "stall": FROZEN, "block": HANGS, "resume": UP}  # methods of ``Simulation``


@dataclass(frozen=True, slots=True)
class Action:
    """A call of the method ``verb`` of ``Simulation``, with short names of nodes: ``cut("abc", "de")``."""

    at_ms: int
    verb: str
    arguments: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Script:
    """What a run does. ``program`` is a key of ``PROGRAMS``; ``actions`` are in the order of their times."""

    program: str
    seed: int
    nodes: int
    until_ms: int
    actions: tuple[Action, ...] = ()


class Faults:
    """What the actions so far have broken, and none has repaired."""

    def __init__(self, actions: Iterable[Action] = ()) -> None:
        self.cuts: list[tuple[str, ...]] = []  # the two sides of each cut
        self.nodes: dict[str, str] = {}  # the state of each node that is not up
        for action in actions:
            self.add(action)

    def add(self, action: Action) -> None:
        if action.verb == "cut":
            self.cuts.append(action.arguments)
        elif action.verb == "heal":
            self.cuts.clear()
        elif (state := STATE_AFTER[action.verb]) == UP:
            self.nodes.pop(action.arguments[0], None)
        else:
            self.nodes[action.arguments[0]] = state


def parse_script(given: Any, nodes: int) -> Script:
    """Return the script that a page has sent, for a cluster of ``nodes`` nodes. Raises ConfigError."""
    if not isinstance(given, Mapping):
        raise ConfigError("a script is a JSON object")
    actions = given.get("actions", [])
    if not isinstance(actions, list) or len(actions) > ACTIONS_MAX:
        raise ConfigError(f"actions is a list of at most {ACTIONS_MAX}")
    program = given.get("program")
    if not isinstance(program, str):
        raise ConfigError(f"program is a name, not {program!r}")
    names, until_ms = "abcdefghi"[:nodes], _number(given, "until_ms", UNTIL_MS_MAX)
    return Script(
        program,
        _number(given, "seed", SEED_MAX),
        nodes,
        until_ms,
        tuple(sorted((_action(each, names, until_ms) for each in actions), key=lambda action: action.at_ms)),
    )


def _action(given: Any, names: str, until_ms: int) -> Action:
    match given:
        case {"do": "heal"}:
            arguments: tuple[str, ...] = ()
        case {"do": "cut", "one": list(one), "other": list(other)}:
            arguments = (_nodes(one, names), _nodes(other, names))
        case {"do": verb, "node": node} if verb in STATE_AFTER:
            arguments = (_nodes([node], names),)
        case _:
            raise ConfigError(
                f"an action is cut, heal or one of {', '.join(STATE_AFTER)} with its nodes, not {given!r}"
            )
    at_ms = _number(given, "at_ms", until_ms)
    return Action(at_ms - at_ms % STEP_MS, given["do"], arguments)


def _nodes(given: Sequence[Any], names: str) -> str:
    if not given or not all(isinstance(each, str) and len(each) == 1 and each in names for each in given):
        raise ConfigError(f"the nodes are {', '.join(names)}, not {given!r}")
    return "".join(sorted(set(given)))


def _number(given: Mapping[str, Any], name: str, highest: int) -> int:
    value = given.get(name)
    if type(value) is not int or not 0 <= value <= highest:
        raise ConfigError(f"{name} is a whole number from 0 to {highest}, not {value!r}")
    return value


# --- the programs of the demo; the user may name one more on the command line


@dataclass(frozen=True, slots=True)
class Program:
    """``path`` is its main function as ``module:name``; ``choice`` is what makes it behave so."""

    path: str
    title: str
    choice: str


PROGRAMS: Mapping[str, Program] = {
    "available": Program("zmqcluster.demo.partition.available:main", "Always available", "ClusterRegistry"),
    "unique": Program("zmqcluster.demo.partition.unique:main", "Never twice", "StrongRegistry"),
    "majority": Program("zmqcluster.demo.partition.majority:main", "Only the larger side", "UniformQuorum"),
}
SHARDED = "zmqcluster.demo.partition.sharded:main"
