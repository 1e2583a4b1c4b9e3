"""DeadlineBackfill: begins the period of the sleeping workers whose states have no deadline that holds.

It starts no worker. It changes only the deadline, by compare-and-swap, so an instance that starts meanwhile is stale at
worst. The scan of the waker runs it when the node starts, and then at growing intervals, because an older program may
write until its deploy ends.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from itertools import count

from zmqcluster.errors import DecodeError
from zmqcluster.otp.durable.cleanup.stored_state import StoredState, edit_stored
from zmqcluster.otp.durable.fields import DurableFields
from zmqcluster.otp.durable.jobs.record import JOBS
from zmqcluster.otp.durable.retention.deadline import Deadline, period_ms_of
from zmqcluster.otp.durable.retention.retained_kind import retained_kind
from zmqcluster.otp.durable.state_format import ALARMS, DEADLINE, IMPORTING, TIMEOUTS, entry_of, split_entries
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.runtime.process import spawn_link
from zmqcluster.stores.store import Key, Saved

__all__ = ["DeadlineBackfill"]

log = logging.getLogger("zmqcluster.durable")

PAGE_STATES, PAGE_PAUSE_S = 100, 0.05
INTERVAL_S_MIN, INTERVAL_S_MAX = 10.0, 86_400.0
AHEAD_MS_MAX = 2 * 86_400_000  # a check that is so much later than a whole period comes from a wrong clock


class DeadlineBackfill:
    """``ownership`` returns the test of whether a worker sleeps, and is this node's to wake."""

    def __init__(self, fields: DurableFields, ownership: Callable[[], Callable[[str], bool]]) -> None:
        self._fields, self._ownership = fields, ownership
        self._writer, self._kind = current_writer(), retained_kind(fields.kind)
        self._kind.has_workers = True
        self._interval_s = max(INTERVAL_S_MIN, min(fields.forget_after_s or math.inf, INTERVAL_S_MAX) / 4)
        self._due_s = -math.inf
        self._numbers = count()

    async def on_scan(self) -> None:
        """The first periodic scan comes when the node knows its peers."""
        await self._kind.clock.tick_if_due()
        if self._writer.now_s() >= self._due_s:
            self._due_s = math.inf
            spawn_link(self._run)

    async def _run(self) -> None:
        try:
            page: dict[str, Saved] = {}
            async for name, saved in self._writer.store.states(self._fields.kind):
                page[name] = saved
                if len(page) == PAGE_STATES:
                    await self._visit(page)
                    page = {}
                    await asyncio.sleep(PAGE_PAUSE_S)
            await self._visit(page)
        except Exception as problem:
            log.warning("%s: older states may be kept beyond forget_after_s: %r", self._fields.kind, problem)
        self._due_s = self._writer.now_s() + self._interval_s
        self._interval_s = min(2 * self._interval_s, INTERVAL_S_MAX)

    async def _visit(self, page: dict[str, Saved]) -> None:
        names = filter(self._ownership(), page)
        await asyncio.gather(*[self._visit_state(Key(self._fields.kind, name), page[name]) for name in names])

    async def _visit_state(self, key: Key, saved: Saved) -> None:
        try:
            contents = split_entries(saved.state or b"")
            old = Deadline.of(entry_of(saved.state, DEADLINE))
        except DecodeError:
            return  # the state may be repaired; starting its server reports the problem
        if any(entry in contents for entry in (ALARMS, TIMEOUTS, JOBS, IMPORTING)):
            return  # it will change
        writer, period_ms = self._writer, period_ms_of(self._fields, contents)
        if old is not None and await self._holds(key, old, period_ms):
            return
        editor = f"deadline {writer.pid!r} {writer.pid.incarnation} {writer.clock.unix_ms()} {next(self._numbers)}"

        def begin_period(state: StoredState) -> None:
            self._kind.new_deadline(editor, period_ms).save(state.entries)

        await edit_stored(writer, key, saved, begin_period, editor=editor, reread=True)

    async def _holds(self, key: Key, deadline: Deadline, period_ms: int) -> bool:
        writer = self._writer
        if deadline.period_ms != period_ms or deadline.wake_ms > writer.clock.unix_ms() + period_ms + AHEAD_MS_MAX:
            return False
        if not self._kind.clock.knows(deadline.began):
            return False
        return bool(await writer.queries.ask(writer.store.check, deadline.probe(key)))
