"""Deadline: the entry of a state that says when ``forget_after_s`` forgets it, and the clock that measures its age.

Each change of a server writes a new deadline, which begins a new *period*. But a program that does not know the entry
writes it back unchanged, and so do a restore and an import. A deadline therefore names its writer, and *holds* only
while the store knows no later writer. It also holds only for the length of the period that it names. Whoever finds a
deadline that does not hold begins a new period, so no deploy makes a state older than it is.

The age of a deadline is measured without wall clocks, so that a wrong one deletes nothing early. The beginning of a
period is stored as an *age mark*:

    [id of a node's monotonic clock, its time in ms, a mark of the stored clock or None]

The node that has made an age mark knows its exact age. Any other node uses the *stored clock*, a record in the store to
which the nodes add intervals of their monotonic clocks, and which is therefore never fast.
"""

import asyncio
import logging
import math
from collections.abc import Container
from typing import Any, NamedTuple

from zmqcluster.core import current_scheduler, hash64
from zmqcluster.durable.cleanup.sweep_clock import TAKEOVER_S, TICK_S, SweepRecord
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.once.reply_rows import GENERATIONS, window_s_of
from zmqcluster.durable.state.fields import DurableFields
from zmqcluster.durable.state.state_format import DEADLINE, REPLIES
from zmqcluster.runtime.process import spawn
from zmqcluster.runtime.wall_clock import DELAY_S_MAX
from zmqcluster.stores.store import Change, Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.durable")

AGE_CLOCKS: NodeKey[list[AgeClock]] = NodeKey("durable.age_clocks")  # the node's periodic round advances them
LAG_S = 2 * TAKEOVER_S  # how far the stored clock may have been behind when a node read it
NO_REVISION = -1

AgeMark = list[Any]


class Deadline(NamedTuple):
    """The entry "zc.forget". It is stored as a list, to which a later release may add."""

    wake_ms: int  # Unix time of the next check. It deletes nothing by itself, because clocks may be wrong
    writer: str
    period_ms: int
    began: AgeMark

    @classmethod
    def of(cls, entry: Any) -> Deadline | None:
        """Return the deadline in a stored entry, or None if the entry is missing or malformed."""
        match entry:
            case [int(wake_ms), str(writer), int(period_ms), list(began), *_]:
                return cls(wake_ms, writer, period_ms, began)
            case _:
                return None

    def save(self, entries: dict[str, Any]) -> None:
        """Put it among the internal entries of a state."""
        entries[DEADLINE] = list(self)

    def probe(self, key: Key) -> Change:
        """Return a change that ``Store.check`` accepts only if nobody else has written the state since."""
        return Change(key, self.writer, NO_REVISION, 1, b"")


def period_ms_of(fields: DurableFields, entries: Container[str]) -> int:
    """Return how long a state with these entries is kept."""
    period_s = fields.forget_after_s or DELAY_S_MAX
    if GENERATIONS in entries or REPLIES in entries:  # its last change may have stored a reply of ``once``
        period_s = max(period_s, window_s_of(fields))
    return int(min(period_s, DELAY_S_MAX) * 1000)


class AgeClock:
    """Makes the age marks of one kind on one node, and measures their age."""

    def __init__(self, writer: Committer, kind: str) -> None:
        self._kind = kind
        self._now_s = writer.now_s
        self._id = hash64(f"{writer.pid!r} {writer.pid.incarnation} {writer.clock.unix_ms()}".encode()) >> 1
        self._record = SweepRecord(writer, f"{kind} forget_after_s")
        self._ticked_s = -math.inf
        self._ticking = asyncio.Lock()
        current_scheduler().node_local.setdefault(AGE_CLOCKS, []).append(self)
        self.start_tick()  # a mark that is made before the first reading counts only on this node

    def start_tick(self) -> None:
        """Run ``tick_if_due`` in the background."""
        if self._now_s() - self._ticked_s >= TICK_S and not self._ticking.locked():
            spawn(self._try_tick)

    async def _try_tick(self) -> None:
        try:
            await self.tick_if_due()
        except Exception as problem:
            log.info("%s: the clock of forget_after_s is advanced later: %r", self._kind, problem)

    async def tick_if_due(self) -> None:
        """Read the stored clock, at most once in TICK_S, and advance it unless another node does."""
        async with self._ticking:
            if self._now_s() - self._ticked_s >= TICK_S:
                await self._record.tick()
                self._ticked_s = self._now_s()

    def mark(self) -> AgeMark:
        """Return the present moment."""
        time = self._record.time
        stored_mark = None if time is None else time.mark()
        return [self._id, int(self._now_s() * 1000), stored_mark]

    def knows(self, mark: AgeMark) -> bool:
        """Whether this node can measure the age of a mark."""
        return mark[0] == self._id or self._is_on_stored_clock(mark)

    def age_ms(self, mark: AgeMark) -> int:
        """Return how much time has passed at least since a mark. That is 0 for a mark that this node does not know."""
        if mark[0] == self._id:
            return int(self._now_s() * 1000 - mark[1])
        time = self._record.time
        if time is None or not self._is_on_stored_clock(mark):
            return 0
        return max(0, int((time.running_s_since(mark[2]) - LAG_S) * 1000))

    def adopt(self, mark: AgeMark) -> AgeMark:
        """Return a mark of the same age, which this node continues to measure exactly."""
        _, now_ms, stored_mark = self.mark()
        if stored_mark is None or self._is_on_stored_clock(mark):
            stored_mark = mark[2]
        return [self._id, now_ms - self.age_ms(mark), stored_mark]

    def _is_on_stored_clock(self, mark: AgeMark) -> bool:
        """Whether an age mark has a mark of the stored clock that this node has read."""
        time = self._record.time
        return time is not None and mark[2] is not None and time.knows(mark[2])
