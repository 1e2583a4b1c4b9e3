"""Placement that needs a node: a guard around the user's strategy, and the strategy that chooses at random.

The other strategies are pure functions, and are in protocol/placement.py.
"""

import logging

from zmqcluster.cluster.supervisor.protocol.placement import ChildId, Member, Placement, Uniform, is_steady
from zmqcluster.core import current_scheduler
from zmqcluster.errors import NoMember
from zmqcluster.runtime.current_node import node
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.cluster")

RING = Uniform()


class CheckedPlacement:
    """Keeps the errors of a user's ``placement`` away from the cluster supervisor ``name``.

    If ``choose`` raises or does not return a member, the error is logged and the hash ring chooses. Otherwise one bug
    in a strategy would crash the supervisor on every node, and all children with it.
    """

    def __init__(self, name: str, placement: Placement) -> None:
        self.is_steady = is_steady(placement)
        self._name = name
        self.among = placement
        self._errors = RateLimit()

    def choose(self, child: ChildId, members: tuple[Member, ...]) -> str:
        try:
            chosen = self.among.choose(child, members)
        except NoMember:
            raise
        except Exception as error:
            self._report(child, f"raised {type(error).__name__}", error)
        else:
            if chosen in members:
                return chosen
            self._report(child, f"returned {chosen!r}, which is not a member", None)
        return RING.choose(child, members)

    def _report(self, child: str, problem: str, error: Exception | None) -> None:
        if self._errors.allows(problem, int(current_scheduler().loop.time() * 1000)):
            text = "%s: %r %s for the child %r; the hash ring chooses instead"
            log.error(text, self._name, self.among, problem, child, exc_info=error)


class UniformRandom:
    """A placement strategy that chooses a node at random, in proportion to the nodes' weights."""

    is_steady = False

    def choose(self, child: str, members: tuple[Member, ...]) -> str:
        if not members:
            raise NoMember("there is no member to choose from")
        return node().random.choices(members, [member.weight for member in members])[0]

    def __repr__(self) -> str:
        return "UniformRandom()"
