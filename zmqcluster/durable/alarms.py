"""Alarms of a durable server: timers that are saved with its state.

    set ──> saved ──the agenda's timer──> handle_info ──returns──> removed, or moved to its next time
                                               └──it raises, or is lost with its node──> retried after a pause

An alarm *rings* when its handler is called, and each ring is an *attempt*. The alarm stays saved until the handler has
returned. An attempt may be what kills its node, so one that may not be the first commits a *mark* before it begins.
The next instance then knows that the attempt was lost, and pauses before the next one.

An alarm that comes due while its server runs has had no attempt yet. In a cluster it needs no mark, and costs one
commit. The alarms that are due together are marked together, and after a loss one by one.

Of several unconnected programs on one store, only one attempts an occurrence of an alarm or a timeout. So a node that
may share its store marks each attempt, and the mark has the node's *claim*. If two programs commit a claim at once, the
store refuses the later one, whose next instance then finds the other claim:

    a claim of another program ──> wait ──> that program commits the end of the attempt: nothing is left to do
                                     └────> it has ended, or has not renewed its claim for SILENCE_S: attempt the timer

The other programs still handle the server's messages, and a change of theirs interrupts the attempt. That could repeat
for ever, so the next claims are *contested*: the messages then wait for the attempt in all programs. A claim only
delays an attempt, so no occurrence is lost. The claims of the node's own cluster are ignored, because a cluster knows
by itself where its workers run: see state/rivals.py for partitions.

    set_alarm, cancel_alarm, get_alarm   the functions for handlers
    DurableTimers                        marks and retries, which the timeouts of a state machine share
    Alarms                               the alarms of one running server
    trace_of, save_trace                 the traces that alarms continue
    TimerClaim                           the claim of an attempt
    Schedule                             the times at which a repeating alarm rings

state/state_format.py has the stored tables but TRACES: ``{name: [the first time for which the alarm was set, trace]}``.
Release 0.2 may have moved an alarm without changing its trace, so the time shows whether an entry still applies.
"""

import asyncio
import logging
import math
import os
from collections.abc import Generator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta, timezone
from functools import cache, partial
from itertools import islice
from types import CoroutineType, SimpleNamespace
from typing import Any, ClassVar, NamedTuple
from weakref import WeakValueDictionary
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from zmqcluster.core import current_scheduler, hide_from_collector, runs_handler
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.state import tracing
from zmqcluster.durable.state.agenda import SKEW_MS, is_failure, spread_backoff_ms
from zmqcluster.durable.state.feature import Feature, Work
from zmqcluster.durable.state.rivals import SIGN_EVERY_S, SILENCE_S
from zmqcluster.durable.state.saved_state import ASLEEP, SavedState, own_state
from zmqcluster.durable.state.state_format import ALARMS, MARKS, REPEATS, RETRIES, attempts_of, stalled_repeats
from zmqcluster.errors import CommitTooLarge, ConfigError
from zmqcluster.exits import Crashed
from zmqcluster.otp.server.callback_arguments import Alarm
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX, backoff_ms
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.node import Node
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.wall_clock import DELAY_S_MAX, wall_clock
from zmqcluster.support.constants import STATE_BYTES_MAX
from zmqcluster.support.system.processes import has_ended, pid_space

log = logging.getLogger("zmqcluster.durable")

EVERY_S_MIN = 0.001

MARKED_MAX = 100  # timers that one commit marks
CLAIMED_CHECK_MS = 500  # how soon a timer that waits for another program notices the end of that program
CONTESTED_CHECK_S = 0.05  # the same for a contested claim, for which messages wait too
REPORTED_LOSSES_MIN = 4  # fewer may be ordinary failovers, and raise no alert
LOGGED_EVERY = 100  # attempts between two log lines: about eight hours
FAILED = (
    "%s %r: attempt %d of the %s %r has failed, and is retried with pauses that grow to %d s. "
    "Such errors of other servers are not logged for a minute: %r\n%s"
)
LOST = "%s %r: the %s %r was lost with its worker or node %d times, and may be the cause. It is retried in %d s"

LOOP_MS = 1_000  # an alarm that is set for so soon after a restart may crash its server in a loop
SEARCHED_MAX = 100  # with more alarms, a change does not search for the first one, so the timer may be early
ALARM_BYTES = 10  # the size of an alarm in the saved state, without its name
TOO_MANY = "the alarms of a server are part of its state, which has at most {} bytes"
HELD = "%s %r: the alarm %r waits for a release in which %s has a method handle_info, or until it is cancelled"
CONTINUED = "%s %r: the repeating alarm %r continues, after a node of an older release has rung or cancelled it"

