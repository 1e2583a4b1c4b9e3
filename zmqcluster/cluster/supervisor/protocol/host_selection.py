"""Selection of the node that runs a child.

steady strategy      chosen(x) = choose(x, members)     on every node; that node starts the child
any other strategy   chosen(x) = the ring's node of x   on every node; that node alone asks the strategy, and gives
                                                        the child to the node that was chosen: ``host``

Shards run on the node that ``spread`` returns. Two connected nodes that see different members may disagree about that
node, but not about ``chosen``. The chosen node therefore hands a new shard over, and takes over one whose node is lost.
"""

from collections import Counter
from dataclasses import dataclass

from zmqcluster.cluster.supervisor.protocol.child_record import ReplicatedChildSpec
from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.cluster.supervisor.protocol.placement import (
    SHARD_PREFIX,
    ChildId,
    Member,
    Placement,
    Uniform,
    fallbacks_of,
    is_steady,
    node_of_shard,
)
from zmqcluster.cluster.supervisor.protocol.replicated_table import ReplicatedTable
from zmqcluster.core import message
from zmqcluster.errors import NoMember

RING = Uniform()


@message(tag="children.host")
@dataclass(frozen=True, slots=True)
class HostProfile:
    """The labels and weight that a node sends to the others, once per session."""

    labels: tuple[str, ...] = ()
    weight: int = 1


DEFAULT_PROFILE = HostProfile()  # applies to nodes that have sent no profile


class HostSelection:
    """The strategy of one replica, with what it knows of the members.

    Attributes:
        is_steady: whether every node chooses by itself.
        fallbacks: the strategies that place a child away from its labels while no member has them.
        spreads_shards: whether ``spread`` applies.
        profiles: of the nodes that have sent one, and of this one.
        expected: by node, the children that were just sent there and have no record yet.
    """

    __slots__ = (
        "_members", "_placement", "_ring", "_table", "expected", "fallbacks", "is_steady", "profiles", "spreads_shards",
    )

    def __init__(
        self, placement: Placement, members: SupervisorMembers, table: ReplicatedTable, *, may_spread: bool
    ) -> None:
        self.is_steady = is_steady(placement)
        self.fallbacks = fallbacks_of(placement)
        self.expected: Counter[str] = Counter()
        self.profiles: dict[str, HostProfile] = {}
        self._placement = placement
        self._ring = placement if isinstance(placement, Uniform) else None  # needs nothing but names
        self.spreads_shards = may_spread and self._ring is not None
        self._members = members
        self._table = table

    def chosen(self, child_id: str, spec: ReplicatedChildSpec | None = None) -> str | None:
        """Return the node that starts the child, or gives it to another; None: no member hosts children."""
        members = self._members.accepting
        if not members:
            return None
        if self._ring is not None:
            return self._ring.choose(child_id, members)
        return self.host(child_id, spec) if self.is_steady else RING.choose(child_id, members)

    def host(self, child_id: str, spec: ReplicatedChildSpec | None) -> str | None:
        """Return the node that the strategy chooses to run the child; None: there is none that can."""
        return self._choose(child_id, spec, self._members.accepting)

    def placed(self, child_id: str, spec: ReplicatedChildSpec | None) -> str | None:
        """Return the node to which the child would move now."""
        return (self.spread(child_id) or self.chosen(child_id, spec)) if self.is_steady else self.host(child_id, spec)

    def spread(self, child_id: str) -> str | None:
        """Return the node of a shard in an even spread; None: it is placed like any child."""
        members = self._members.accepting
        is_spread = self.spreads_shards and members and child_id.startswith(SHARD_PREFIX)
        return node_of_shard(child_id, members) if is_spread else None

    def can_host(self, child_id: str, spec: ReplicatedChildSpec) -> bool:
        """Whether this node can run the child."""
        me = self._members.me.node
        if me not in self._members.accepting or self.is_away(child_id, spec, me):
            return False
        return self._ring is not None or self._choose(child_id, spec, (me,)) == me

    def is_away(self, child_id: str, spec: ReplicatedChildSpec | None, node: str) -> bool:
        """Whether ``node`` is only a fallback for the child, although a member with its labels could run it.

        The strategy cannot tell: if it is asked about some of the members, it falls back to these.
        """
        host = self.host(child_id, spec) if self.fallbacks else None
        if host is None or host == node:
            return False
        child = self._child(child_id, spec)
        both = (self._describe(host), self._describe(node))
        try:
            return any(each.labelled(child, both) == (host,) for each in self.fallbacks)
        except Exception:  # of the user's function: ``host`` has logged it, and the hash ring chooses
            return False

    def has_substitute(self) -> bool:
        """Whether another member that takes children has all labels of this one."""
        me = self._members.me.node
        labels = set(self.profiles.get(me, DEFAULT_PROFILE).labels)
        others = (node for node in self._members.accepting if node != me)
        return any(labels.issubset(self.profiles.get(node, DEFAULT_PROFILE).labels) for node in others)

    def order(self, child_id: str, spec: ReplicatedChildSpec | None) -> list[str]:
        """Return the nodes that can run the child, preferred first."""
        members = self._members.accepting
        if self._ring is not None:
            return self._ring.order(child_id, members) if members else []
        found: list[str] = []
        while left := tuple(member for member in members if member not in found):
            node = self._choose(child_id, spec, left)
            if node is None or self.is_away(child_id, spec, node):
                break
            found.append(node)
        return found

    def _child(self, child_id: str, spec: ReplicatedChildSpec | None) -> ChildId:
        if spec is None and (record := self._table.children.get(child_id)) is not None:
            spec = record.spec
        return ChildId.of(child_id, spec)

    def _choose(self, child_id: str, spec: ReplicatedChildSpec | None, nodes: tuple[str, ...]) -> str | None:
        child = self._child(child_id, spec)
        try:
            return str(self._placement.choose(child, tuple(map(self._describe, nodes))))
        except NoMember:
            return None

    def _describe(self, node: str) -> Member:
        profile = self.profiles.get(node, DEFAULT_PROFILE)
        load = len(self._table.by_owner.get(self._members.by_node[node], ())) + self.expected[node]
        return Member.of(node, profile.labels, profile.weight, load)
