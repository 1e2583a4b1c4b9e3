"""Marks: round trips that tell this node when a peer has read what was sent to it before.

    Mark(n) ──> the peer reads all that precedes it ──> MarkReached(n) ──> ``on_reached`` is called

Each publisher has its own queue in a connection, so a mark follows the broadcasts of at most one of them.
Invariant: each ``on_reached`` is called once, at the latest when the session ends.
"""

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable
from functools import partial

from zmqcluster.core import PeerConnection, encode
from zmqcluster.runtime.broadcasts.protocol.notices import Mark, MarkReached


class Marks:
    """The marks of one session, in both directions."""

    def __init__(self, connection: PeerConnection, loop: asyncio.AbstractEventLoop) -> None:
        self.is_overdue = False  # the peer has not reached a mark in time, and is not waited for until it does
        self._connection = connection
        self._loop = loop
        self._unreached: dict[int, Callable[[], None]] = {}
        self._reached_parts: Counter[int] = Counter()
        self._numbers = itertools.count(1)

    def send(self, on_reached: Callable[[], None], *, after: int | None = None, behind_queues: bool = False) -> None:
        """Call ``on_reached`` when the peer has read the earlier notices, or the session has ended.

        Args:
            after: a publisher whose broadcasts it must have read too.
            behind_queues: all that it has broadcast until then must have arrived here.
        """
        number = next(self._numbers)
        self._unreached[number] = on_reached
        self._connection.send_broadcast_notice(encode(Mark(number, behind_queues)), after)

    def round_trip(self, *, after: int | None = None, behind_queues: bool = False) -> asyncio.Future[None]:
        """``send``, with a future in place of ``on_reached``. Do not cancel the future."""
        reached: asyncio.Future[None] = self._loop.create_future()
        self.send(partial(reached.set_result, None), after=after, behind_queues=behind_queues)
        return reached

    def answer(self, mark: Mark) -> None:
        publishers: list[int | None] = [None]
        if mark.behind_queues:
            publishers += self._connection.queued_senders()
        for publisher in publishers:
            self._connection.send_broadcast_notice(encode(MarkReached(mark.number, len(publishers))), publisher)

    def on_reached(self, reached: MarkReached) -> None:
        self.is_overdue = False
        if reached.number not in self._unreached:
            return
        self._reached_parts[reached.number] += 1
        if self._reached_parts[reached.number] >= reached.parts_count:
            del self._reached_parts[reached.number]
            self._unreached.pop(reached.number)()

    def on_overdue(self) -> None:
        self.is_overdue = True

    def on_down(self) -> None:
        while self._unreached:
            _, on_reached = self._unreached.popitem()
            on_reached()