TRACES = "zc.alarms.traces"
TRACES_MAX = 100  # of one server: a trace takes several times the room of its alarm, and each commit writes it

_claimants: WeakValueDictionary[tuple[str, int], Node] = WeakValueDictionary()  # the nodes of this OS process

DAY_MS = 86_400_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)


def set_alarm(
    name: str, after_s: float | None = None, *, at: datetime | None = None, every_s: float | None = None
) -> None:
    """Set a durable timer, which sends ``Alarm(name)`` to the current server's ``handle_info``, on whichever node it
    runs by then.

    A sleeping worker is started for its alarm, at most 5 seconds late. If the handler raises an exception, or the
    server exits before the handler returns, the alarm rings again.

    An alarm replaces an earlier alarm of the same name, with two exceptions in ``init``: an alarm that is due or being
    retried is not moved, and neither is one that repeats with the same ``every_s``, unless ``at`` is given.

    Example::

        zc.set_alarm("reminder", after_s=3600)
        zc.set_alarm("report", every_s=86_400)

    Args:
        name: The name of the alarm, which is unique within this server.
        after_s: Time until the alarm first rings, in seconds. If it is negative, the alarm rings immediately.
        at: The time when the alarm first rings, as an aware datetime. If it is in the past, a repeating alarm starts
            with its next scheduled time, and any other alarm rings immediately.
        every_s: Repeat the alarm with this period, in seconds, until it is cancelled. Without ``after_s`` or ``at``, it
            first rings after one period. Several missed times ring only once. A period of whole days keeps the local
            time of ``at`` across daylight saving time. By default the alarm rings once.
    Raises:
        ConfigError: No time is given, both ``after_s`` and ``at`` are given, or one is invalid. The alarm is unchanged.
        CommitTooLarge: The alarms alone would exceed the size limit of a state. This alarm is not set.
    """
    alarms = own_state("set_alarm()").feature(Alarms)
    clock = wall_clock()
    _check_time(after_s, at, every_s)
    every_ms = None if every_s is None else round(min(every_s, DELAY_S_MAX) * 1000)
    if at is None:
        period_s = (every_ms or 0) / 1000
        wake_ms = clock.unix_ms_after(period_s if after_s is None else after_s)
        schedule = None if every_ms is None else Schedule(every_ms, wake_ms)
    else:
        schedule = None if every_ms is None else Schedule.starting(at, every_ms)
        wake_ms = max(0, unix_ms_of(at)) if schedule is None else schedule.next_after(clock.unix_ms())
        wake_ms = min(wake_ms, clock.unix_ms_after(DELAY_S_MAX))
    alarms.arm(name, wake_ms, schedule, is_relative=at is None)


def cancel_alarm(name: str) -> None:
    """Cancel an alarm of the current durable server. A repeating alarm stops repeating.

    Args:
        name: The name that was passed to ``set_alarm``. If no such alarm is set, nothing happens.
    """
    own_state("cancel_alarm()").feature(Alarms).cancel(name)


def get_alarm(name: str) -> datetime | None:
    """Return when an alarm of the current durable server rings next.

    Args:
        name: The name that was passed to ``set_alarm``.
    Returns:
        The time in UTC, or None if the alarm is not set. In the alarm's own handler, this is the time of the ring after
        the current one.
    """
    wake_ms = own_state("get_alarm()").feature(Alarms).next_ms(name)
    return None if wake_ms is None else time_of(wake_ms)


def _check_time(after_s: Any, at: Any, every_s: Any) -> None:
    if after_s is not None and at is not None:
        raise ConfigError("an alarm rings after_s= or at=, not both")
    needs_delay = after_s is not None or (at is None and every_s is None)
    if needs_delay and not _is_number(after_s):
        hint = ": write at=..." if isinstance(after_s, datetime) else ""
        raise ConfigError(f"an alarm rings after a number of seconds, not {after_s!r}{hint}")
    if at is not None and (not isinstance(at, datetime) or at.utcoffset() is None):
        raise ConfigError(
            f'at= is a datetime with a time zone, such as zc.now(zoneinfo.ZoneInfo("Europe/Berlin")), not {at!r}'
        )
    if every_s is not None and not (_is_number(every_s) and every_s >= EVERY_S_MIN):
        raise ConfigError(f"every_s= is a number of seconds of at least {EVERY_S_MIN}, not {every_s!r}")


def _is_number(value: Any) -> bool:
    if isinstance(value, float):
        return not math.isnan(value)
    return isinstance(value, int) and not isinstance(value, bool)


