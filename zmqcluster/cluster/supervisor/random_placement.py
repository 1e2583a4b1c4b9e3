"""Placement strategy that chooses at random: ``UniformRandom``."""

from zmqcluster.cluster.supervisor.protocol.placement import Member
from zmqcluster.errors import NoMember
from zmqcluster.runtime.current_node import node


class UniformRandom:
    """A placement strategy that chooses a node at random, in proportion to the nodes' weights."""

    is_steady = False

    def choose(self, child: str, members: tuple[Member, ...]) -> str:
        if not members:
            raise NoMember("there is no member to choose from")
        return node().random.choices(members, [member.weight for member in members])[0]

    def __repr__(self) -> str:
        return "UniformRandom()"
