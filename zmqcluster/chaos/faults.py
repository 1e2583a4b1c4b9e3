"""Faults of a chaos run, drawn from a seed: what happens to which nodes, and for how long.

kill      SIGKILL, and a restart after a while
freeze    SIGSTOP ... SIGCONT, as a machine that is paused or swaps
cut       the network is partitioned in two, and heals
drain     SIGTERM: the node hands its workers over, leaves, and is restarted
upgrade   as drain, but restarted with the other interpreter
flood     all nodes call a server of this node at ten times its capacity
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from random import Random

KILL, FREEZE, CUT, DRAIN, UPGRADE, FLOOD = "kill", "freeze", "cut", "drain", "upgrade", "flood"
LONGEST_S = 6.0  # three times the default timeout of the failure detector
SHORTEST_S = 0.1
SHORTEST_FLOOD_S = 1.0  # a shorter one may fit into the queue


@dataclass(frozen=True, slots=True)
class ChaosFault:
    """``what`` happens to ``nodes`` and ends after ``seconds``. A cut separates ``nodes`` from all others."""

    what: str
    nodes: tuple[str, ...]
    seconds: float

    def __str__(self) -> str:
        return f"{self.what} {', '.join(self.nodes)} for {self.seconds:.1f} s"


def faults(random: Random, nodes: Sequence[str], kinds: Sequence[str]) -> Iterator[ChaosFault]:
    """Yield faults endlessly, more short ones than long ones: a blip is a fault too.

    One node is killed at a time, because ``ensure`` promises that a worker survives the loss of one.
    """
    while True:
        what = random.choice(kinds)
        count = random.randint(1, max(1, len(nodes) // 2)) if what == CUT else 1
        seconds = LONGEST_S * random.random() ** 2 + (SHORTEST_FLOOD_S if what == FLOOD else SHORTEST_S)
        yield ChaosFault(what, tuple(sorted(random.sample(nodes, count))), seconds)
