"""Wrapper that keeps the errors of a user's placement strategy away from the cluster supervisor.

If ``choose`` raises or does not return a member, the error is logged and the hash ring chooses. Otherwise one bug in a
strategy would crash the supervisor on every node, and all children with it.
"""

import logging

from zmqcluster.cluster.supervisor.protocol.placement import ChildId, Member, Placement, Uniform, is_steady
from zmqcluster.core import current_scheduler
from zmqcluster.errors import NoMember
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.cluster")

RING = Uniform()


class CheckedPlacement:
    """``placement`` for the supervisor ``name``."""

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
