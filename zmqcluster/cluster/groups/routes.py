"""The routes of one scope of groups: a broadcast goes to each node that has members of the group, or may have some.

The members of a node arrive a round trip after its session has begun. Until then it gets the broadcasts to all groups.
So does a hidden node, whose members are in no other node's view.
"""

from zmqcluster.cluster.groups.protocol.memberships import Memberships
from zmqcluster.core import Route, Scheduler
from zmqcluster.network.protocol.replication.keys import Key, decode_key
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.broadcasts.publishing import Publishing
from zmqcluster.runtime.broadcasts.routes import ScopeRoutes
from zmqcluster.runtime.subscribers import Subscribers


class GroupRoutes(ScopeRoutes):
    """The routes of the scope ``name``, which follow the view of ``core``."""

    def __init__(self, scheduler: Scheduler, name: str, core: Memberships, timing: Timing) -> None:
        super().__init__(scheduler, name)
        self._core = core
        self._greeting_s_max = timing.hung_ms / 1000  # a node whose replica has not greeted by then has none
        self._started_s = 0.0 if self.driver is None else self.driver.now_s()
        core.watch_groups(self.invalidate)

    def find_receivers(self, key: Key) -> tuple[Subscribers, ...]:
        members = self._core.view.get(key, {}).get(self._core.me.node)
        if members is None:
            return ()
        return (Subscribers(("groups", self.scope.partition(":")[2], decode_key(key)), members.listed()),)

    def has_receivers(self) -> bool:
        return self._core.has_own_entries

    def all_subscribers(self) -> list[Subscribers]:
        return [subscribers for group in self._core.view for subscribers in self.find_receivers(group)]

    def choose_links(self, route: Route, publishing: Publishing) -> None:
        nodes = self._core.view.get(route.key, {})
        now_s = publishing.now_s()
        with_members, hidden, unknown = [], [], []
        for link in publishing.links.values():
            if not link.interest.may_run(self.scope) and link.node not in nodes:
                continue
            if link.is_hidden:
                if link.account.gets_broadcasts:
                    hidden.append(link)
            elif link.node in nodes:
                with_members.append(link)
            elif self._has_unknown_members(link, now_s):
                unknown.append(link)
        links = (*with_members, *hidden, *unknown)
        if unknown:  # no event ends that, so the links are chosen again for the next broadcast
            route.set_links(links, must_encode=bool(with_members))
        else:
            route.set_links(links, must_encode=bool(with_members), version=publishing.links_version)

    def _has_unknown_members(self, link: Link, now_s: float) -> bool:
        if self._core.has_merged(link.node):
            return False
        is_recent = now_s < max(link.up_s, self._started_s) + self._greeting_s_max
        return is_recent or link.node in self._core.readers()
