"""Placement strategies of a cluster supervisor: the member that runs a child.

A strategy is an object with one method, ``choose(child, members)``, which returns one of the members. Both arguments
are strings, with attributes: a strategy that needs only the names ignores them.

    steady, the default     Every node calls ``choose`` with the members that it sees, so the result depends on the
                            names alone. A member that is chosen among many is chosen among any subset too that
                            contains it. Nodes that see different members therefore still agree, and only the children
                            of a lost member move.
    ``is_steady = False``   One node calls ``choose`` for a child, the hash ring's node for its id, and informs
                            the others. The result may depend on anything: the load, a random number, a file.

Source: ``choose_node/2`` of Horde, which builds a hash ring for every child; here once for each set of members.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Protocol

from zmqcluster.cluster.supervisor.protocol.child_record import ReplicatedChildSpec
from zmqcluster.core import HashRing, register_str
from zmqcluster.errors import ConfigError, NoMember

RINGS_KEPT_MAX = 16  # one ring per set of members in use; a simulation has a few at a time

SHARD_PREFIX = "zmqcluster.shard:"  # begins the ids of shards, which are part of the wire format
BLOCK_SHARDS = 1_024  # shards that are spread together, in a few milliseconds
BLOCKS_KEPT_MAX = 256  # the largest number of shards has 64
MARGIN_SHARE, MARGIN_SHARDS = 0.01, 1  # without a margin, a join would move more shards between the nodes that stay


class ChildId(str):
    """The id of a child, as a placement strategy receives it. It is a string with one further attribute."""

    __slots__ = ("_spec",)
    _spec: ReplicatedChildSpec | None

    @classmethod
    def of(cls, child_id: str, plan: ReplicatedChildSpec | None) -> ChildId:
        child = cls(child_id)
        child._spec = plan
        return child

    @property
    def server(self) -> str:
        """The child's class as ``module:qualname``, or an empty string if the class is not known."""
        return "" if self._spec is None else self._spec.server


class Member(str):
    """The name of a node that can run children, as a placement strategy receives it. It is a string with further
    attributes.

    Attributes:
        labels: The ``labels`` of the node's ``ClusterSupervisor``.
        weight: The ``weight`` of the node's ``ClusterSupervisor``, which is its relative share of the children.
        load: The number of children on the node.
    """

    __slots__ = ("labels", "load", "weight")
    labels: frozenset[str]
    weight: int
    load: int

    @classmethod
    def of(cls, name: str, labels: Iterable[str] = (), weight: int = 1, load: int = 0) -> Member:
        """Create a ``Member``, for example to test a placement strategy.

        Args:
            name: The name of the node.
            labels: The node's labels. Defaults to none.
            weight: The node's relative share of the children. Defaults to 1.
            load: The number of children on the node. Defaults to 0.
        """
        member = cls(name)
        member.labels, member.weight, member.load = frozenset(labels), weight, load
        return member


register_str(ChildId)  # a strategy may send on what it gets
register_str(Member)


class Placement(Protocol):
    """Interface of placement strategies, which choose the node of each child of a ClusterSupervisor."""

    def choose(self, child: ChildId, members: tuple[Member, ...], /) -> str:
        """Return the member that should run a child.

        Args:
            child: The id of the child.
            members: The nodes that can run children, sorted by name. Both arguments can be used as plain strings.
        Raises:
            NoMember: None of the members can run the child, which then waits for a node that can.
        """
        ...


def is_steady(placement: Placement) -> bool:
    """Whether every node may choose by itself, see the module."""
    return getattr(placement, "is_steady", True)


def quorum_of(placement: object) -> UniformQuorum | None:
    """Return the ``UniformQuorum`` that decides for ``placement``, which may be a strategy ``among`` others."""
    while placement is not None and not isinstance(placement, UniformQuorum):
        placement = getattr(placement, "among", None)
    return placement


def fallbacks_of(placement: object) -> list[OnLabels]:
    """Return each ``OnLabels`` with a fallback in ``placement`` and the strategies that it chooses ``among``."""
    found = []
    while placement is not None:
        if isinstance(placement, OnLabels) and placement.fallback:
            found.append(placement)
        placement = getattr(placement, "among", None)
    return found


class Uniform:
    """The default placement strategy. It spreads children evenly over the nodes by consistent hashing, so if one of n
    nodes is lost, only 1/n of the children move.
    """

    def choose(self, child_id: str, members: tuple[str, ...]) -> str:
        return _ring(members).owner(child_id)

    def order(self, child_id: str, members: tuple[str, ...]) -> list[str]:
        """Return the members as ``choose`` would return them, if each one that was chosen were lost."""
        return _ring(members).owners(child_id, len(members))

    def __repr__(self) -> str:
        return "Uniform()"


@lru_cache(maxsize=RINGS_KEPT_MAX)
def _ring(members: tuple[str, ...]) -> HashRing:
    return HashRing(members)


class UniformQuorum(Uniform):
    """A placement strategy like ``Uniform`` that prevents split brain. In a network partition, only the side with the
    majority of the nodes runs children, and the other nodes stop theirs.

    Args:
        size: The number of nodes that run this supervisor, including those that host no children. With None, it is the
            number that the nodes last agreed on. A node that starts alone is then a cluster of one, even if it is only
            cut off from the others.
    """

    def __init__(self, size: int | None) -> None:
        if size is not None and (type(size) is not int or size < 1):
            raise ConfigError(f"the size of a quorum is the number of nodes, an int of at least 1, not {size!r}")
        self.size = size

    def __repr__(self) -> str:
        return f"UniformQuorum({self.size})"


