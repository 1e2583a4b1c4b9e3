"""Agenda: the work that one durable server does later, and the rules by which that work is retried.

A *feature* is a part of a server that has such work: its alarms, its timeouts, its inbox or its jobs. The agenda has
one timer, for the feature whose work is due first. An *attempt* is one run of the handler for one piece of work.
An *instance* is one running process of the server. It is *stale* if another instance has committed a later state. A
state is *settled* when a handler has returned, and the state is encoded for the next commit.

    an attempt returns ─────────────────> the commit of its change removes the work
    it raises ──────────────────────────> the last settled state is committed with a retry, and the server restarts
    a letter finds something full ──────> it is retried in the same way, and the attempt does not count
    it is lost with its node ───────────> the next instance finds its mark, and commits a retry
    its instance is stale ──────────────> it does not begin; if it has begun, it does not count
    this release lacks what it needs ───> the work is held, and retried; a new instance tries it at once

Work may be what kills its node. An attempt that may not be the first therefore commits a *mark* before it begins, from
which the next instance learns of the loss. ``backoff_ms`` gives the pauses between attempts.

In a partition, a mark may be that of a *rival*: an instance that still runs on the other side. The agenda then
*yields*: it leaves marked work alone. rivals.py decides for how long.

A sleeping server has no agenda. Its ``Workers`` find its due work in the store, and start it.

The file also holds the two coroutines with which an inbox awaits async handlers. The inbox is compiled, and a server
awaits only Python's own type of coroutine, so this file must stay uncompiled.
"""

import re
from collections.abc import Awaitable, Callable, Iterator
from functools import lru_cache
from types import CoroutineType, SimpleNamespace
from typing import Any

from zmqcluster.core import (
    CommitTracker,
    UndroppableMessage,
    hash64,
    hide_from_collector,
    is_exiting,
    put_first,
)
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.state.feature import Feature, Work
from zmqcluster.durable.state.rivals import Rivalry
from zmqcluster.durable.state.state_format import JOBS, MARKS, entry_of
from zmqcluster.errors import (
    InboxFull,
    LinkBusy,
    MailboxFull,
    Overloaded,
    Refusal,
    RemoteBusy,
    TooManyCallbacks,
    TooManyJobs,
    find_process_exit,
)
from zmqcluster.exits import Crashed, Killed, Shutdown, Superseded, is_expected
from zmqcluster.ids import Ref
from zmqcluster.native.annotations import signature
from zmqcluster.native.timer_failed import TimerFailed
from zmqcluster.runtime.backoff import backoff_ms
from zmqcluster.runtime.process import cancel_timer, send_after

FORGOTTEN = Shutdown("forgotten")  # the exit reason in place of Superseded that causes no restart
SKEW_MS = 1_000  # tolerated clock skew: between two hosts, or between the wall clock and the timers' clock
YIELD_CHECK_MS = 2_000  # how soon an instance that yields notices the end of the partition
# The errors of queues that empty by themselves. What was refused with one of them has had no effect.
FULL = (InboxFull, LinkBusy, MailboxFull, Overloaded, RemoteBusy, TooManyCallbacks, TooManyJobs)


class FullForNow(Refusal):
    """The refusal of a letter whose handler can succeed once there is room."""


class AgendaDue(UndroppableMessage):
    """Message of the agenda's timer to the server. It may be early or repeated."""


DUE = AgendaDue()


