"""Precedence of the entries for one name: which process holds it, on every node.

    rank 0               registered by a program              ordered by the time of the registration
    rank life | since    a child of a cluster supervisor      ordered by the time at which it was first requested
    rank ms | 0          chosen by ``resolve``                ordered before the entry that it was preferred to

Invariant: all nodes order two entries in the same way, including nodes of earlier releases.
"""

from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.entries import RANK, Entry
from zmqcluster.network.protocol.replication.hybrid_clock import COUNT_BITS

SINCE_BITS = 20  # the low bits of a rank
FIRST_GENERATION = 1  # ``since`` of a child that has never changed its node


def parse_rank(rank: int) -> tuple[int, int]:
    """Return ``life`` and ``since`` of a rank."""
    return rank >> SINCE_BITS, rank & (1 << SINCE_BITS) - 1


def precedence(entry: Entry) -> tuple[int, int, int, Pid]:
    """Return the sort key of entries for one name. The least entry holds the name.

    The first registration wins. A child of a cluster supervisor is ordered by the time at which it was first requested,
    wherever it runs now.
    """
    _, pid, _, time, rank = entry
    if not rank:
        return (time >> COUNT_BITS, 0, time, pid)
    life_ms, since = parse_rank(rank)
    return (life_ms, since, 0, pid)


def life_of(entry: Entry) -> int:
    """Return when the supervised child with this entry was first requested, or 0 for any other process."""
    return parse_rank(entry[RANK])[0]


def are_runs_of_one_child(one: Entry, other: Entry) -> bool:
    """Whether a cluster supervisor will stop one of the two processes."""
    return is_child(one) and is_child(other) and life_of(one) == life_of(other)


def outranks(moved: Entry, held: Entry) -> bool:
    """Whether ``moved`` is of a child that has changed its node, and was requested before the child of ``held``."""
    return parse_rank(moved[RANK])[1] > FIRST_GENERATION and is_child(held) and life_of(moved) < life_of(held)


def is_child(entry: Entry) -> bool:
    """Whether a cluster supervisor has started the process."""
    return parse_rank(entry[RANK])[1] > 0


def rank_before(entry: Entry) -> int:
    """Return the rank that precedes ``entry``."""
    before_ms = precedence(entry)[0] - 1 or -1  # 0 would mean "no rank"
    return before_ms << SINCE_BITS
