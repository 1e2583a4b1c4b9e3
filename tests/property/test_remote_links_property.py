"""Links between two processes of different nodes, for random programs: both agree on whether they are linked.

The program delivers each frame, so the link and unlink of one process can cross those of the other. When every frame
has arrived, either both processes are linked or none is, and an exit signal is sent exactly if they are.
"""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.native.scheduler_network import Recorder, SchedulerNetwork
from zmqcluster import _core as core
from zmqcluster.exits import Kill, Killed

NODES = ("a", "b")
STEPS = st.lists(st.tuples(st.sampled_from(["link", "unlink", "move", "turn"]), st.sampled_from(NODES)), max_size=40)


class LinkedPair:
    """One process on each of two nodes, and the frames between them."""

    def __init__(self) -> None:
        self.network = SchedulerNetwork(*NODES)
        self.network.connect(*NODES)
        self.recorders = {node: Recorder(self.network[node]) for node in NODES}

    def other(self, node: str) -> str:
        return "b" if node == "a" else "a"

    def step(self, verb: str, node: str) -> None:
        if verb == "turn":
            self.network.turn()
        elif verb == "move":
            self.network.turn()
            wire = self.network.wires[node, self.other(node)]
            frames, wire.frames = wire.frames[:1], wire.frames[1:]
            if frames:
                self.network.deliver(node, self.other(node), frames)
        else:
            self.recorders[node].run(core.link if verb == "link" else core.unlink, self.recorders[self.other(node)].pid)
            self.network.turn()  # one frame for each step, so that they can cross

    def is_linked(self, node: str) -> bool:
        seen: Any = self.network[node].describe(self.recorders[node].pid)
        return self.recorders[self.other(node)].pid in seen["links"]


@settings(max_examples=300)
@given(STEPS)
def test_random_program_then_both_ends_agree_on_the_link(steps: list[tuple[str, str]]) -> None:
    pair = LinkedPair()
    for step in steps:
        pair.step(*step)
    pair.network.run()
    a, b = pair.recorders["a"], pair.recorders["b"]
    linked = pair.is_linked("a")
    assert linked == pair.is_linked("b")
    last = [verb for verb, _ in steps if verb in ("link", "unlink")][-1:]
    if len({node for verb, node in steps if verb in ("link", "unlink")}) == 1:
        assert linked == (last == ["link"])  # nothing crossed
    pair.network["a"].exit(a.pid, a.pid, Kill())
    pair.network.run()
    assert b.messages == ([core.Exit(a.pid, Killed())] if linked else [])
    for hooks in pair.network.hooks.values():
        assert hooks.named("on_connection_broken") == hooks.named("on_undecodable") == []
    pair.network.close()
    assert pair.network.problems == []


def test_unlink_and_link_across_an_unlink_then_neither_is_linked() -> None:
    """The shortest program after which they disagreed when UNLINK had no answer."""
    pair = LinkedPair()
    for step in [("link", "a"), ("move", "a"), ("unlink", "a"), ("link", "a"), ("unlink", "b")]:
        pair.step(*step)
    pair.network.run()
    assert (pair.is_linked("a"), pair.is_linked("b")) == (False, False)
    pair.network.close()
