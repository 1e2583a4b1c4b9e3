"""Agreement on the number of shards among the members of one cluster supervisor. 0 stands for no shards.

Each member *wants* the number in its code, and *uses* the number with the highest rank that it has heard of:

    a member starts                                 uses what it wants, at a rank below that of all earlier members
    all members have wanted another for a while     any of them gives that number the next rank

A member that changes its number starts no child of a *former* layout again, and sends the records of those that it has
before its report. A member that has the same number from all others (``is_agreed``) therefore knows every child that
may still hold a key.

Reports are sent only when they change. Members that never hear of shards send none.
Source: a last-writer-wins register.
"""

from dataclasses import dataclass

from zmqcluster.cluster.supervisor.protocol.membership import SupervisorMembers
from zmqcluster.core import message
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Send

LOST_MS = 60_000  # how long a lost member that wanted another number delays a switch: it may only be cut off


@message(tag="workers.layout")
@dataclass(frozen=True, slots=True)
class LayoutReport:
    """What one member wants and uses. ``former`` are the other layouts of which it still runs children."""

    replica: Pid
    wanted: int
    shards: int
    rank: int
    former: tuple[int, ...]

    def __post_init__(self) -> None:
        counts = (self.wanted, self.shards, *self.former)
        if type(self.rank) is not int or not all(type(each) is int and each >= 0 for each in counts):
            raise TypeError(f"a rank is an int, and a number of shards an int of at least 0: {self!r}")

    @property
    def news(self) -> tuple[int, int, int, tuple[int, ...]]:
        """The part of which every change is sent. The rank of a start matters only to a member with another number."""
        return self.wanted, self.shards, max(self.rank, 0), self.former


class LayoutAgreement:
    """The part of one member. After each input, and each change of ``members``, call ``decide``, then ``report``.

    Args:
        stable_ms: how long the members and their numbers must stay the same before a switch.

    Attributes:
        shards: the number in use.
        own_former: the other layouts of which children run here.
        is_agreed: whether all members use ``shards``.
    """

    def __init__(self, members: SupervisorMembers, wanted: int, stable_ms: int, now_ms: int) -> None:
        self.wanted = wanted
        self.shards = wanted
        self.own_former: tuple[int, ...] = ()
        self.is_agreed = True
        self._members = members
        self._stable_ms = stable_ms
        self._rank = -now_ms
        self._heard: dict[str, LayoutReport] = {}  # by peer
        self._told: dict[str, LayoutReport] = {}
        self._lost_until_ms: dict[str, int] = {}
        self._view = (members.nodes, wanted)
        self._stable_at_ms = now_ms + stable_ms

    # --- inputs

    def on_report(self, peer: str, report: LayoutReport) -> None:
        if peer in self._members.sessions:
            self._heard[peer] = report

    def on_node_down(self, peer: str, now_ms: int) -> None:
        """Call it before ``peer`` is removed from the members. One that has stopped gracefully is none any more."""
        if peer in self._members.by_node and self._wanted_by(peer) != self.wanted:
            self._lost_until_ms[peer] = now_ms + LOST_MS
        self._heard.pop(peer, None)
        self._told.pop(peer, None)

    def decide(self, now_ms: int, *, has_quorum: bool = True) -> None:
        """Set ``shards`` and ``is_agreed``."""
        members = self._members
        reports = self._reports()
        for report in reports:
            if (report.rank, -report.shards) > (self._rank, -self.shards):
                self._rank = report.rank
                self.shards = report.shards
        if self._view != (members.nodes, self.shards):
            self._view = (members.nodes, self.shards)
            self._stable_at_ms = now_ms + self._stable_ms
        lost = self._lost_until_ms.items()
        self._lost_until_ms = {peer: ms for peer, ms in lost if ms > now_ms and peer not in members.by_node}
        if self.wanted != self.shards and has_quorum and self.is_stable(now_ms) and self._may_switch():
            self._rank = max(self._rank, 0) + 1
            self.shards = self.wanted
        self.is_agreed = all(self._used_by(peer) == self.shards for peer in members.peers)

    def _may_switch(self) -> bool:
        """Whether the last switch is complete, and this member hears from every other that it wants the same."""
        members = self._members
        is_complete = not members.awaited and len(members.reached()) == len(members.nodes)
        return is_complete and not self.former() and not self.differing()

    # --- outputs

    def greet(self, peer: str) -> list[Effect]:
        """Return what precedes a hello of the supervisor: a member without a report is known to use no shards."""
        self._told.pop(peer, None)
        return self._tell(peer, self._own_report())

    def report(self) -> list[Effect]:
        own = self._own_report()
        return [effect for peer in self._members.peers for effect in self._tell(peer, own)]

    def _tell(self, peer: str, own: LayoutReport) -> list[Effect]:
        told = self._told.get(peer)
        heard = self._heard.get(peer)
        if told is None:
            is_due = heard is not None or any(own.news)
        else:
            is_due = told.news != own.news or (told != own and self._used_by(peer) != own.shards)
        if not is_due:
            return []
        self._told[peer] = own
        return [Send(peer, own)]

    # --- what this member knows

    @property
    def is_unused(self) -> bool:
        """Whether this member has nothing to do with shards, so that ``decide`` and ``report`` would do nothing."""
        return not (self.wanted or self.shards or self._heard or self._rank > 0)

    def is_stable(self, now_ms: int) -> bool:
        return now_ms >= self._stable_at_ms

    def on_layout_left(self, before: int) -> None:
        """Note that this member has changed its number, and still runs children of the layout ``before``."""
        self.own_former = tuple(sorted({before, *self.own_former} - {self.shards}))

    def on_former_ended(self) -> None:
        """Note that no child of a former layout runs on this member any more."""
        self.own_former = ()

    def former(self) -> tuple[int, ...]:
        """Return the other layouts of which any member may run children, sorted. Empty unless a switch is under way."""
        counts = {*self.own_former, *map(self._used_by, self._members.peers)}
        return tuple(sorted(counts.union(*(report.former for report in self._reports())) - {self.shards}))

    def differing(self) -> dict[str, int | None]:
        """Return what the members want that differ from this one; None for one that was lost."""
        wishes = {peer: self._wanted_by(peer) for peer in self._members.peers}
        other_wishes = {peer: wanted for peer, wanted in wishes.items() if wanted != self.wanted}
        return {**other_wishes, **dict.fromkeys(self._lost_until_ms)}

    def _own_report(self) -> LayoutReport:
        return LayoutReport(self._members.me, self.wanted, self.shards, self._rank, self.own_former)

    def _reports(self) -> list[LayoutReport]:
        return [report for report in map(self._report_of, self._members.peers) if report is not None]

    def _report_of(self, peer: str) -> LayoutReport | None:
        report = self._heard.get(peer)
        return report if report is not None and report.replica == self._members.by_node[peer] else None

    def _wanted_by(self, peer: str) -> int:
        report = self._report_of(peer)
        return 0 if report is None else report.wanted

    def _used_by(self, peer: str) -> int:
        report = self._report_of(peer)
        return 0 if report is None else report.shards
