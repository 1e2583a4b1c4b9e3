"""Delivery of broadcasts on one node, also with full mailboxes and without a replica."""

from tests.support.running import arriving, run
from zmqcluster.core import current_scheduler
from zmqcluster.runtime.broadcasts.routes import ScopeRoutes
from zmqcluster.runtime.process import forever, self, spawn
from zmqcluster.runtime.subscribers import Subscribers


def routes_to(*pids) -> ScopeRoutes:
    routes = ScopeRoutes(current_scheduler(), "zmqcluster.groups:s")
    routes.find_receivers = lambda _: (Subscribers(("groups", "s", "g"), list(pids)),)
    return routes


def test_deliver_when_a_mailbox_is_full_then_the_others_get_it() -> None:
    async def main() -> None:
        full = spawn(forever, bound=1, policy="refuse")
        routes_to(full, full, self()).deliver("g", "message")
        assert await arriving() == ["message"]

    run(main)


def test_deliver_skips_one_and_repeats_per_occurrence() -> None:
    async def main() -> None:
        routes = routes_to(self(), self())
        routes.deliver("g", "no", self())
        routes.deliver("g", "twice", spawn(forever))
        assert await arriving() == ["twice", "twice"]

    run(main)