class DurableTimers(Feature):
    """Base class for saved timers: it marks their attempts, and retries those that fail or are lost.

    Attributes:
        table: the entry of the state that has the timers.
        noun: what the log calls one of them.
    """

    __slots__ = ("_attempted", "_held_until_ms", "_loaded_ms", "_may_loop", "_overdue", "_renewal", "_state")
    table: ClassVar[str]
    noun: ClassVar[str]

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._overdue: dict[str, bool] | None = None  # the timers overdue at the start, or claimed: whether marked
        self._loaded_ms = state.writer.clock.unix_ms()
        self._held_until_ms = 0  # no timer is attempted before this time
        self._renewal: asyncio.TimerHandle | None = None  # the timer that renews the claims
        self._attempted: tuple[str, int] | None = None  # the name and the time of the last timer that was attempted
        # Whether each restart may set the failing timer anew. Its retries then have no pause, so the supervisor must
        # count these crashes.
        self._may_loop = False

    @property
    def _saved(self) -> dict[str, Any]:
        saved: dict[str, Any] = self._state.extra_fields.get(self.table, {})
        return saved

    def _due_ms(self, name: str) -> int:
        return self._time_of(self._saved[name])

    def _time_of(self, entry: Any) -> int:
        due_ms: int = entry if self.table == ALARMS else entry[0]
        return due_ms

    def begin(self) -> None:
        """Drop the retries and marks that no longer belong to a timer, and note which timers are overdue."""
        state = self._state
        now_ms = state.writer.clock.unix_ms()
        for table in (RETRIES[self.table], MARKS[self.table]):  # an older release may have left them behind
            for name, (due_ms, *_) in list(state.extra_fields.get(table, {}).items()):
                if name not in self._saved or self._due_ms(name) != due_ms:
                    state.put(table, name, None)
        overdue = [name for name in self._saved if self._due_ms(name) <= now_ms]
        self._overdue = dict.fromkeys(sorted(overdue, key=self._due_ms), False) or None

    def _reset(self, name: str, entry: Any) -> None:
        """Set a timer anew, without its earlier attempts. None removes it."""
        self._state.put(self.table, name, entry)
        self._forget_attempts(name)

    def _forget_attempts(self, name: str) -> None:
        if RETRIES[self.table] in self._state.extra_fields:
            self._state.put(RETRIES[self.table], name, None)
        self._unmark(name)

    def _unmark(self, name: str) -> None:
        if MARKS[self.table] in self._state.extra_fields:
            self._state.put(MARKS[self.table], name, None)
        if self._overdue:
            self._overdue.pop(name, None)

    # --- before an attempt

    def _needs_mark(self, name: str) -> bool:
        """Whether the next attempt of a timer may not be its first, and this instance has not marked it yet."""
        if self._overdue and name in self._overdue:
            return not self._overdue[name]
        return name in self._state.extra_fields.get(MARKS[self.table], ())

    def _needs_claim(self, name: str) -> bool:
        """Whether another program may attempt the timer too, and this instance has not marked it yet."""
        return self._state.writer.claims_timers and not (self._overdue and self._overdue.get(name))

    def _due_with(self, name: str) -> list[str]:
        """Return the timers that share a claim with ``name``, because their attempts follow at once."""
        return [name]

    def _claims_of_others(self) -> list[TimerClaim]:
        """Return the claims of the attempts that other programs may be running, which a commit here interrupts."""
        state = self._state
        claims = {claim_in(mark) for table in MARKS.values() for mark in state.extra_fields.get(table, {}).values()}
        return [claim for claim in claims if claim is not None and claim.holds_back(state.writer, self._loaded_ms)]

    def _holds_messages(self) -> bool:
        """Whether the server's messages must wait for the attempt of another program."""
        return any(claim.is_contested for claim in self._claims_of_others()) and not self._state.is_leaving

    async def _prepare(self, server: Any, name: str) -> bool:
        """Commit the timer's mark if it needs one, or else check the revision. Return whether the attempt may begin."""
        state = self._state
        while self._holds_messages():
            await asyncio.sleep(CONTESTED_CHECK_S)
            if not await state.is_current():
                return False
        marks = state.extra_fields.get(MARKS[self.table], {})
        if self._claims_of_others():
            self._held_until_ms = state.writer.clock.unix_ms() + CLAIMED_CHECK_MS
            return False
        if self._needs_mark(name):
            _, losses, has_begun = marks.get(name, (0, 0, False))[:3]
            if has_begun:  # the attempt of another instance was lost, or runs on the other side of a partition
                if state.agenda.yields():
                    return False
                if not state.agenda.has_rival:
                    losses += 1
                delay_ms = spread_backoff_ms(losses, (state.key, name))
                if delay_ms:
                    self._on_lost(name, losses, delay_ms)
                    return False
            overdue = self._overdue or {}
            marked = [name]
            if not _tells_of_loss(marks.get(name)):  # then the other overdue timers share this commit
                unmarked = (each for each in overdue if not overdue[each] and not _tells_of_loss(marks.get(each)))
                marked += islice(unmarked, MARKED_MAX)
            self._mark(marked, losses, has_begun=True)
            state.agenda.on_mark()
            state.take_state(server)
        elif self._needs_claim(name):  # as in a cluster, the loss of a first attempt does not count
            unmarked = (each for each in self._due_with(name) if each not in marks and not self._needs_mark(each))
            self._mark([name, *islice(unmarked, MARKED_MAX)], 0, has_begun=False)
            state.take_state(server)
        return await state.is_current()

    def _mark(self, names: list[str], losses: int, *, has_begun: bool) -> None:
        state = self._state
        claim = [self._new_claim(None)] if state.writer.claims_timers else []
        for name in names:
            state.put(MARKS[self.table], name, [self._due_ms(name), losses, has_begun, *claim])
        self._overdue = self._overdue or {}
        self._overdue.update(dict.fromkeys(names, True))
        if claim and self._renewal is None:
            self._renew_later()

    def _new_claim(self, renewed: TimerClaim | None) -> list[Any]:
        is_contested = self._state.agenda.has_rival if renewed is None else renewed.is_contested
        return new_claim(self._state.writer.clock.unix_ms(), is_contested=is_contested)

    def _renew_later(self) -> None:
        """The timer is the loop's, because a message would wait behind the handler."""
        scheduler = current_scheduler()
        self._renewal = scheduler.loop.call_later(SIGN_EVERY_S, self.renew_claims, context=scheduler.context)

    def renew_claims(self) -> None:
        """Commit the claims of this instance again, and one for its running attempt if that has none.

        They are added to the last settled state, because the changes of a running handler must stay out.
        """
        state = self._state
        self._cancel_renewal()
        attempted = self._attempted if runs_handler(state.pid) else None
        if not (attempted or self._overdue) or state.is_refused or state.has_crashed or not state.is_awake:
            return
        settled = SimpleNamespace()
        entries = state.fields.load(settled, state.encoded)
        marks = entries.setdefault(MARKS[self.table], {})
        own = {name: mark for name, mark in marks.items() if (claim := claim_in(mark)) and claim.is_own()}
        if attempted is not None:
            name, due_ms = attempted
            if name in entries.get(self.table, ()) and self._time_of(entries[self.table][name]) == due_ms:
                own[name] = marks.get(name, [due_ms, 0, False])
        for name, mark in own.items():
            marks[name] = [*mark[:3], self._new_claim(claim_in(mark))]
            if name in self._saved and self._due_ms(name) == mark[0]:  # else the running handler has set it anew
                state.put(MARKS[self.table], name, marks[name])
        if own:
            state.take_settled(settled, entries)
            self._renew_later()

    def on_exit(self) -> None:
        self._cancel_renewal()

    def _cancel_renewal(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
            self._renewal = None

    def _on_attempt(self, name: str) -> None:
        self._attempted = name, self._due_ms(name)
        self._state.agenda.on_attempt(self)

    # --- after an attempt that has not returned

    def _on_lost(self, name: str, losses: int, delay_ms: int) -> None:
        state = self._state
        self._retry_after(name, delay_ms, 0)
        state.put(MARKS[self.table], name, [self._due_ms(name), losses, False])
        if losses >= REPORTED_LOSSES_MIN:
            report_overload(current_scheduler(), "alarm_lost", state.store_key.kind, is_logged=True)
        if state.writer.may_log((state.store_key.kind, LOST)):
            log.warning(LOST, *state.store_key, self.noun, name, losses, round(delay_ms / 1000))

    def on_failure(self, server: Any, reason: Any) -> Any:
        """If the handler of a timer has crashed the server, commit a retry of that timer. Return the exit reason."""
        if self._attempted is None or not is_failure(reason):
            return reason
        state = self._state
        name, due_ms = self._attempted
        settled = state.agenda.roll_back(server)
        if name not in self._saved or self._due_ms(name) != due_ms:
            return reason  # the timer was handled; the crash has another cause
        _, failures = attempts_of(state.extra_fields, self.table, name, due_ms)
        attempt = failures + 1
        self._retry_after(name, backoff_ms(attempt), 1)
        uncounted_reason = state.agenda.commit_failure(settled, reason)
        if type(reason) is not Crashed or (attempt == 1 and self._may_loop):
            return reason
        is_worth_logging = attempt == 1 or attempt % LOGGED_EVERY == 0
        if is_worth_logging and state.writer.may_log((state.store_key.kind, reason.kind)):
            log.error(FAILED, *state.store_key, attempt, self.noun, name, BACKOFF_MS_MAX // 1000, reason, reason.trace)
        return uncounted_reason

    def _retry_after(self, name: str, delay_ms: int, new_failures: int) -> None:
        """Move a timer to its retry, and save its original time and the number of its failures."""
        state = self._state
        at_ms, failures = attempts_of(state.extra_fields, self.table, name, self._due_ms(name))
        retry_ms = state.writer.clock.unix_ms() + delay_ms
        self._saved[name] = retry_ms if self.table == ALARMS else (retry_ms, self._saved[name][1])
        self._forget_attempts(name)
        state.put(RETRIES[self.table], name, [retry_ms, at_ms, failures + new_failures])


class Alarms(DurableTimers):
    """The alarms of one running server. No alarm rings before ``init`` has returned.

    If the server's class has no ``handle_info``, its alarms are *held*: they stay saved, and are tried again later.
    """

    __slots__ = ("_held_count", "_loaded", "_postponed", "_restarted_ms", "_ringing", "_size_bytes")
    table = ALARMS
    noun = "alarm"

    def __init__(self, state: SavedState) -> None:
        super().__init__(state)
        self._loaded: set[str] | None = None  # while ``init`` runs: the saved alarms that it has not touched
        self._held_count = 0  # how often an alarm has found no handler
        self._postponed: set[str] | None = None  # see ``postpone``
        self._ringing: str | None = None  # the alarm whose handler runs, until that sets it again
        self._restarted_ms = 0  # when this process began, if that was after a failed attempt
        self._size_bytes = sum(map(_bytes_of, self._saved))
        if state.is_awake:
            hide_from_collector(self)
        if not state.has_begun:
            self._adopt()

    def _adopt(self) -> None:
        """Take over the loaded tables, whose alarms a node of an older release may have rung, moved or cancelled."""
        state = self._state
        now_ms = state.writer.clock.unix_ms()
        if RETRIES[ALARMS] in state.extra_fields:
            self._restarted_ms = now_ms
        for name in stalled_repeats(state.extra_fields):
            at_ms, *schedule = state.extra_fields[REPEATS][name]
            if now_ms < at_ms - SKEW_MS:  # it cannot have rung yet, so it was cancelled
                self.cancel(name)
            else:
                log.warning(CONTINUED, *state.store_key, name)
                self._put(name, Schedule(*schedule).next_after(at_ms), Schedule(*schedule))
        if TRACES in state.extra_fields:
            drop_stale_traces(state)
        self._loaded = set(self._saved)

    def begin(self) -> None:
        self._loaded = None
        super().begin()
        self._state.agenda.plan()
        if MARKS[ALARMS] in self._state.extra_fields and self._holds_messages():
            self._state.agenda.run_first()
        hide_from_collector(self)

    @contextmanager
    def in_init(self) -> Generator[None]:
        """Treat the alarms as at a start, while a running worker calls ``init`` again."""
        self._loaded = set(self._saved)
        try:
            yield
        finally:
            self._loaded = None

    # --- called by its handlers

    def arm(self, name: str, wake_ms: int, schedule: Schedule | None, *, is_relative: bool) -> None:
        """Schedule ``Alarm(name)``. ``is_relative``: the caller has given a delay or a period, and no time."""
        if self._size_bytes + _bytes_of(name) > STATE_BYTES_MAX and name not in self._saved:
            raise CommitTooLarge(f"the alarm {name!r:.80}", TOO_MANY.format(STATE_BYTES_MAX))
        # ``init`` runs at each start, so it must not postpone a saved alarm that repeats, is due, or is being retried.
        if self._loaded and name in self._loaded:
            before = self._schedule(name)
            has_same_period = schedule is not None and before is not None and before.every_ms == schedule.every_ms
            if is_relative and has_same_period:
                return
            at_ms, failures = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
            if failures or at_ms <= self._state.writer.clock.unix_ms():
                self._state.put(REPEATS, name, schedule and [at_ms, *schedule])
                return
        if self._restarted_ms > 0 and wake_ms < self._restarted_ms + LOOP_MS:
            self._may_loop = True
        is_ringing = name == self._ringing
        self._put(name, wake_ms, schedule)
        if tracing.tracer is not None or TRACES in self._state.extra_fields:
            save_trace(self._state, name, is_ringing)

    def cancel(self, name: str) -> None:
        self._put(name, None, None)

    def next_ms(self, name: str) -> int | None:
        """Return when an alarm rings next."""
        return self._following_ms(name) if name == self._ringing else self._saved.get(name)

    def _schedule(self, name: str) -> Schedule | None:
        entry = self._state.extra_fields.get(REPEATS, {}).get(name)
        return None if entry is None else Schedule(*entry[1:])

    def _following_ms(self, name: str) -> int | None:
        """Return the next time of a ringing alarm. An early or moved ring counts as the nearest scheduled one."""
        schedule = self._schedule(name)
        if schedule is None:
            return None
        at_ms, _ = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
        return schedule.next_after(max(self._state.writer.clock.unix_ms(), at_ms + schedule.every_ms // 2))

    def _put(self, name: str, wake_ms: int | None, schedule: Schedule | None) -> None:
        """Set an alarm, or remove it if ``wake_ms`` is None, and adjust the agenda's timer."""
        state = self._state
        if state.fields.roll_back_refusals:
            is_postponed = name in (self._postponed or ())
            is_marked = (self._overdue or {}).get(name)
            state.on_rollback(partial(self._undo_put, name, self._size_bytes, is_postponed, is_marked))
        if self._postponed:
            self._postponed.discard(name)
        is_ringing = name == self._ringing
        if is_ringing:
            self._ringing = None
        if self._loaded:
            self._loaded.discard(name)
        saved = self._saved
        may_be_first = name in saved and not is_ringing and len(saved) <= SEARCHED_MAX
        added_count = (wake_ms is not None) - (name in saved)  # 1, 0 or -1
        self._size_bytes += added_count * _bytes_of(name)
        self._reset(name, wake_ms)
        state.put(REPEATS, name, schedule and [wake_ms, *schedule])
        if wake_ms is None and TRACES in state.extra_fields:
            state.put(TRACES, name, None)
        if not state.has_begun:
            return
        if may_be_first:  # the timer may have been set for this alarm's old time
            state.agenda.plan()
        elif wake_ms is not None:
            state.agenda.plan(wake_ms)

    def _undo_put(self, name: str, size_bytes: int, is_postponed: bool, is_marked: bool | None) -> None:
        """Restore what ``_put`` has changed outside of the state, when a refusal rolls its handler back."""
        self._size_bytes = size_bytes
        if is_postponed and self._postponed is not None:
            self._postponed.add(name)
        if is_marked is not None and self._overdue is not None:
            self._overdue[name] = is_marked

    # --- attempts

    def _waiting(self) -> dict[str, int]:
        """Return the times of the alarms that are neither ringing nor postponed."""
        if not self._postponed and self._ringing is None:
            return self._saved
        taken = {self._ringing, *(self._postponed or ())}
        return {name: wake_ms for name, wake_ms in self._saved.items() if name not in taken}

    def _due_with(self, name: str) -> list[str]:
        until_ms = max(self._saved[name], self._state.writer.clock.unix_ms())
        return [each for each, wake_ms in self._waiting().items() if wake_ms <= until_ms]

    def next_due_ms(self) -> int | None:
        waiting = self._waiting()
        if not waiting:
            return None
        return max(min(waiting.values()), self._held_until_ms)

    def due_work(self, now_ms: int) -> list[Work]:
        if self._held_until_ms > now_ms:
            return []
        due = [(name, wake_ms) for name, wake_ms in self._waiting().items() if wake_ms <= now_ms]
        # They ring in the order of their original times, so a retry keeps its place.
        due.sort(key=lambda each: attempts_of(self._state.extra_fields, ALARMS, *each)[0])
        return [partial(self._run, name, wake_ms, now_ms) for name, wake_ms in due]

    def on_shutdown(self, reason: Any) -> None:
        """Move the held alarms of a server that falls asleep into the future, or each scan would start it for them."""
        now_ms = self._state.writer.clock.unix_ms()
        if not self._held_count or reason != ASLEEP:
            return
        for name, wake_ms in list(self._saved.items()):
            if wake_ms <= now_ms:
                at_ms, _ = attempts_of(self._state.extra_fields, ALARMS, name, wake_ms)
                self._retry_after(name, min(now_ms - at_ms, BACKOFF_MS_MAX), 0)

    def _run(self, name: str, wake_ms: int, now_ms: int, server: Any) -> Any:
        """Make one attempt of a due alarm. Return what its handler returns, or a coroutine of that."""
        if self._saved.get(name) != wake_ms or self._held_until_ms > now_ms:
            return None  # an earlier alarm of this round has cancelled or moved this one, or was held
        if not server._handles_info():
            self._held_count += 1
            self._held_until_ms = now_ms + backoff_ms(self._held_count + 1)
            if self._state.writer.may_log((self._state.store_key.kind, HELD)):
                log.warning(HELD, *self._state.store_key, name, type(server).__qualname__)
            return None
        if self._needs_mark(name) or self._needs_claim(name) or self._state.may_be_stale():
            return self._ring_later(server, name, None)
        result = self._ring(server, name)
        if isinstance(result, CoroutineType):
            return self._ring_later(server, name, result)
        return self._finish(result)

    async def _ring_later(self, server: Any, name: str, result: Any) -> Any:
        """Finish an attempt that must wait. ``result`` is the handler's coroutine, or None if the store comes first."""
        if result is None and await self._prepare(server, name):
            result = self._ring(server, name)
        if isinstance(result, CoroutineType):
            if len(self._saved) <= SEARCHED_MAX:
                self._state.agenda.plan()  # so that the next alarm gets its place among the messages
            result = await self._state.agenda.watch(server, result)
        self._finish(result)
        self._state.agenda.proceed()
        return result

    def _ring(self, server: Any, name: str) -> Any:
        """Call the server's handler, in the trace of the alarm if it has one."""
        self._on_attempt(name)
        self._ringing = name
        at_ms, failures = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
        alarm = Alarm(name, at_ms, failures + 1)
        tracer = tracing.tracer
        trace = "" if tracer is None else trace_of(self._state, name)
        if tracer is None or not trace:
            return server.handle_info(alarm)
        to = tracing.Destination("alarm", self._state.store_key, name, attempt=alarm.attempt)
        return tracer.process(to, trace, partial(server.handle_info, alarm))

    def _finish(self, result: Any) -> Any:
        """Remove or advance the alarm after its handler has returned, unless the handler has reset or postponed it."""
        name = self._ringing
        if name is not None and name in (self._postponed or ()):
            self._attempted = self._ringing = None
            self._unmark(name)
        elif name is not None:
            self._advance(name)
        return result

    def postpone(self, alarm: Alarm) -> None:
        """Keep the ringing alarm saved, and silent, until ``release``: a state machine may handle it later."""
        if alarm.name == self._ringing:
            self._postponed = {alarm.name, *(self._postponed or ())}

    def release(self, alarm: Alarm) -> None:
        """Remove or advance a postponed alarm after it was handled, unless it has been set again."""
        name = alarm.name
        if name in (self._postponed or ()):
            at_ms, _ = attempts_of(self._state.extra_fields, ALARMS, name, self._saved[name])
            if at_ms == alarm.at_ms:
                self._advance(name)

    def _advance(self, name: str) -> None:
        self._put(name, self._following_ms(name), self._schedule(name))


def claim_running_attempts(states: list[SavedState]) -> None:
    """Claim the attempts that these servers have begun while their node expected no other program."""
    for state in states:
        if runs_handler(state.pid) and isinstance(timers := state.agenda.attempting, DurableTimers):
            timers.renew_claims()


def _tells_of_loss(mark: list[Any] | None) -> bool:
    """Whether a timer has a mark that is more than the claim of its first attempt."""
    return mark is not None and bool(mark[1] or mark[2])


def _bytes_of(name: object) -> int:
    return ALARM_BYTES + len(str(name))


def trace_of(state: SavedState, name: str) -> str:
    """Return the saved trace of an alarm; "" if it has none that still applies."""
    entry = state.extra_fields.get(TRACES, {}).get(name)
    return entry[1] if entry is not None and entry[0] == _first_ms(state, name) else ""


def save_trace(state: SavedState, name: str, is_ringing: bool) -> None:
    """Save the current trace for an alarm that the running handler has set."""
    if trace_of(state, name) and not is_ringing:
        return  # an alarm that keeps its time keeps its trace, and so needs no commit
    state.put(TRACES, name, None)
    tracer = tracing.tracer
    if tracer is not None and len(state.extra_fields.get(TRACES, ())) < TRACES_MAX:
        repeats = is_ringing or name in state.extra_fields.get(REPEATS, ())
        trace = tracer.send(tracing.Destination("alarm", state.store_key, name), is_linked=repeats)
        if trace:
            state.put(TRACES, name, [_first_ms(state, name), trace])


def drop_stale_traces(state: SavedState) -> None:
    for name in [each for each in state.extra_fields[TRACES] if not trace_of(state, each)]:
        state.put(TRACES, name, None)


def _first_ms(state: SavedState, name: str) -> int | None:
    """Return the first time for which an alarm was set, before any repetition or retry; None if it is not set."""
    entries = state.extra_fields
    if name not in entries.get(ALARMS, ()):
        return None
    if name in entries.get(REPEATS, ()):
        return Schedule(*entries[REPEATS][name][1:]).first_ms
    return attempts_of(entries, ALARMS, name, entries[ALARMS][name])[0]


# --- claims


class TimerClaim(NamedTuple):
    """The node that attempts a timer, its OS process, and the Unix time at which it last said so."""

    node: str
    incarnation: int
    pid_space: str
    pid: int
    at_ms: int
    is_contested: bool = False

    def is_own(self) -> bool:
        """Whether the running node has made this claim."""
        return self[:4] == _own_identity()

    def holds_back(self, writer: Committer, loaded_ms: int) -> bool:
        """Whether another program may still run the attempt. ``loaded_ms`` is when this claim was read."""
        claimed_ms = min(self.at_ms, loaded_ms)  # the other clock may be ahead
        if self.is_own() or writer.is_of_cluster(self.node) or writer.clock.unix_ms() >= claimed_ms + SILENCE_S * 1000:
            return False
        name, _, space, pid = _own_identity()
        if (self.pid_space, self.pid) != (space, pid):
            return self.pid_space != space or not has_ended(self.pid)
        claimant = _claimants.get((self.node, self.incarnation))
        is_replaced = self.node == name and node().links is not None  # a simulation keeps a killed node's processes
        return claimant is not None and not is_replaced and claimant.scheduler.process_count > 0


def new_claim(now_ms: int, *, is_contested: bool) -> list[Any]:
    """Return a claim of the running node, as it is stored."""
    identity = _own_identity()
    _claimants[identity[:2]] = node()
    return [*identity, now_ms, is_contested]


def claim_in(mark: list[Any]) -> TimerClaim | None:
    return TimerClaim(*mark[3][:6]) if len(mark) > 3 else None


def _own_identity() -> tuple[str, int, str, int]:
    scheduler = current_scheduler()
    space, pid = ("", 0) if scheduler.virtual else (pid_space(), os.getpid())  # a seed always gives the same states
    return scheduler.node, scheduler.incarnation, space, pid


# --- the schedule of a repeating alarm


def unix_ms_of(time: datetime) -> int:
    """Return an aware ``time`` as Unix time, rounded up."""
    return -((EPOCH - time) // MILLISECOND)


def time_of(unix_ms: int) -> datetime:
    return EPOCH + unix_ms * MILLISECOND


class Schedule(NamedTuple):
    """``first_ms`` and every ``every_ms`` after it. ``offset_ms`` is the UTC offset of ``zone`` at ``first_ms``.

    A period of whole days that begins at a time in a ``ZoneInfo`` keeps that local time when daylight saving time
    begins or ends. A local time that does not exist on a day is an hour later; one that exists twice counts the first
    time. All other periods are elapsed time.
    """

    every_ms: int
    first_ms: int
    zone: str = ""  # a name of the IANA database, or "" if the period is elapsed time
    offset_ms: int = 0

    @classmethod
    def starting(cls, first: datetime, every_ms: int) -> Schedule:
        """Return the schedule that begins at an aware time. Raises ConfigError if its time zone cannot be saved."""
        if every_ms % DAY_MS or isinstance(first.tzinfo, timezone):
            return cls(every_ms, unix_ms_of(first))
        offset = first.utcoffset() or timedelta()
        if isinstance(first.tzinfo, ZoneInfo) and first.tzinfo.key:
            return cls(every_ms, unix_ms_of(first), first.tzinfo.key, offset // MILLISECOND)
        if first.tzinfo is not None and first.tzinfo.utcoffset(None) is not None:  # a fixed offset of another library
            return cls(every_ms, unix_ms_of(first))
        raise ConfigError(
            f"a daily alarm saves the name of its time zone, and cannot get it from {first.tzinfo!r}: "
            'write at.astimezone(zoneinfo.ZoneInfo("Europe/Berlin")), with the name of yours'
        )

    def next_after(self, after_ms: int) -> int:
        """Return the first time of the schedule that is later than ``after_ms``."""
        if after_ms < self.first_ms:
            return self.first_ms
        count = max(1, (after_ms - self.first_ms) // self.every_ms)  # an offset changes by less than a period
        while (next_ms := self._time_ms(count)) <= after_ms:
            count += 1
        return next_ms

    def _time_ms(self, count: int) -> int:
        elapsed_ms = self.first_ms + count * self.every_ms
        zone = _find_zone(self.zone) if self.zone else None
        return elapsed_ms if zone is None else unix_ms_of(time_of(elapsed_ms + self.offset_ms).replace(tzinfo=zone))


@cache
def _find_zone(key: str) -> ZoneInfo | None:
    try:
        return ZoneInfo(key)
    except ZoneInfoNotFoundError:
        log.error("this host lacks the time zone %s, so its alarms ignore daylight saving time: install tzdata", key)
        return None