class LeastLoaded:
    """A placement strategy that chooses the node with the fewest children in proportion to its weight."""

    is_steady = False

    def choose(self, child: str, members: tuple[Member, ...]) -> str:
        if not members:
            raise NoMember("there is no member to choose from")
        return min(members, key=lambda member: (member.load + 1) / member.weight)

    def __repr__(self) -> str:
        return "LeastLoaded()"


class OnLabels:
    """A placement strategy that chooses among the nodes that have all the labels that a child needs.

    Args:
        *labels: The labels that every child needs, as in ``OnLabels("gpu")``, or functions that return the labels for
            one child, as in ``OnLabels(lambda child: [child.partition(":")[0]])``.
        among: The strategy that chooses one of the matching nodes. Defaults to ``Uniform()``. With ``UniformQuorum``,
            the majority is counted among all nodes.
        fallback: If True, choose among all nodes while none has the labels. The child moves back when a matching node
            joins. Defaults to False.
    """

    is_steady = False
    fallback = False

    def __init__(
        self, *labels: str | Callable[[ChildId], Iterable[str]], among: Placement | None = None, fallback: bool = False
    ) -> None:
        if not labels or not all(callable(each) or (isinstance(each, str) and each) for each in labels):
            raise ConfigError(f"OnLabels takes labels, or functions that return the labels of a child, not {labels!r}")
        self._labels = labels
        self.among = among or Uniform()
        self.fallback = fallback
        self.depends_on_child = any(map(callable, labels))

    def choose(self, child: ChildId, members: tuple[Member, ...]) -> str:
        labelled = self.labelled(child, members)
        return self.among.choose(child, members if self.fallback and not labelled else labelled)

    def labelled(self, child: ChildId, members: tuple[Member, ...]) -> tuple[Member, ...]:
        """Return those of ``members`` that have the labels of ``child``."""
        needed: set[str] = set()  # never iterated
        for each in self._labels:
            needed.update([each] if isinstance(each, str) else each(child))
        return tuple(member for member in members if needed <= member.labels)

    def __repr__(self) -> str:
        fallback = ", fallback=True" if self.fallback else ""
        return f"OnLabels({', '.join(map(repr, self._labels))}, among={self.among!r}{fallback})"


class Affinity:
    """A placement strategy that puts all children with the same key on the same node, and spreads the keys evenly.

    Args:
        key: A function that returns the key for a child's id, as in
            ``Affinity(lambda child: child.partition("/")[0])``.
    """

    def __init__(self, key: Callable[[str], str]) -> None:
        if not callable(key):
            raise ConfigError(f"Affinity takes a function that returns the key of a child, not {key!r}")
        self._key = key

    def choose(self, child_id: str, members: tuple[str, ...]) -> str:
        return _ring(members).owner(self._key(child_id))

    def __repr__(self) -> str:
        return f"Affinity({self._key!r})"


# --- the shards of ``Workers``, which are spread evenly


def shard_id(number: int, count: int) -> str:
    """Return the id of a shard as a child of the cluster supervisor, which is also its name in the registry."""
    return f"{SHARD_PREFIX}{number}/{count}"


def count_of(child_id: str) -> int | None:
    """Return the number of shards in the layout of this child; None if it is not a shard."""
    count = child_id.rpartition("/")[2] if child_id.startswith(SHARD_PREFIX) else ""
    return int(count) if count.isdecimal() and len(count) < 10 else None


def node_of_shard(child_id: str, members: tuple[str, ...]) -> str | None:
    """Return the member that is to run a shard; None if the child is not one.

    The ring alone gives the largest of 8 nodes up to a quarter more than its share of 1,024 shards. Here each shard in
    turn goes to the first node on the ring that has less than its share and a margin. All nodes with the same members
    agree.
    Source: Mirrokni, Thorup and Zadimoghaddam, Consistent Hashing with Bounded Loads.
    """
    count, digits = count_of(child_id), child_id[len(SHARD_PREFIX) :].partition("/")[0]
    if count is None or not digits.isdecimal() or len(digits) >= 10:
        return None
    if (number := int(digits)) >= count or child_id != shard_id(number, count):
        return None
    block, position = divmod(number, BLOCK_SHARDS)
    return _spread(block, count, members)[position]


@lru_cache(maxsize=BLOCKS_KEPT_MAX)
def _spread(block: int, count: int, members: tuple[str, ...]) -> list[str]:
    """Return the node of each shard in a block."""
    numbers = range(count)[block * BLOCK_SHARDS :][:BLOCK_SHARDS]
    load_max = math.ceil(len(numbers) / len(members) * (1 + MARGIN_SHARE)) + MARGIN_SHARDS
    ring, loads, nodes = Uniform(), Counter[str](), []
    for child_id in (shard_id(number, count) for number in numbers):
        node = ring.choose(child_id, members)
        if loads[node] >= load_max:
            node = next(each for each in ring.order(child_id, members) if loads[each] < load_max)
        loads[node] += 1
        nodes.append(node)
    return nodes