class Agenda:
    """The agenda of one running server. A *round* is all the work that was due when the timer fired.

    Attributes:
        attempting: the feature that has last run a handler.
        has_attempted: whether a feature has run a handler, or has started a job.
        yields_until_ms: until when the agenda leaves all work to a rival; 0 if it does not.
    """

    __slots__ = (
        *("_due_ms", "_message", "_rivalry", "_round", "_state", "_timer", "_writer"),
        *("attempting", "features", "has_attempted", "yields_until_ms"),
    )

    def __init__(self, state: CommitTracker, writer: Committer) -> None:
        self._state = state
        self._writer = writer
        self._timer: Ref | None = None
        self._due_ms: int | None = None  # of the timer
        self._message = DUE  # a new one with each round, which outdates those in the mailbox
        self._round: list[Work] | None = None  # in reverse order, so the next piece is the last
        self._rivalry: Rivalry | None = None  # made at its first use
        self.features: dict[object, Feature] = {}  # by class
        self.attempting: Feature | None = None
        self.has_attempted = False
        self.yields_until_ms = 0

    def hide(self) -> None:
        """Hide the agenda from the garbage collector. Only the state may refer to it, and drops it at the exit."""
        for each in (self, self.features, DUE):
            hide_from_collector(each)

    def on_attempt(self, feature: Feature) -> None:
        """Note that a feature begins to run a handler. If the server then fails, that feature commits the retry."""
        self.attempting = feature
        self.has_attempted = True

    def on_job_attempt(self) -> None:
        """Note that an attempt of a job runs on this instance of the server."""
        self.has_attempted = True

    # --- the timer

    def plan(self, due_ms: int | None = None) -> None:
        """Set the timer for the first work. With ``due_ms``, only make sure that the timer is no later than that."""
        if due_ms is not None:
            if self._due_ms is None or due_ms < self._due_ms:
                self._set_timer(due_ms)
            return
        first_ms = None
        for feature in self.features.values():
            next_ms = feature.next_due_ms()
            if next_ms is not None and (first_ms is None or next_ms < first_ms):
                first_ms = next_ms
        self._set_timer(None if first_ms is None else max(first_ms, self.yields_until_ms))

    def run_first(self) -> None:
        """Run what is due before the messages in the mailbox."""
        put_first([self._message])

    def on_due(self, server: Any, message: AgendaDue) -> Any:
        """Run the next piece of work, and return what its handler returns.

        Each piece of a round is handled as a message of its own, ahead of the other messages in the mailbox.
        """
        if message is not self._message:
            return None
        if not self._round:
            self._begin_round()
        if self._round and len(self._round) > 1:
            self.run_first()  # before the handler, so that an exit that is put first meanwhile stays ahead
        result = None
        if self._round:
            work = self._round.pop()
            result = work(server)
        if not isinstance(result, CoroutineType):
            self.proceed()
        return result

    def _begin_round(self) -> None:
        self._message = AgendaDue()
        hide_from_collector(self._message)
        now_ms = self._writer.clock.unix_ms()
        timer_ms = self._due_ms or 0
        has_fired = self._timer is not None and cancel_timer(self._timer) is None
        # A timer may fire a little before its time on the wall clock, and its work is then due nevertheless. If it is
        # much earlier, the clock was set back, or the time is too far away for one timer.
        if has_fired and timer_ms - now_ms <= SKEW_MS:
            now_ms = max(now_ms, timer_ms)
        self._timer = None
        self._due_ms = None
        if now_ms >= self.yields_until_ms:
            self.yields_until_ms = 0
            self._round = [work for feature in self.features.values() for work in feature.due_work(now_ms)]
            self._round.reverse()

    def proceed(self) -> None:
        """A piece of work has ended. If it was the last of its round, or the round cannot go on, plan the next one."""
        if self._state.is_refused or self.yields_until_ms or not self._round:
            self._round = None
            self._set_timer(None)  # it may have fired during the round
            self.plan()

    def on_clock_jump(self) -> None:
        self.yields_until_ms = 0
        self._set_timer(None)
        self.plan()
        for feature in self.features.values():
            feature.on_clock_jump()

    def _set_timer(self, due_ms: int | None) -> None:
        if due_ms == self._due_ms:
            return
        if self._timer is not None:
            cancel_timer(self._timer)
        self._timer = None
        self._due_ms = due_ms
        if due_ms is not None:
            delay_s = max(0, due_ms - self._writer.clock.unix_ms()) / 1000
            self._timer = send_after(delay_s, self._state.pid, self._message)

    # --- a handler that fails

    async def watch(self, server: Any, handler: Awaitable[Any]) -> Any:
        """Await the handler of an attempt. An exit signal, such as the crash of a linked task, also fails it."""
        try:
            return await handler
        except BaseException as error:
            end = find_process_exit(error)
            if end is not None and is_exiting() and is_failure(end.reason):
                self.on_end(server, end.reason)
            raise

    def refusal_of(self, raised: Exception) -> Refusal | None:
        """Return the refusal that an exception of a letter's handler stands for; None if it is a crash."""
        refusal = raised if isinstance(raised, Refusal) else None
        error = raised if refusal is None else refusal.error
        if isinstance(error, FULL) and not self._is_own_obstacle(error):
            full = FullForNow(error)
            full.is_declared = refusal is not None and refusal.is_declared
            return full
        return refusal

    def _is_own_obstacle(self, error: Exception) -> bool:
        """Return whether the running handler of a letter would wait for room in vain."""
        state = self._state
        if isinstance(error, InboxFull):  # its own inbox does not empty while its letters wait
            return bool((error.kind, error.name) == state.store_key)
        if isinstance(error, TooManyJobs):  # it alone has started all those jobs
            return len(state.extra_fields.get(JOBS, ())) >= error.bound and not entry_of(state.encoded, JOBS)
        return False

    def on_end(self, server: Any, reason: Any) -> Any:
        """The server ends. If an attempt is the cause, commit its retry. Return the exit reason."""
        if self.attempting is None or self._state.has_crashed or isinstance(reason, Superseded) or reason == FORGOTTEN:
            return reason
        return self.attempting.on_failure(server, reason)

    def roll_back(self, server: Any) -> object:
        """Drop the writes of a failed handler, and return an object with the last settled attributes.

        The server keeps the attributes as the handler has left them, because its ``terminate`` may look at them.
        """
        state = self._state
        settled = SimpleNamespace()
        entries = server._durable.load(settled, state.encoded)
        state.extra_fields.clear()
        state.extra_fields.update(entries)
        if state.rows is not None:
            state.rows.discard()
        return settled

    def commit_failure(self, settled: object, reason: Any) -> Any:
        """Commit the result of ``roll_back`` with what was written since, as the server's last change.

        Return the exit reason. That of a crash is replaced by one that no supervisor counts as a restart.
        """
        self._state.take_state(settled)
        self._state.on_crashed()
        if type(reason) is Crashed:
            return TimerFailed(reason.kind, reason.text, reason.trace, reason.exception, reason.bus_handler)
        return reason

    # --- the mark of another instance

    @property
    def _rivals(self) -> Rivalry:
        if self._rivalry is None:
            self._rivalry = Rivalry(self._state, self._writer, self._has_attempt)
        return self._rivalry

    def _has_attempt(self) -> bool:
        """Whether a job, a letter or a marked timer may be running."""
        timers = (self._state.extra_fields.get(table, {}) for table in MARKS.values())
        has_timer_begun = any(mark[2] for marks in timers for mark in marks.values())
        return has_timer_begun or any(feature.is_busy for feature in self.features.values())

    @property
    def has_rival(self) -> bool:
        """Whether the store has lately refused this node's instance. A lost attempt then does not count as one."""
        return self._rivals.is_contested

    def yields(self) -> bool:
        """Return whether to leave marked work to a rival. If so, the agenda rests until ``yields_until_ms``."""
        is_yielding = self._rivals.must_yield()
        self.yields_until_ms = self._writer.clock.unix_ms() + YIELD_CHECK_MS if is_yielding else 0
        return is_yielding

    def on_mark(self) -> None:
        """Note that the running handler marks an attempt, or resumes a job. A rival must learn that it is alive."""
        self._rivals.on_mark()

    def on_superseded(self) -> None:
        """The store has refused this instance. If it has attempted work, make the node's next instances yield."""
        if self.has_attempted:
            self._rivals.on_refused()

    def on_exit(self) -> None:
        self._set_timer(None)
        if self._rivalry is not None:
            self._rivalry.close()
            self._rivalry = None  # it refers to this agenda, and the garbage collector does not see that cycle
        for feature in self.features.values():
            feature.on_exit()


