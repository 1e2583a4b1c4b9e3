"""Sentences of the lab for moments of all kinds."""

from itertools import combinations

import pytest

from zmqcluster.tools.lab.frame import LabFrame
from zmqcluster.tools.lab.script import DOWN, FROZEN, HANGS, UP
from zmqcluster.tools.lab.sentences import describe
from zmqcluster.tools.web.edge import Edge


def frame(
    workers: dict[str, str],
    *,
    edges: str | None = None,
    cut: tuple[str, str] | None = None,
    names: dict[str, dict[str, str]] | None = None,
    **states: str,
) -> LabFrame:
    """A moment of the nodes a, b and c. ``edges``: pairs such as ``ab ac``; by default all are connected."""
    pairs = edges.split() if edges is not None else ["".join(pair) for pair in combinations("abc", 2)]
    return LabFrame(
        {node: states.get(node, UP) for node in "abc"},
        tuple(Edge(*pair, UP) for pair in pairs),
        (cut,) if cut else (),
        {worker: tuple(nodes) for worker, nodes in workers.items()},
        names or {},
    )


MOMENTS = {
    "all is well": (
        frame({"w1": "a", "w2": "b"}),
        "All 2 workers run once.",
        "All nodes are connected, and agree on who runs what.",
    ),
    "a restart of all nodes": (
        frame({"w1": "a"}),
        "1 of 2 workers runs nowhere.",
        "All nodes are connected, and about to start the workers.",
    ),
    "a cut that nobody has noticed": (
        frame({"w1": "a", "w2": "c"}, cut=("ab", "c")),
        "All 2 workers run once.",
        "The network is cut. The nodes still wait for answers from the other side.",
    ),
    "each side runs all": (
        frame({"w1": "ac", "w2": "bc"}, edges="ab", cut=("ab", "c")),
        "All 2 workers run twice.",
        "Neither side can know if the other is dead or only cut off. Each starts the missing workers: split brain.",
    ),
    "the smaller side has ended its workers": (
        frame({"w1": "a"}, edges="ab", cut=("ab", "c")),
        "1 of 2 workers runs nowhere.",
        "c is in the minority, whose workers stop. The others wait until that is certain.",
    ),
    "only the larger side runs workers": (
        frame({"w1": "a", "w2": "b"}, edges="ab", cut=("ab", "c")),
        "All 2 workers run once, none on c.",
        "c is in the minority, whose workers stop. This way none runs twice.",
    ),
    "no node is up": (
        frame({}, edges="", a=DOWN, b=DOWN, c=DOWN),
        "All 2 workers run nowhere.",
        "No node is left that could run them.",
    ),
    "too few nodes are up": (
        frame({}, edges="", a=DOWN, b=DOWN),
        "All 2 workers run nowhere.",
        "c is not a majority, which this program needs to run workers.",
    ),
    "no side has a majority": (
        frame({}, edges="", cut=("a", "c"), b=DOWN),
        "All 2 workers run nowhere.",
        "No side has a majority, and this program runs no worker in a minority.",
    ),
    "after a heal": (
        frame({"w1": "a", "w2": "bc"}),
        "1 of 2 workers runs twice.",
        "The nodes are connected again and compare what they run. One of two instances stops.",
    ),
    "a dead node that some have not noticed": (
        frame({"w1": "a"}, edges="ac", b=DOWN, names={"w2": {"a": "b", "c": "b"}}),
        "1 of 2 workers runs nowhere.",
        "b is dead, and not every node has noticed it yet.",
    ),
    "a dead node that may be cut off": (
        frame({"w1": "a"}, edges="ac", b=DOWN),
        "1 of 2 workers runs nowhere.",
        "b is dead, or only cut off: nobody can know. The others wait until its workers have certainly stopped.",
    ),
    "a dead node whose workers run elsewhere": (
        frame({"w1": "a", "w2": "c"}, edges="ac", b=DOWN),
        "All 2 workers run once.",
        "b is dead. The workers run on the other nodes.",
    ),
    "a frozen node": (
        frame({"w1": "a", "w2": "b"}, b=FROZEN),
        "1 of 2 workers does not answer.",
        "b is frozen. The others wait for a timeout before they declare it down.",
    ),
    "a frozen node that was given up": (
        frame({"w1": "a", "w2": "b"}, edges="ac", b=FROZEN),
        "1 of 2 workers does not answer.",
        "b does not answer; nobody can know why. The others wait until its workers have certainly stopped.",
    ),
    "a frozen node whose workers run elsewhere": (
        frame({"w1": "a", "w2": "bc"}, edges="ac", b=FROZEN),
        "All 2 workers run once.",
        "b does not answer. The others declare it down, and take over its workers.",
    ),
    "a loop that hangs": (
        frame({"w1": "a", "w2": "b"}, b=HANGS),
        "1 of 2 workers does not answer.",
        "The event loop of b hangs. Its heartbeats continue, so the others wait for it.",
    ),
}


@pytest.mark.parametrize(("moment", "workers", "reason"), MOMENTS.values(), ids=MOMENTS)
def test_sentences_say_how_often_workers_run_and_why(moment: LabFrame, workers: str, reason: str) -> None:
    sentences = describe(moment, ["w1", "w2"])
    assert (sentences.workers, sentences.reason) == (workers, reason)


def test_names_on_which_nodes_differ_are_reported() -> None:
    names = {"w1": {"a": "a", "b": "a", "c": "a"}, "w2": {"a": "b", "b": "b"}}
    assert (
        describe(frame({"w1": "a"}, names=names), ["w1"]).names == "The name w2: a and b find it on b; c finds nobody."
    )
    names["w2"]["c"] = "b"
    assert (
        describe(frame({"w1": "a"}, names=names), ["w1"]).names == "Every node finds the same process under each name."
    )


def test_program_without_supervised_children_is_reported_what_the_lab_shows() -> None:
    sentences = describe(frame({}), [])
    assert sentences.workers == "No worker runs." and "ClusterSupervisor" in sentences.reason


def test_half_a_link_counts_as_noticed() -> None:
    moment = frame({"w1": "a"}, edges="ab", cut=("ab", "c"))
    noticed = LabFrame(moment.nodes, (*moment.edges, Edge("a", "c", "half")), moment.cuts, moment.workers, moment.names)
    assert "still wait" not in describe(noticed, ["w1"]).reason
