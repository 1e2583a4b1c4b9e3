"""The sweeps over the awake durable servers of a node: they stop the servers that are idle, stale, or too many.

A server that *sleeps* has exited, and is started again from its saved state at its next message. A server is *stale* if
another instance has committed a later state.

    Sweeper      runs a round every CHECK_S: an idle round for each kind of server, then a check of the revisions
    IdleRound    saves the changes that tasks have made, and lets servers sleep that were idle for ``sleep_after_s``
    AwakeLimit   lets the least recently used servers sleep while a kind has more than ``max_awake``

Workers in shards are left out of the periodic check. Each is checked instead at its first message after CHECK_S, when
the handler has run. So that the handler does not run on a stale state, all are also checked once after a node joins
or a duplicate instance ends.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import cached_property

from zmqcluster.core import (
    STATE_WRITER,
    LocalMessage,
    UseEntry,
    current_scheduler,
    encode,
    end_callback_keys,
    is_server_private,
    pending_timers,
    runs_task,
    select_unsealed,
)
from zmqcluster.durable.cleanup.retention import AGE_CLOCKS
from zmqcluster.durable.cleanup.row_sweep import RowSweep
from zmqcluster.durable.commit.committer import ROWS_MAX, Committer
from zmqcluster.durable.commit.pending_rows import LIFE
from zmqcluster.durable.rows.collection import collect_garbage
from zmqcluster.durable.rows.stored_format import GARBAGE, ROWS, heads_of
from zmqcluster.durable.state.saved_state import ASLEEP, SavedState
from zmqcluster.durable.state.state_format import decode_entries
from zmqcluster.durable.state.state_writer import AWAKE, CHECK_S, AwakeServers, awake_servers
from zmqcluster.errors import ClusterError
from zmqcluster.ids import Pid, Ref
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.introspection import ids_used_by_tasks
from zmqcluster.runtime.process import cancel_timer, send_after
from zmqcluster.stores.row_store import Stage
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.durable")

QUIET_S = 60.0  # a test node without a message for so long has fewer rounds
JUMP_S_MIN = 1.0  # smallest jump of the wall clock that restarts the timers of alarms
SWEPT_MAX = 200  # servers in a step of the idle round: 1 ms, if so many are awake that none is in a processor cache
STEPS_PER_COMMIT = ROWS_MAX // SWEPT_MAX

OWN_ENTRIES = (STATE_WRITER, "otp.via", "zmqcluster.registry:")  # our ``at_end`` keys: for its inbox and its name
CHANGED_OUTSIDE = (
    "%s.%s was changed outside of a handler, for example by a task. Such a change is saved seconds later, and lost if "
    "the node is killed before: let the task send the server a message, and change the attribute in its handler"
)
FALLS_ASLEEP = (
    "%s %r falls asleep, which ends its %s. Use zc.set_alarm to wake it later, and use neither sleep_after_s nor "
    "max_awake for a server that subscribes to messages"
)

# Of ``AwakeLimit``:
DELAY_S = 0.01  # the servers that start within this time share one step
STEP_MAX = 1_000  # servers that one step looks at
REWIND_S = 5.0  # after this time, the servers that were passed over are looked at again
RETRY_S = 0.05  # that time if no server can sleep, plus RETRY_EACH_S for each awake server
RETRY_EACH_S = 0.0005
FIRST_MESSAGE_S = 1.0  # how long a new server may wait for the message for which it was started
BUSY_S_MAX = 10.0  # a longer excess is logged
ALL_BUSY = (
    "%d workers of %s are awake on this node, and max_awake is %d. None of them can sleep: each has messages, an "
    "uncommitted change, a job or a task"
)


class SweepRoundDue(LocalMessage):
    """Message to the state writer: it is time for the next round."""


class Sweeper:
    """The periodic round of one node. It runs in the process of the state writer.

    A round over many servers takes long, so it calls ``serve`` between its steps, which commits the waiting changes.
    """

    def __init__(self, writer: Committer, rows: RowSweep, serve: Callable[[], Awaitable[None]]) -> None:
        self._checks_all = False  # whether the next round checks the workers in shards too
        self._used_s = writer.now_s()  # of the last message that a round has seen
        self._writer = writer
        self._rows = rows
        self._serve = serve
        self._kinds = current_scheduler().node_local.setdefault(AWAKE, {})
        self._may_rest = current_scheduler().virtual and node().links is None
        self._epoch_s = writer.clock.epoch_s()
        self._timer: Ref | None = None

    def check_all(self) -> None:
        """Make the next round check the revisions of the workers in shards too."""
        self._checks_all = True

    def resume(self) -> None:
        """A test node that was idle has got a message: check at the usual interval again."""
        self._used_s = self._writer.now_s()
        self.plan()

    def plan(self) -> None:
        """Schedule the next round."""
        delay_s = self._delay_in_test_s() if self._may_rest else CHECK_S
        if self._timer is not None:
            cancel_timer(self._timer)
        self._timer = send_after(delay_s, self._writer.pid, SweepRoundDue())

    def _delay_in_test_s(self) -> float:
        """Return the delay on a test node without peers. It grows while the node is idle, so virtual time passes fast.

        The next message to a server of an idle node counts as the end of a pause, which leads to ``resume``.
        """
        now_s = self._writer.now_s()
        awake = [state for servers in self._kinds.values() for state in servers.states()]
        self._used_s = max([self._used_s, *(state.used_s for state in awake)])
        idle_s = now_s - self._used_s
        is_quiet = idle_s > QUIET_S
        self._writer.set_paused(is_quiet)
        if not is_quiet:
            return CHECK_S
        sleepers = [state for state in awake if state.fields.sleep_after_s is not None]
        until_sleep_s = [state.used_s + state.fields.sleep_after_s - now_s for state in sleepers]
        return max(CHECK_S, min([idle_s, *until_sleep_s]))

    async def run(self) -> None:
        """Run one round."""
        writer = self._writer
        now_s = writer.now_s()
        epoch_s = writer.clock.epoch_s()
        has_jumped = abs(epoch_s - self._epoch_s) > JUMP_S_MIN
        self._epoch_s = epoch_s
        self._rows.start_if_due(now_s)
        for clock in current_scheduler().node_local.get(AGE_CLOCKS, ()):
            clock.start_tick()
        for servers in list(self._kinds.values()):
            if has_jumped:
                await self._restart_timers(servers)
            if servers.count:
                await self._run_idle_round(servers, now_s)
        await self._stop_stale_servers()

    async def _run_idle_round(self, servers: AwakeServers, now_s: float) -> None:
        for step, _ in enumerate(IdleRound(servers, now_s).steps(SWEPT_MAX), 1):
            # A commit after each step would let the round fall behind the servers that start meanwhile.
            if step % STEPS_PER_COMMIT == 0:
                await self._let_callers_pass()
            else:
                await asyncio.sleep(0)

    async def _stop_stale_servers(self) -> None:
        """Check the revisions, because a stale server would otherwise reply from an outdated state."""
        writer = self._writer
        kinds = [each for each in self._kinds.values() if each.is_checked_periodically or self._checks_all]
        checked = [state for each in kinds for state in each.states()]
        self._checks_all = False
        if not checked and getattr(writer.store, "has_last_commit", False):
            await writer.check_revisions(checked)  # such a store can notice a restore even without a server
        for states in _batches(checked):
            await asyncio.sleep(0)  # the next await may not wait: copies in memory answer at once
            stale = await writer.check_revisions(states)
            # A server that has just forgotten itself is stale too, but may still send its reply.
            stale = [state for state in stale if state.is_awake and not state.has_forgotten_itself]
            for state in stale:
                state.on_answer(False)
            writer.discard(set(stale))
            await self._serve()

    async def _restart_timers(self, servers: AwakeServers) -> None:
        """Set the timers of alarms and timeouts again, because the wall clock has jumped."""
        for states in _batches(servers.states()):
            for state in states:
                state.on_clock_jump()
            await self._let_callers_pass()

    async def _let_callers_pass(self) -> None:
        await asyncio.sleep(0)
        await self._serve()


def _batches(states: list[SavedState]) -> Iterator[list[SavedState]]:
    """Yield the servers that are still awake, at most ROWS_MAX at a time."""
    for first in range(0, len(states), ROWS_MAX):
        batch = [state for state in states[first : first + ROWS_MAX] if state.is_awake]
        if batch:
            yield batch


class IdleRound:
    """One sweep over the awake servers of a kind, at the time ``now_s``.

    The servers are in the order of their last messages. The sweep keeps *cursors* in that order, so that it visits only
    the servers that are due.
    """

    def __init__(self, servers: AwakeServers, now_s: float, *, warns_of_sleep: bool = True) -> None:
        self._scheduler = current_scheduler()
        self._servers = servers
        self._now_s = now_s
        self._warns_of_sleep = warns_of_sleep

    def steps(self, count_max: int) -> Iterator[None]:
        """Run the sweep, and yield after each ``count_max`` servers."""
        servers = self._servers
        if CHANGED_OUTSIDE in servers.warned:  # tasks are known to change these servers, so compare them all
            servers.rewind(servers.recent)
        # A state is compared after its last message, and then each time that its idle time has doubled.
        yield from self._pass(servers.recent, math.inf, count_max, self._compare)
        for idle_s, cursor in servers.idle:
            yield from self._pass(cursor, self._now_s - idle_s, count_max, self._compare)
        if servers.with_garbage:
            self._retry_garbage()
        sleep_after_s = servers.sleep_after_s
        if sleep_after_s < math.inf:
            servers.rewind(servers.sleepy)
            yield from self._pass(servers.sleepy, self._now_s - sleep_after_s, count_max, self._sleep_if_due)

    def sleep_if_idle(self, state: SavedState) -> bool:
        """Stop a server unless it has something to do; return whether it stops."""
        pid = state.pid
        scheduler = self._scheduler
        if state.has_unsaved() or not scheduler.is_idle(pid) or runs_task(pid) or _has_garbage(state):
            return False
        # A task that refers to the server may still change it.
        if not is_server_private(pid) and id(scheduler.server_of(pid)) in self._used_by_tasks:
            return False
        if state.store_key.name in self._servers.kept_awake or not scheduler.server_of(pid)._may_sleep():
            return False
        if self._warns_of_sleep and FALLS_ASLEEP not in self._servers.warned:
            ended = self._ended_by_sleep(pid)
            if ended:
                self._servers.warned.add(FALLS_ASLEEP)
                log.warning(FALLS_ASLEEP, *state.store_key, " and its ".join(ended))
        self._servers.falling_asleep[pid] = None
        scheduler.exit(state.writer.pid, pid, ASLEEP)
        return True

    def _pass(
        self, cursor: UseEntry, until_s: float, count_max: int, visit: Callable[[list[SavedState]], None]
    ) -> Iterator[None]:
        """Move the cursor over the servers whose last message came before ``until_s``, and visit them in steps."""
        for _ in range(self._servers.count // count_max + 1):  # bounded, as busy servers keep moving behind the cursor
            states = self._servers.advance(cursor, until_s, count_max)
            if states:
                visit(states)
            if len(states) < count_max:
                return
            yield

    def _compare(self, states: list[SavedState]) -> None:
        """Compare the servers that a task could have changed with their saved states."""
        for state in select_unsealed(states):
            self._save_outside_change(state)
            if _has_garbage(state):
                self._servers.with_garbage[state] = None

    def _retry_garbage(self) -> None:
        """Continue to delete the trimmed or dropped rows of the servers that still have some."""
        with_garbage = self._servers.with_garbage
        for state in [state for state in with_garbage if not _has_garbage(state)]:
            del with_garbage[state]
        for state in with_garbage:
            collect_garbage(state)

    def _sleep_if_due(self, states: list[SavedState]) -> None:
        for state in states:
            sleep_after_s = state.fields.sleep_after_s
            if sleep_after_s is not None and state.used_s <= self._now_s - sleep_after_s:
                self.sleep_if_idle(state)

    def _save_outside_change(self, state: SavedState) -> None:
        """Save what was changed outside of a handler, and warn of the first such change in a kind."""
        server = self._scheduler.server_of(state.pid)
        is_in_handler = server is not None and self._scheduler.coroutine_at(state.pid) is not None
        if server is None or is_in_handler or state.has_crashed:
            return
        before = state.encoded
        written: set[str] = set()
        if state.rows is not None and state.rows.unsettled is not None:
            written = state.rows.unsettled.collections()
        with suppress(ClusterError):  # the state cannot be saved: the next message crashes the server with this error
            state.take_state(server)
        if state.encoded is not before and CHANGED_OUTSIDE not in self._servers.warned:
            self._servers.warned.add(CHANGED_OUTSIDE)
            old = decode_entries(before)
            new = decode_entries(state.encoded)
            changed = [name for name in new if name not in old or encode(old[name]) != encode(new[name])]
            changed += [name for name, head in heads_of(new).items() if head.collection in written]
            names = [name for name in changed if name not in (ROWS, LIFE)] or changed
            log.warning(CHANGED_OUTSIDE, type(server).__qualname__, ", ".join(names))

    def _ended_by_sleep(self, pid: Pid) -> list[str]:
        """Return what a server has that its sleep would end, in words for the warning."""
        ended = []
        if any(not str(key).startswith(OWN_ENTRIES) for key in end_callback_keys(pid)):
            ended.append("subscriptions and memberships")
        if pid in self._with_timers:
            ended.append("send_after timers")
        return ended

    @cached_property
    def _used_by_tasks(self) -> set[int]:
        return ids_used_by_tasks()

    @cached_property
    def _with_timers(self) -> set[Pid]:
        """The processes with a user's timer. The package's own timers, such as those of alarms, are saved."""
        timers = pending_timers()
        return {dest for dest, message in timers if type(dest) is Pid and not isinstance(message, LocalMessage)}


def _has_garbage(state: SavedState) -> bool:
    return GARBAGE in state.extra_fields and state.writer.stage is not Stage.NO_ROWS


class AwakeLimit:
    """Keeps the awake servers of ``kind`` at ``count_max``, until it is closed. The longest idle ones sleep first.

    The limit is soft. No start waits for it, and a server that cannot sleep is passed over, so the node is above the
    limit for as long as too many servers are busy.
    """

    def __init__(self, kind: str, count_max: int) -> None:
        self._kind = kind
        self._count_max = count_max
        self._scheduler = current_scheduler()
        self._servers = awake_servers(kind)
        self._cursor = self._servers.over_limit
        self._rewound_s = -math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._busy_since_s = math.inf  # since when no server could sleep
        self._logged = RateLimit()
        self._servers.watch_starts(self._step_later)

    def close(self, _: object = None) -> None:
        self._servers.watch_starts(None)
        if self._timer is not None:
            self._timer.cancel()

    def _count_excess(self) -> int:
        return self._servers.count - len(self._servers.falling_asleep) - self._count_max

    def _step_later(self, delay_s: float = DELAY_S) -> None:
        if self._count_excess() <= 0:
            self._busy_since_s = math.inf
        elif self._timer is None:
            self._timer = self._scheduler.loop.call_later(delay_s, self._step, context=self._scheduler.context)

    def _step(self) -> None:
        """Let as many servers sleep as are too many, and plan another step if that was not enough."""
        servers = self._servers
        now_s = self._scheduler.loop.time()
        self._timer = None
        is_first = now_s - self._rewound_s > REWIND_S
        if is_first:
            servers.rewind(self._cursor)
            self._rewound_s = now_s
        idle_round = IdleRound(servers, now_s, warns_of_sleep=is_first)
        wanted = min(self._count_excess(), STEP_MAX)
        states = servers.advance(self._cursor, math.inf, wanted)
        for state in states:
            if _has_had_its_turn(state, now_s) and idle_round.sleep_if_idle(state):
                servers.count_eviction()
                self._busy_since_s = math.inf
        if len(states) < wanted:
            self._on_all_busy(now_s)
        else:
            self._step_later(0.0)

    def _on_all_busy(self, now_s: float) -> None:
        self._servers.rewind(self._cursor)
        self._busy_since_s = min(self._busy_since_s, now_s)
        if now_s - self._busy_since_s > BUSY_S_MAX and self._logged.allows("", int(now_s * 1000)):
            log.warning(ALL_BUSY, self._servers.count, self._kind, self._count_max)
        self._step_later(RETRY_S + RETRY_EACH_S * self._servers.count)


def _has_had_its_turn(state: SavedState, now_s: float) -> bool:
    """Whether a server has handled the message for which it was started, or has waited long enough for it."""
    return state.has_served or now_s - state.used_s >= FIRST_MESSAGE_S
