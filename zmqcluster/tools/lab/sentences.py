"""Sentences of the lab: what has become of workers and names at one moment, and why.

They are derived only from what the nodes do, so they also hold for a program of the user.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass

from zmqcluster.tools.lab.frame import LabFrame, noun_for
from zmqcluster.tools.lab.script import DOWN, FROZEN, HANGS, UP
from zmqcluster.tools.lab.simulated_run import RefusedRequest
from zmqcluster.tools.monitoring.text_table import listed

FIRST_STEP = "Draw a line through the picture to cut the network. Click a node to kill or freeze it."
NO_WORKERS = "The lab shows the children of a ClusterSupervisor, and this program has started none."
NAMES_MAX = 3
NOT_DURABLE = "These workers are not durable, so no store refuses anything: each instance changes its own state."
NOTHING_REFUSED = "The store has refused nothing yet. Once one instance commits a change, it refuses the other."
ENDED = (
    "The program has ended on every node, and what it had started ended with it. "
    "To keep it running, end it with: await zc.forever()"
)


@dataclass(frozen=True, slots=True)
class Sentences:
    """``workers``: how often they run. ``reason``: why. ``names``: whom the nodes find."""

    workers: str
    reason: str
    names: str


def describe(frame: LabFrame, known: Sequence[str], *, is_first: bool = False) -> Sentences:
    """Return the sentences for a frame.

    Args:
        known: all workers that have run so far.
        is_first: nothing has been done yet.
    """
    if not known:
        has_ended = set(_in_state(frame, UP)) <= {*frame.ended}
        return Sentences("No worker runs.", ENDED if has_ended else NO_WORKERS, "")
    reason = FIRST_STEP if is_first else _reason(frame, known)
    workers, reason = (text.replace("worker", noun_for(known)) for text in (_workers(frame, known), reason))
    return Sentences(workers, reason, _names(frame))


def describe_shards(frame: LabFrame) -> str:
    """Return how many workers are awake in the shards of each node; "" if there are no shards."""
    said = []
    for kind, nodes in frame.sharded.items():
        places = [
            f"{node} has {awake:,} in {count:,} shard{'s' * (count != 1)}" for node, (count, awake) in nodes.items()
        ]
        said.append(f"Awake workers of {kind}: {', '.join(places)}.")
    return " ".join(said)


def describe_store(frame: LabFrame, refused: Sequence[RefusedRequest], *, is_used: bool) -> str:
    """Return what the store has done about workers that ran twice; "" if there is nothing to say."""
    is_twice = any(len(frame.running(worker)) > 1 for worker in frame.workers)
    if not is_used:
        return NOT_DURABLE if is_twice else ""
    if not refused:
        return NOTHING_REFUSED if is_twice else "The store has refused nothing."
    changes = [each for each in refused if each.is_change]
    said = []
    if changes:
        workers = listed(sorted({each.worker for each in changes}), NAMES_MAX)
        count = "1 change" if len(changes) == 1 else f"{len(changes):,} changes"
        said.append(f"The store has refused {count} of {workers}, because another instance had committed first.")
    if checks_count := len(refused) - len(changes):
        count = "1 stale instance" if checks_count == 1 else f"{checks_count:,} stale instances"
        said.append(f"Revision checks have found {count}.")
    return " ".join([*said, "A stale instance stops, and no caller gets a reply that the store has refused."])


def _workers(frame: LabFrame, known: Sequence[str]) -> str:
    instances = [len(frame.running(worker)) for worker in known]
    total = len(known)
    if twice := sum(count > 1 for count in instances):
        return f"{_part(twice, total)} {'runs' if twice == 1 else 'run'} twice."
    if missing := instances.count(0):
        is_paused = all(frame.workers.get(worker) for worker, count in zip(known, instances, strict=True) if not count)
        verb = ("does", "do")[missing > 1] + " not answer" if is_paused else ("runs", "run")[missing > 1] + " nowhere"
        return f"{_part(missing, total)} {verb}."
    elsewhere = f", none on {listed(idle)}" if (idle := _idle(frame)) else ""
    return f"All {total} workers run once{elsewhere}." if total > 1 else "The worker runs once."


def _part(count: int, total: int) -> str:
    if count == total:
        return f"All {total} workers" if total > 1 else "The worker"
    return f"{count} of {total} workers"


def _reason(frame: LabFrame, known: Sequence[str]) -> str:
    """Return the cause: a cut before a node that is down, and that before one that is paused."""
    instances, up = {len(frame.running(worker)) for worker in known}, _in_state(frame, UP)
    if not up:
        return "No node is left that could run them."
    if len(sides := frame.sides()) > 1:
        return _reason_in_cut(frame, sides, instances)
    if max(instances) > 1:
        return "The nodes are connected again and compare what they run. One of two instances stops."
    if instances == {0} and 2 * len(up) <= len(frame.nodes):
        return f"{listed(up)} {_be(up)} not a majority, which this program needs to run workers."
    if down := _in_state(frame, DOWN):
        return _reason_of_loss(frame, down, has_missing=0 in instances)
    if paused := _in_state(frame, FROZEN) or _in_state(frame, HANGS):
        return _reason_of_pause(frame, paused, has_missing=0 in instances)
    if len(frame.edges) < math.comb(len(frame.nodes), 2):
        return "All faults are repaired. The nodes are about to reconnect."
    if 0 in instances:
        return "All nodes are connected, and about to start the workers."
    return "All nodes are connected, and agree on who runs what."


def _reason_in_cut(frame: LabFrame, sides: list[list[str]], instances: set[int]) -> str:
    """Return what the sides know of each other, and what they do. ``instances``: how often workers run."""
    side_of = {node: number for number, side in enumerate(sides) for node in side}
    if any(side_of.get(edge.one) != side_of.get(edge.other) for edge in frame.edges if edge.state == UP):
        return "The network is cut. The nodes still wait for answers from the other side."
    idle = _idle(frame)
    if instances == {0}:
        return "No side has a majority, and this program runs no worker in a minority."
    if idle:
        few = f"{listed(idle)} {_be(idle)} in the minority, whose workers stop."
        return f"{few} The others wait until that is certain." if 0 in instances else f"{few} This way none runs twice."
    unknown = "Neither side can know if the other is dead or only cut off."
    return f"{unknown} Each starts the missing workers: split brain." if max(instances) > 1 else unknown


def _idle(frame: LabFrame) -> list[str]:
    """Return the nodes of all sides of a cut on which no worker runs."""
    sides, load = frame.sides(), frame.load()
    idle = [node for side in sides if not any(load[node] for node in side) for node in side]
    return sorted(idle) if len(sides) > 1 else []


def _reason_of_loss(frame: LabFrame, down: list[str], *, has_missing: bool) -> str:
    lost = f"{listed(down)} {_be(down)} dead"
    if not has_missing:
        return f"{lost}. The workers run on the other nodes."
    if any(holder in down for found in frame.names.values() for holder in found.values()):
        return f"{lost}, and not every node has noticed it yet."
    return f"{lost}, or only cut off: nobody can know. The others wait until its workers have certainly stopped."


def _reason_of_pause(frame: LabFrame, paused: list[str], *, has_missing: bool) -> str:
    node = listed(paused)
    if not has_missing:
        return f"{node} does not answer. The others declare it down, and take over its workers."
    if not any(edge.state == UP for edge in frame.edges if edge.one in paused or edge.other in paused):
        return f"{node} does not answer; nobody can know why. The others wait until its workers have certainly stopped."
    if frame.nodes[paused[0]] == HANGS:
        return f"The event loop of {node} hangs. Its heartbeats continue, so the others wait for it."
    return f"{node} is frozen. The others wait for a timeout before they declare it down."


def _names(frame: LabFrame) -> str:
    """Return whom the nodes find under a name; of a name on which they differ, if there is one."""
    up = _in_state(frame, UP)
    for name, found in frame.names.items():
        nodes_by_holder: dict[str | None, list[str]] = {}
        for node in up:
            nodes_by_holder.setdefault(found.get(node), []).append(node)
        if len(nodes_by_holder) > 1 or any(frame.nodes[who] == DOWN for who in nodes_by_holder if who):
            groups = [f"{_find(nodes)} {f'it on {who}' if who else 'nobody'}" for who, nodes in nodes_by_holder.items()]
            return f"The name {name}: {'; '.join(groups)}."
    return "Every node finds the same process under each name." if frame.names else "No name is registered."


def _find(nodes: Sequence[str]) -> str:
    return f"{listed(nodes)} {'finds' if len(nodes) == 1 else 'find'}"


def _be(nodes: Sequence[str]) -> str:
    return "is" if len(nodes) == 1 else "are"


def _in_state(frame: LabFrame, state: str) -> list[str]:
    return [node for node, each in frame.nodes.items() if each == state]
