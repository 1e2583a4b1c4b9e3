"""Queue groups: the choice of one member of a group, in turn or by consistent hashing.

    view of a group ──without nodes that stop──> those with our label, else all ──> Candidates ──> in turn, or the ring

Invariant: replicas that know the same members and profiles choose the same member for a key.
Rules: candidates are computed at the first pick after a change, so the other picks take constant time.
Source: the queue groups of NATS. There the server chooses; here the sender does.
"""

from collections.abc import Container, Mapping
from itertools import cycle
from typing import Any

from zmqcluster.core import HashRing, hash64, message
from zmqcluster.errors import ConfigError
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.keys import Key, encode_key
from zmqcluster.support.frozen import frozen

POINTS_PER_JOIN = 128  # shares differ by about 9 %. The same in all releases, or their nodes would disagree about keys
# The members of this group are picked even while their node stops, if a group has no other member. Each is drained when
# it leaves this group.
LAST_RESORTS = "\0last resorts"


@message(tag="groups.profile")
@frozen
class NodeProfile:
    """What ``pick`` needs to know of a node. A replica sends it before its snapshot, and when it changes."""

    labels: tuple[str, ...] = ()
    is_stopping: bool = False
    is_picking: bool = False  # since its first pick in this scope


DEFAULT_PROFILE = NodeProfile()  # applies to nodes that have sent no profile


class Candidates:
    """The members among which a pick chooses, each as often as it has joined. ``in_turn`` never ends."""

    __slots__ = ("_by_name", "_ring", "in_turn", "pids")

    def __init__(self, pids: list[Pid], first_turn: int) -> None:
        self.pids = pids
        first = first_turn % len(pids)
        self.in_turn = cycle(pids[first:] + pids[:first])
        self._by_name: dict[str, Pid] = {}
        self._ring: HashRing | None = None

    def owner(self, key: Any) -> Pid:
        """Return the member that owns ``key`` on the hash ring."""
        if self._ring is None:
            weights: dict[str, int] = {}
            for pid in self.pids:
                name = f"{pid.node}/{pid.incarnation}/{pid.id}"
                weights[name] = weights.get(name, 0) + 1
                self._by_name[name] = pid
            self._ring = HashRing(weights, POINTS_PER_JOIN)
        return self._by_name[self._ring.owner(encode_key(key))]


class Picker:
    """The state of the picks of one replica.

    Attributes:
        profiles: of this node, and of those that have sent one.
        is_used: whether any node or client has picked in this scope, even one that is gone.
        candidates: by group, then by ``near``; valid until the group or a profile changes.
        groups: each group that was picked from here, while it has members.
    """

    __slots__ = ("_me", "_selection_count", "candidates", "groups", "is_used", "profiles")

    def __init__(self, me: Pid) -> None:
        self._me = me
        self.profiles: dict[str, NodeProfile] = {}
        self.candidates: dict[Key, dict[str | None, Candidates]] = {}
        self.groups: dict[Key, None] = {}
        self.is_used = False
        self._selection_count = 0

    def profile_of(self, node: str) -> NodeProfile:
        return self.profiles.get(node, DEFAULT_PROFILE)

    def set_profile(self, node: str, profile: NodeProfile) -> None:
        before = self.profile_of(node)
        self.profiles[node] = profile
        self.is_used = self.is_used or profile.is_picking
        if (profile.labels, profile.is_stopping) != (before.labels, before.is_stopping):
            self.candidates.clear()

    def labels_named(self, node: str, name: str) -> set[str]:
        """Return the labels of ``node`` that have the form ``name=value``."""
        return {label for label in self.profile_of(node).labels if label.startswith(f"{name}=")}

    def remove_node(self, node: str) -> None:
        self.profiles.pop(node, None)
        self.candidates.clear()

    def on_group_changed(self, group: Key, *, is_empty: bool) -> None:
        self.candidates.pop(group, None)
        if is_empty:
            self.groups.pop(group, None)

    def select(
        self, group: Key, near: str | None, members: Mapping[str, list[Pid]], last_resorts: Mapping[str, Container[Pid]]
    ) -> Candidates | None:
        """Compute and keep the candidates among ``members``, which are by node; None: there is none."""
        if near is not None and (type(near) is not str or not near or "=" in near):
            raise ConfigError(f"near is the name of a label, such as 'region' for 'region=eu', not {near!r}")
        me = self._me.node
        nodes = [node for node in members if not self.profile_of(node).is_stopping]
        if not nodes and me in members:
            nodes = [me]  # the work that a stopping node finishes may need them
        if not nodes:
            members = {node: [pid for pid in members[node] if pid in last_resorts.get(node, ())] for node in members}
            nodes = [node for node, pids in members.items() if pids]
        if not nodes:
            return None
        if near is not None:
            ours = self.labels_named(me, near)
            nodes = [node for node in nodes if not ours.isdisjoint(self.profile_of(node).labels)] or nodes
        # A hash chooses the first member. With a fixed one, scripts that make one call each would all call it; with a
        # counter, changes that repeat in a rhythm would favour some members.
        self._selection_count += 1
        first_turn = hash64(f"{me}/{self._me.incarnation}/{self._selection_count}") >> 40
        candidates = Candidates([pid for node in nodes for pid in members[node]], first_turn)
        self.groups[group] = None
        self.candidates.setdefault(group, {})[near] = candidates
        return candidates
