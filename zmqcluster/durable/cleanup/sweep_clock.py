"""The stored clock of a kind, by which its rows expire. Its record also says which node sweeps the kind.

A wall clock that jumps ahead must not delete anything early, so this clock counts only *running time*: a sum of
disjoint intervals of the nodes' monotonic clocks. It can be slow, but never fast. It stands still while no node runs.

A *mark* is a moment of this clock that is stored in a state, so that a later sweep can tell how long ago it was.

The record is the state ("zc.sweeps", kind). The node that wrote it last sweeps the kind, and writes it again every
TICK_S. Another node takes over when it has seen no change for TAKEOVER_S. Each write is a compare-and-swap, and adds
only the time for which its node has seen the record unchanged, so no interval counts twice. Two nodes that sweep at
once only waste work.
"""

import asyncio
import logging
import math
from typing import NamedTuple

from zmqcluster.core import decode, encode, hash64
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.errors import DecodeError
from zmqcluster.stores.store import Change, Key, Saved

log = logging.getLogger("zmqcluster.durable")

SWEEPS = "zc.sweeps"  # the kind of the records
TICK_S = 60.0
TAKEOVER_S = 300.0

Mark = list[int]  # [clock, running_ms, down_ms], as in SweepTime


class SweepTime(NamedTuple):
    """A reading of the clock of a kind."""

    clock: int  # a random id, which tells the clocks of two stores apart
    running_ms: int
    down_ms: int
    read_s: float  # the time of the event loop at the reading

    def mark(self) -> Mark:
        """Return the present moment. It includes the time since the reading, so the stored clock is not ahead of it."""
        since_s = asyncio.get_running_loop().time() - self.read_s
        return [self.clock, self.running_ms + math.ceil(since_s * 1000), self.down_ms]

    def knows(self, mark: Mark) -> bool:
        """Whether the mark is of this clock. An imported state may have a mark of another store."""
        return mark[0] == self.clock

    def running_s_since(self, mark: Mark) -> float:
        """Return how much time has certainly passed since a mark of this clock."""
        return (self.running_ms - mark[1]) / 1000


class Stored(NamedTuple):
    """The contents of a record. They are saved as a dict."""

    clock: int
    running_ms: int = 0
    down_ms: int = 0  # nodes of 0.3 count the time without nodes here; we pass it on unchanged
    unix_ms: int = 0  # the time of the last write
    writer: str = ""
    cursor: str = ""  # the last name that an unfinished sweep has visited


class SweepRecord:
    """What one node knows of the record of one kind."""

    def __init__(self, writer: Committer, kind: str) -> None:
        self._writer = writer
        self._key = Key(SWEEPS, kind)
        self._name = f"sweep {writer.pid!r} {writer.pid.incarnation} {writer.clock.unix_ms()}"
        self._saved: Saved | None = None  # None before the first read
        self._stored: Stored | None = None  # None also if the store has no record that can be read
        self._seen_s = 0.0  # since when this node has seen the record unchanged

    @property
    def exists(self) -> bool:
        return self._stored is not None

    @property
    def cursor(self) -> str:
        """The name at which an unfinished sweep continues, or ""."""
        return "" if self._stored is None else self._stored.cursor

    @property
    def time(self) -> SweepTime | None:
        """The last reading. If another node wrote it, a mark is too early by the time from that write to ``read``."""
        stored = self._stored
        if stored is None:
            return None
        return SweepTime(stored.clock, stored.running_ms, stored.down_ms, self._seen_s)

    async def read(self) -> int:
        """Read the record, to notice a write of another node. Return its revision."""
        before = self._saved
        saved = await self._writer.read(self._key)
        self._saved = saved
        if before is None or before.state != saved.state:
            self._stored = self._parse(saved.state)
            self._seen_s = self._writer.now_s()
        return saved.revision

    async def tick(self, cursor: str | None = None) -> SweepTime | None:
        """Advance the clock, and the cursor if one is given. Return None if another node sweeps the kind."""
        revision = await self.read()
        now_s = self._writer.now_s()
        unchanged_s = now_s - self._seen_s
        old = self._stored
        if old is None:
            clock = hash64(f"{self._name} {self._key} {now_s}".encode()) >> 1
            old = Stored(clock, writer=self._name)
        if old.writer != self._name and unchanged_s < TAKEOVER_S:
            return None
        new = Stored(
            clock=old.clock,
            running_ms=old.running_ms + int(unchanged_s * 1000),
            down_ms=old.down_ms,
            unix_ms=self._writer.clock.unix_ms(),
            writer=self._name,
            cursor=old.cursor if cursor is None else cursor,
        )
        state = encode(new._asdict())
        if not await self._writer.submit(Change(self._key, self._name, revision, 1, state)):
            return None
        self._saved = Saved(revision, 1, state)
        self._stored = new
        self._seen_s = now_s
        return self.time

    def _parse(self, state: bytes | None) -> Stored | None:
        if state is None:
            return None
        try:
            fields = decode(state)
        except DecodeError:
            fields = None
        if isinstance(fields, dict) and fields.keys() >= set(Stored._fields):
            return Stored._make(fields[name] for name in Stored._fields)
        log.warning("%s %r cannot be read, and is replaced: replies and outcomes are kept for longer", *self._key)
        return None
