"""Linearizable lookups: a majority of the voters says who has a name.

Voters that disagree, or know no token yet, see a name that is changing hands: they are asked again after ``retry_ms``,
and then after twice the time, so that a distant voter can answer too.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from zmqcluster.cluster.strong_registry.protocol.lease_limits import LeaseLimits
from zmqcluster.cluster.strong_registry.protocol.lease_messages import ClaimId, HolderAnswer, HolderQuery
from zmqcluster.cluster.strong_registry.protocol.voter_leases import NEVER_MS, VoterLeases, agreed
from zmqcluster.errors import Refusal
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.effects import Effect, Respond, Send
from zmqcluster.network.protocol.replication.keys import Key

DOUBLINGS_MAX = 4  # of ``retry_ms``


@dataclass(slots=True)
class PendingLookup:
    """A lookup that waits for the answers of a majority."""

    ref: Any
    name: Key
    until_ms: int
    unasked: list[str]  # voters that are asked at ``retry_ms``, or if those that were asked disagree
    retry_ms: int | None
    turn: int = 0
    answers: dict[str, tuple[ClaimId | None, Pid | None, int]] = field(default_factory=dict)

    @property
    def wake_ms(self) -> int:
        return self.until_ms if self.retry_ms is None else min(self.retry_ms, self.until_ms)


class HolderQueries:
    """The lookups of one node.

    Args:
        voters_differ: returns why no majority may answer, if the nodes have other lists of voters.
    """

    def __init__(self, voters: VoterLeases, limits: LeaseLimits, voters_differ: Callable[[], Refusal | None]) -> None:
        self._voters = voters
        self._limits = limits
        self._voters_differ = voters_differ
        self._queries: dict[int, PendingLookup] = {}
        self._count = 0
        self.wake_ms = NEVER_MS  # nothing is due before

    def locate(self, ref: Any, name: Key, now_ms: int, until_ms: int) -> list[Effect]:
        """Reply (pid, token) of the holder of ``name``, or None, to ``ref``."""
        self._count += 1
        asked, unasked = self._voters.quickest()
        query = PendingLookup(ref, name, until_ms, unasked, now_ms + self._limits.retry_ms if unasked else None)
        self._queries[self._count] = query
        self._wake_at(query.wake_ms)
        return self._ask(self._count, query, asked)

    def repeat_for(self, voter: str) -> list[Effect]:
        """Ask ``voter`` too, which has just been connected."""
        return [Send(voter, HolderQuery(number, query.turn, query.name)) for number, query in self._queries.items()]

    def on_answer(self, voter: str, answer: HolderAnswer, now_ms: int) -> list[Effect]:
        query = self._queries.get(answer.query)
        if query is None or query.turn != answer.turn:
            return []
        query.answers[voter] = answer.holder, answer.pid, answer.token
        if len(query.answers) < self._voters.majority:
            return []
        found = agreed(query.answers.values(), self._voters.majority)
        if found is not None and (found[0] is None or found[2]):
            del self._queries[answer.query]
            return [Respond(query.ref, None if found[0] is None else found[1:])]
        effects = self._ask_others(answer.query, query) if query.unasked else []
        if query.retry_ms is None:
            query.retry_ms = now_ms + (self._limits.retry_ms << min(query.turn, DOUBLINGS_MAX))
            self._wake_at(query.retry_ms)
        return effects

    def refuse(self, number: int, problem: str, now_ms: int) -> list[Effect]:
        """Answer the caller of a query that etcd refuses."""
        query = self._queries.pop(number, None)
        return [] if query is None else [Respond(query.ref, self._voters.no_quorum(now_ms, problem=problem))]

    def on_tick(self, now_ms: int) -> list[Effect]:
        if now_ms < self.wake_ms:
            return []
        effects: list[Effect] = []
        for number, query in list(self._queries.items()):
            if now_ms >= query.until_ms:
                del self._queries[number]
                effects.append(Respond(query.ref, self._voters_differ() or self._voters.no_quorum(now_ms)))
            elif query.retry_ms is None or now_ms < query.retry_ms:
                continue
            elif query.unasked:
                effects += self._ask_others(number, query)
            else:
                query.turn, query.retry_ms = query.turn + 1, None
                query.answers.clear()
                effects += self._voters.to_all(HolderQuery(number, query.turn, query.name))
        self.wake_ms = min((query.wake_ms for query in self._queries.values()), default=NEVER_MS)
        return effects

    def _ask(self, number: int, query: PendingLookup, voters: Iterable[str]) -> list[Effect]:
        message = HolderQuery(number, query.turn, query.name)
        return [Send(voter, message) for voter in voters]

    def _ask_others(self, number: int, query: PendingLookup) -> list[Effect]:
        unasked, query.unasked, query.retry_ms = query.unasked, [], None
        return self._ask(number, query, filter(self._voters.is_up, unasked))

    def _wake_at(self, time_ms: int) -> None:
        self.wake_ms = min(self.wake_ms, time_ms)