def is_failure(reason: Any) -> bool:
    """Whether the running handler may be the cause of this exit reason."""
    return not (is_expected(reason) or isinstance(reason, Superseded | Killed))


def spread_backoff_ms(count: int, work: object) -> int:
    """Return between half and all of the backoff, depending on ``work``.

    Pieces of work that were lost together are thus retried apart, so one that kills its node does not take the same
    others along each time.
    """
    delay_ms = backoff_ms(count)
    if delay_ms == 0:
        return 0
    return delay_ms - hash64(f"{work!a} {count}".encode()) % (delay_ms // 2)


@lru_cache(maxsize=1024)
def misfit(method: Callable[..., object], count: int, /, *keywords: str) -> str:
    """Return why a method does not take ``count`` arguments after its first, and these keywords; "" if it does.

    Stored work does not fit if another release of the program has stored it for a method with other parameters.
    """
    try:
        signature(method).bind(*range(1 + count), **dict.fromkeys(keywords))
    except TypeError as error:
        return str(error)
    return ""


def is_misfit_error(error: Exception, method: Callable[..., object]) -> bool:
    """Whether ``error`` says that the arguments do not fit ``method``. Of a remote error only the text is known."""
    name = re.escape(getattr(method, "__qualname__", "?").rpartition("<locals>.")[2])
    return isinstance(error, TypeError) and bool(re.search(rf"\b{name}\(\) (got|takes|missing) ", str(error)))


# --- coroutines for the inbox


async def finish_later(agenda: Agenda, server: Any, handler: Awaitable[Any], finish: Callable[[Any], Any]) -> Any:
    """Await the handler of a letter, and pass its result or its refusal to ``finish``."""
    try:
        result = await agenda.watch(server, handler)
    except Exception as error:
        result = agenda.refusal_of(error)
        if result is None:
            raise
    return finish(result)


async def await_each(results: Iterator[Any]) -> None:
    """Await those results of handlers that are coroutines, each before the next handler is called."""
    for result in results:
        if isinstance(result, CoroutineType):
            await result
