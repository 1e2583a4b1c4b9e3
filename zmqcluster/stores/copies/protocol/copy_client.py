"""Requests of the processes of a node to the holders of copies. Each passes the ``QuorumGate``, and gets one reply.

While copies move, the first holder of a server may have a stale row and not know it. Then a save or a check begins with
a read repair: this node, which has met all members, finds the latest rows and sends them to their holders.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from zmqcluster.errors import StateUnreachable
from zmqcluster.network.protocol.effects import Effect
from zmqcluster.network.protocol.replication.hybrid_clock import HybridClock
from zmqcluster.stores.copies.protocol.copy_holders import CopyHolders
from zmqcluster.stores.copies.protocol.copy_membership import CopyMembership, absent_holders
from zmqcluster.stores.copies.protocol.copy_messages import CheckRows, FindAlarms, HolderLoss, ListRows, SaveRows
from zmqcluster.stores.copies.protocol.copy_quorum import RequestAttempt
from zmqcluster.stores.copies.protocol.copy_requests import CopyRequests, Then
from zmqcluster.stores.copies.protocol.copy_table import CopyTable
from zmqcluster.stores.copies.protocol.revisions import begin_history, time_of
from zmqcluster.stores.copies.protocol.rows import (
    NAME,
    REVISION,
    ROWS_MAX,
    STATE,
    ChangeRequest,
    Key,
    Row,
    keep_latest,
    timed_changes,
)

NOTHING = ("", 0, None, None)  # writer, version, state and wake_ms of a server of which nothing is saved


class CopyClient:
    """Each request has at most what ``rows.count_for_message`` allows. ``give_up_ms`` is for the text of errors."""

    def __init__(
        self,
        holders: CopyHolders,
        table: CopyTable,
        requests: CopyRequests,
        membership: CopyMembership,
        give_up_ms: int,
    ) -> None:
        self._holders = holders
        self._table = table
        self._requests = requests
        self._membership = membership
        self._gate = membership.gate
        self._give_up_s = give_up_ms / 1000
        self._clock = HybridClock()

    def load(self, ref: Any, keys: Sequence[Key], now_ms: int) -> list[Effect]:
        """Reply with the latest row of each key. A key with nothing saved has no state, and begins a history.

        The reply has ``StateUnreachable`` instead of a row if only lost nodes know whether something is saved.
        """

        def reply(attempt: RequestAttempt, found: dict[Key, Row]) -> list[Effect]:
            history = begin_history(self._clock.next(self._gate.now_ms))
            for row in found.values():
                self._clock.observe(time_of(row[REVISION]), self._gate.now_ms)
            losses = self._membership.losses()
            rows = [found.get(key) or self._unreachable(key, losses) or (*key, history, *NOTHING) for key in keys]
            return attempt.reply(rows)

        return self._run(ref, now_ms, lambda attempt: self._requests.find(keys, partial(reply, attempt)))

    def save(self, ref: Any, changes: Sequence[ChangeRequest], now_ms: int) -> list[Effect]:
        """Reply with whether each change was accepted, when those that were are on two nodes.

        None means that it is refused now, but an interrupted attempt may have saved it.
        """
        rows = timed_changes(changes, self._clock.next(now_ms))
        self._clock.skip(len(changes))  # each has its own time
        earlier: list[list[bool | None]] = []  # the answers of each attempt

        def request(part: list[Any]) -> SaveRows:
            return SaveRows(part, self._holders.digest())

        def reply(attempt: RequestAttempt, answers: list[bool | None]) -> list[Effect]:
            for before in earlier:
                answers = [now or (False if then is False else None) for now, then in zip(answers, before, strict=True)]
            earlier[:] = [answers]
            return attempt.reply(answers)

        def begin(attempt: RequestAttempt) -> list[Effect]:
            return self._ask_holders(attempt, rows, request, partial(reply, attempt))

        return self._run(ref, now_ms, begin)

    def check(self, ref: Any, changes: Sequence[ChangeRequest], now_ms: int) -> list[Effect]:
        """Reply with whether each change would be accepted."""
        claims = [(kind, name, writer, loaded) for (kind, name), writer, loaded, *_ in changes]
        return self._run(ref, now_ms, lambda attempt: self._ask_holders(attempt, claims, CheckRows, attempt.reply))

    def next_rows(self, ref: Any, kind: str, after: str, now_ms: int) -> list[Effect]:
        """Reply with the next rows of a kind that have a state, by name, and the cursor, which is None at the end."""

        def reply(attempt: RequestAttempt, answers: list[tuple[list[Row], bool]]) -> list[Effect]:
            if losses := self._membership.losses():
                return attempt.reply(ConnectionError(f"some states may be only on {', '.join(losses[0].gone)}"))
            found: dict[Key, Row] = {}
            for rows, _ in answers:
                keep_latest(found, rows)
            end = min((rows[-1][NAME] for rows, is_last in answers if not is_last), default=None)
            listed = [row for row in found.values() if row[STATE] is not None and (end is None or row[NAME] <= end)]
            return attempt.reply((sorted(listed), end))

        request = ListRows(kind, after)
        return self._run(ref, now_ms, lambda attempt: self._requests.ask_all(request, partial(reply, attempt)))

    def due(self, ref: Any, kind: str, until_ms: int, after: tuple[int, str], now_ms: int) -> list[Effect]:
        """Reply with time and name of the next alarms up to ``until_ms``, earliest first; empty at the end."""

        def reply(attempt: RequestAttempt, answers: list[list[tuple[int, str]]]) -> list[Effect]:
            return attempt.reply(sorted({alarm for alarms in answers for alarm in alarms})[:ROWS_MAX])

        request = FindAlarms(kind, until_ms, after)
        return self._run(ref, now_ms, lambda attempt: self._requests.ask_all(request, partial(reply, attempt)))

    def may_be_unreachable(self, key: Key) -> bool:
        """Whether ``load`` replies ``StateUnreachable`` unless a connected node has a row of ``key``."""
        return self._unreachable(key, self._membership.losses()) is not None

    def _run(self, ref: Any, now_ms: int, begin: Callable[[RequestAttempt], list[Effect]]) -> list[Effect]:
        return [*self._membership.advance(now_ms), *self._gate.run(ref, begin)]

    def _ask_holders(
        self, attempt: RequestAttempt, rows: list[Any], content_of: Callable[[list[Any]], Any], then: Then
    ) -> list[Effect]:
        """Ask the first holder of each server, after a read repair if it needs one."""
        ask = partial(self._requests.ask_first_holders, rows, content_of, then)
        if self._holders.are_settled():
            return ask()

        def repair(found: dict[Key, Row]) -> list[Effect]:
            self._table.put(row for row in found.values() if self._holders.belongs_here(row[NAME]))
            return self._requests.copy([*found.values()], partial(attempt.step, ask))

        return self._requests.find([row[:2] for row in rows], partial(attempt.step, repair))

    def _unreachable(self, key: Key, losses: list[HolderLoss]) -> StateUnreachable | None:
        absent = absent_holders(key[NAME], losses, self._membership.quorum.present)
        return StateUnreachable(*key, " and ".join(absent), self._give_up_s) if absent else None
