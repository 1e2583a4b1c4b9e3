"""Sweeper: the periodic round of a node over its durable servers. It stops the idle ones and the stale ones.

Revisions are checked every CHECK_S. Workers in shards are checked at their first message after that time instead, when
its handler has run. So that it does not run on a stale state, they are also checked once after a node joins or a
duplicate ends.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator

from zmqcluster.core import (
    LocalMessage,
    current_scheduler,
)
from zmqcluster.ids import Ref
from zmqcluster.otp.durable.awake_servers import AWAKE, AwakeServers
from zmqcluster.otp.durable.committer import ROWS_MAX, Committer
from zmqcluster.otp.durable.idle_round import IdleRound
from zmqcluster.otp.durable.retention.age_clock import AGE_CLOCKS
from zmqcluster.otp.durable.row_sweep import RowSweep
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_writer import CHECK_S
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import cancel_timer, send_after

__all__ = ["CheckDue", "Sweeper"]

QUIET_S = 60.0  # see ``plan``
JUMP_S_MIN = 1.0  # smallest jump of the wall clock that restarts the timers of alarms
SWEPT_MAX = 200  # servers in a step of the idle round: 1 ms, if so many are awake that none is in a processor cache
STEPS_PER_COMMIT = ROWS_MAX // SWEPT_MAX


class CheckDue(LocalMessage):
    """It is time for the periodic revision check."""


class Sweeper:
    """It runs in the process of the state writer, and calls ``serve`` between its steps, so that commits continue."""

    def __init__(self, writer: Committer, rows: RowSweep, serve: Callable[[], Awaitable[None]]) -> None:
        self.checks_all = False  # whether the next round checks the workers in shards too
        self.used_s = writer.now_s()  # of the last message that a round has seen
        self._writer, self._rows, self._serve = writer, rows, serve
        self._kinds = current_scheduler().node_local.setdefault(AWAKE, {})
        self._may_rest = current_scheduler().virtual and node().links is None
        self._epoch_s = writer.clock.epoch_s()
        self._timer: Ref | None = None
        rows.attach(writer)

    def check_all(self) -> None:
        """Make the next round check the revisions of the workers in shards too."""
        self.checks_all = True

    def resume(self) -> None:
        """A test node that was idle has got a message: check at the usual interval again."""
        self.used_s = self._writer.now_s()
        self.plan()

    def plan(self) -> None:
        """Schedule the next check. An idle test node without peers checks less often, so virtual time passes quickly.

        Its next message then calls ``on_pause``.
        """
        now_s, delay_s = self._writer.now_s(), CHECK_S
        if self._may_rest:
            awake = [state for servers in self._kinds.values() for state in servers.states()]
            self.used_s = max([self.used_s, *(state.used_s for state in awake)])
            is_quiet = now_s - self.used_s > QUIET_S
            self._writer.awake_until_s = -math.inf if is_quiet else math.inf
            if is_quiet:
                sleepers = [each for each in awake if each.fields.sleep_after_s is not None]
                awake_s = [each.used_s + each.fields.sleep_after_s - now_s for each in sleepers]
                delay_s = max(CHECK_S, min([now_s - self.used_s, *awake_s]))
        if self._timer is not None:
            cancel_timer(self._timer)
        self._timer = send_after(delay_s, self._writer.pid, CheckDue())

    async def run(self) -> None:
        """Stop idle servers, and stale ones, which would otherwise reply from an outdated state."""
        writer = self._writer
        now_s, epoch_s = writer.now_s(), writer.clock.epoch_s()
        has_jumped, self._epoch_s = abs(epoch_s - self._epoch_s) > JUMP_S_MIN, epoch_s
        self._rows.start_if_due(now_s)
        for clock in current_scheduler().node_local.get(AGE_CLOCKS, ()):
            clock.start_tick()
        for servers in list(self._kinds.values()):
            if has_jumped:
                await self._restart_timers(servers)
            for step, _ in enumerate(IdleRound(servers, now_s).steps(SWEPT_MAX) if servers.count else (), 1):
                # A commit after each step would let the round fall behind the servers that start meanwhile.
                await (asyncio.sleep(0) if step % STEPS_PER_COMMIT else self._let_callers_pass())
        kinds = [each for each in self._kinds.values() if each.is_checked_periodically or self.checks_all]
        checked, self.checks_all = [state for each in kinds for state in each.states()], False
        if not checked and getattr(writer.store, "has_last_commit", False):
            await writer.check_revisions(checked)  # see stores/last_commit.py
        for states in _batches(checked):
            await asyncio.sleep(0)  # the next await may not wait: copies in memory answer at once
            stale = await writer.check_revisions(states)
            stale = [state for state in stale if state.is_awake and not state.has_forgotten_itself]  # which may reply
            for state in stale:
                state.on_answer(False)
            writer.discard(set(stale))
            await self._serve()

    async def _restart_timers(self, servers: AwakeServers) -> None:
        for states in _batches(servers.states()):
            for state in states:
                state.on_clock_jump()
            await self._let_callers_pass()

    async def _let_callers_pass(self) -> None:
        await asyncio.sleep(0)
        await self._serve()


def _batches(states: list[SavedState]) -> Iterator[list[SavedState]]:
    """Yield those that are still awake, at most ROWS_MAX at a time."""
    for first in range(0, len(states), ROWS_MAX):
        if batch := [state for state in states[first : first + ROWS_MAX] if state.is_awake]:
            yield batch
