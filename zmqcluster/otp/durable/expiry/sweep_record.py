"""SweepRecord: the clock of a kind and the cursor of its sweep, stored as the state ("zc.sweeps", kind).

The node that wrote it last sweeps the kind, and writes it again every TICK_S. Another node takes over when it has seen
no change for TAKEOVER_S. Each write is a compare-and-swap, and adds only the time for which its node has seen the
record unchanged, so no interval counts twice. Two nodes that sweep at once only waste work.
"""

from __future__ import annotations

import logging
from typing import NamedTuple

from zmqcluster.core import decode, encode, hash64
from zmqcluster.errors import DecodeError
from zmqcluster.otp.durable.committer import Committer
from zmqcluster.otp.durable.expiry.sweep_time import SweepTime
from zmqcluster.stores.store import Change, Key, Saved

__all__ = ["SWEEPS", "TAKEOVER_S", "TICK_S", "SweepRecord"]

log = logging.getLogger("zmqcluster.durable")

SWEEPS = "zc.sweeps"
TICK_S, TAKEOVER_S = 60.0, 300.0


class Stored(NamedTuple):
    """It is saved as a dict. See sweep_time.py for the first three fields."""

    clock: int
    running_ms: int = 0
    down_ms: int = 0
    unix_ms: int = 0  # of the write
    writer: str = ""
    cursor: str = ""  # the last name that an unfinished sweep has visited


class SweepRecord:
    """What one node knows of the record of one kind."""

    def __init__(self, writer: Committer, kind: str) -> None:
        self._writer = writer
        self._key = Key(SWEEPS, kind)
        self._name = f"sweep {writer.pid!r} {writer.pid.incarnation} {writer.clock.unix_ms()}"
        self._saved: Saved | None = None
        self._stored: Stored | None = None
        self._seen_s = 0.0  # since when it is unchanged
        self._down_ms = 0  # before this node's first read, unless another node has written since

    @property
    def exists(self) -> bool:
        return self._stored is not None

    @property
    def cursor(self) -> str:
        return "" if self._stored is None else self._stored.cursor

    @property
    def time(self) -> SweepTime | None:
        """The last reading. If another node wrote it, a mark is too early by the time from that write to ``read``."""
        return None if self._stored is None else SweepTime(*self._stored[:3], self._seen_s)

    async def read(self) -> int:
        """Look for a write of another node. Return the revision."""
        before, saved = self._saved, await self._writer.read(self._key)
        self._saved = saved
        if before is None or before.state != saved.state:
            self._stored, self._seen_s, self._down_ms = self._parse(saved.state), self._writer.now_s(), 0
            if before is None and self._stored is not None:
                self._down_ms = max(0, self._writer.clock.unix_ms() - self._stored.unix_ms)
        return saved.revision

    async def tick(self, cursor: str | None = None) -> SweepTime | None:
        """Advance the clock, and the cursor if one is given. Return None if another node sweeps the kind."""
        revision = await self.read()
        now_s, unix_ms = self._writer.now_s(), self._writer.clock.unix_ms()
        old = self._stored or Stored(hash64(f"{self._name} {self._key} {now_s}".encode()) >> 1, writer=self._name)
        if old.writer != self._name and now_s - self._seen_s < TAKEOVER_S:
            return None
        times = old.clock, old.running_ms + int((now_s - self._seen_s) * 1000), old.down_ms + self._down_ms
        new = Stored(*times, unix_ms, self._name, old.cursor if cursor is None else cursor)
        state = encode(new._asdict())
        if not await self._writer.submit(Change(self._key, self._name, revision, 1, state)):
            return None
        self._saved, self._stored, self._seen_s, self._down_ms = Saved(revision, 1, state), new, now_s, 0
        return SweepTime(*times, now_s)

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
