"""Retention: ``forget_after_s`` forgets the servers that have not changed for a period.

Each change stores a *deadline* in the state. A sleeping worker is started at its deadline, as for an alarm, so only a
running server is ever forgotten. Each new deadline begins a new *period*.

A program without retention writes the deadline back unchanged, and so do a restore and an import. A deadline therefore
names its writer, and *holds* only while the store knows no later writer. It also holds only for the length of the
period that it names. Whoever finds a deadline that does not hold begins a new period, so no deploy makes a state older
than it is.

    due ──> ask the store ──> the deadline does not hold ────────────> a new period
                ├───────────> it is too early, or work is pending ───> the same period, and a later check
                └───────────> a fenced deletion, and the server stops

The server handles messages while it asks, and a change discards the answer. It handles none from the deletion on: those
in its mailbox have not run, and are sent again. A *letter*, which is a message that is stored until it is handled,
keeps the state of its receiver. One that arrives after the question goes to a fresh state.

The age of a deadline is measured without wall clocks, so that a wrong one deletes nothing early. The beginning of a
period is stored as an *age mark*:

    [id of a node's monotonic clock, its time in ms, a mark of the stored clock or None]

The node that has made an age mark knows its exact age. Any other node uses the *stored clock*, a record in the store to
which the nodes add intervals of their monotonic clocks, and which is therefore never fast.

    Deadline           the entry of a state
    AgeClock           makes age marks, and measures their age
    Retention          the feature of one running server
    RetainedKind       what the servers of a kind share on a node
    LetterSenders      finds the servers whose letters may still return to them
    DeadlineBackfill   gives sleeping workers a deadline if theirs is missing or does not hold
"""

import asyncio
import enum
import logging
import math
from collections.abc import Callable, Container
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from zmqcluster.core import CommitTracker, Stop, current_scheduler, hash64, runs_task
from zmqcluster.durable.cleanup.forgetting import FencedDeletion, remove_rows
from zmqcluster.durable.cleanup.stored_state import StoredState, edit_stored
from zmqcluster.durable.cleanup.sweep_clock import TAKEOVER_S, TICK_S, SweepRecord
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.mail.letter import CLOCK
from zmqcluster.durable.once.replies import GENERATIONS, window_s_of
from zmqcluster.durable.state.feature import Feature, Work
from zmqcluster.durable.state.fields import DurableFields
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.durable.state.state_format import (
    ALARMS,
    DEADLINE,
    IMPORTING,
    JOBS,
    REPEATS,
    REPLIES,
    ROLLBACK_ALARM,
    TIMEOUTS,
    entry_of,
    split_entries,
)
from zmqcluster.durable.state.state_writer import current_writer
from zmqcluster.durable.state.walker import WalkPace, pages_of, walk
from zmqcluster.errors import ClusterError, DecodeError
from zmqcluster.exits import Shutdown
from zmqcluster.runtime.process import spawn, spawn_link
from zmqcluster.runtime.wall_clock import DELAY_S_MAX
from zmqcluster.stores.row_store import Page, Stage
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.durable")

AGE_CLOCKS: NodeKey[list[AgeClock]] = NodeKey("durable.age_clocks")  # the node's periodic round advances them
LAG_S = 2 * TAKEOVER_S  # how far the stored clock may have been behind when a node read it
NO_REVISION = -1

AgeMark = list[Any]

EXPIRED = Shutdown("expired")  # the exit reason of a worker
RETAINED: NodeKey[dict[str, RetainedKind]] = NodeKey("durable.retained")
NOT_CHECKED = "%s %r is kept beyond forget_after_s, and is checked again later: %r"

# A state that is still in use is checked again after half its age, within these bounds.
RECHECK_MS_MIN = 1_000
RECHECK_MS_MAX = 86_400_000
REQUESTS_MAX = 16  # unbatched requests of a kind at the same time: a commit may wait behind them
LISTING_PAUSE_FACTOR = 9  # listings of all letters take at most a tenth of the time

# The backfill.
PAGE_STATES = 100
PAGE_PAUSE_S = 0.05
INTERVAL_S_MIN = 10.0
INTERVAL_S_MAX = 86_400.0
AHEAD_MS_MAX = 2 * 86_400_000  # a check that is so much later than a whole period comes from a wrong clock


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


class DeadlineAnswer(enum.Enum):
    """What the store says about a deadline."""

    PENDING = enum.auto()  # the server has asked, and waits
    VOID = enum.auto()  # the deadline does not hold, or that could not be checked
    KEEP = enum.auto()  # the deadline holds, but a letter keeps the state
    FORGET = enum.auto()


class Retention(Feature):
    """Checks the deadline of a running server when it is due, and deletes the state if the period is over.

    A server has this feature if its class has ``forget_after_s``, or if its state has a deadline.
    """

    __slots__ = ("_answer", "_deadline", "_kind", "_state", "_writer_name")

    def __init__(self, state: SavedState) -> None:
        self._state = state
        self._kind = retained_kind(state.store_key.kind)
        self._writer_name: str = state.last_change(Change).writer
        self._deadline = Deadline.of(state.extra_fields.get(DEADLINE))
        self._answer: DeadlineAnswer | None = None

    @property
    def is_busy(self) -> bool:
        return self._answer is not None

    def begin(self) -> None:
        if self._state.is_stored and not self._has_present_period():
            self.begin_period()
        self._state.agenda.plan()

    def begin_period(self) -> None:
        """Add a new deadline to the present change. If the class no longer has the setting, remove the deadline."""
        state = self._state
        if state.fields.forget_after_s is None:
            self._deadline = None
            self._answer = None
            state.extra_fields.pop(DEADLINE, None)
            state.put(REPEATS, ROLLBACK_ALARM, None)
        else:
            self._save(self._kind.new_deadline(self._writer_name, period_ms_of(state.fields, state.extra_fields)))

    def _save(self, deadline: Deadline) -> None:
        self._deadline = deadline
        self._answer = None
        deadline.save(self._state.extra_fields)
        if self._state.is_awake:
            self._state.agenda.plan(deadline.wake_ms)

    def _has_present_period(self) -> bool:
        """Whether the state has a deadline for the period that its class has now."""
        fields = self._state.fields
        if self._deadline is None or fields.forget_after_s is None:
            return False
        return self._deadline.period_ms == period_ms_of(fields, self._state.extra_fields)

    # --- the work that the server does between two messages

    def next_due_ms(self) -> int | None:
        """Return when to ask the store, or 0 if its answer has arrived."""
        state = self._state
        if self._deadline is None or self._answer is DeadlineAnswer.PENDING:
            return None
        entries = state.extra_fields
        if ALARMS in entries or TIMEOUTS in entries or JOBS in entries:
            return None  # the end of such work is a change, which begins a new period
        if state.has_crashed or state.is_refused or state.is_leaving:
            return None
        return self._deadline.wake_ms if self._answer is None else 0

    def due_work(self, now_ms: int) -> list[Work]:
        due_ms = self.next_due_ms()
        if self._deadline is None or due_ms is None or due_ms > now_ms:
            return []
        return [partial(self._run, self._deadline)]

    def _run(self, deadline: Deadline, server: Any) -> Any:
        """Ask the store about a deadline that is due. When this runs again with the answer, act on it."""
        if deadline is not self._deadline or self._state.has_changed(server):
            return None  # earlier work of this round, or a task, has changed the state
        answer = self._answer
        if answer is None:
            self._answer = DeadlineAnswer.PENDING
            has_sent_letters = CLOCK in self._state.extra_fields
            spawn(self._ask, deadline, has_sent_letters and server._handles_undelivered())
            return None
        self._answer = None
        age_ms = self._kind.clock.age_ms(deadline.began)
        if answer is DeadlineAnswer.VOID or not self._has_present_period():
            self.begin_period()
        elif age_ms < deadline.period_ms:
            self._postpone(server, deadline, deadline.period_ms - age_ms)
        elif answer is DeadlineAnswer.KEEP or self._is_in_use(server):
            self._postpone(server, deadline, min(age_ms // 2, RECHECK_MS_MAX))
        else:
            return self._forget()
        return None

    def _postpone(self, server: Any, deadline: Deadline, delay_ms: int) -> None:
        """Commit the time of the next check, so that the server may sleep."""
        wake_ms = self._state.writer.clock.unix_ms() + max(delay_ms, RECHECK_MS_MIN)
        self._save(Deadline(wake_ms, self._writer_name, deadline.period_ms, self._kind.clock.adopt(deadline.began)))
        CommitTracker.take_state(self._state, server)  # the state's own ``take_state`` would begin a new period

    # --- what keeps a state

    async def _ask(self, deadline: Deadline, takes_letters_back: bool) -> None:
        """Find out whether the deadline holds and whether letters keep the state. Then have ``_run`` called again."""
        state = self._state
        answer = DeadlineAnswer.VOID
        try:
            await self._kind.clock.tick_if_due()
            if await state.writer.queries.ask(state.writer.store.check, deadline.probe(state.store_key)):
                answer = DeadlineAnswer.KEEP  # also if the letters cannot be read
                if not await self._has_letters(takes_letters_back):
                    answer = DeadlineAnswer.FORGET
        except Exception as error:
            if state.writer.may_log((state.store_key.kind, NOT_CHECKED)):
                log.warning(NOT_CHECKED, *state.store_key, error)
        if state.is_awake and deadline is self._deadline:
            self._answer = answer
            state.agenda.plan(0)

    async def _has_letters(self, takes_letters_back: bool) -> bool:
        """Whether a letter waits for the server, or one that it has sent may still return as ``Undelivered``."""
        writer = self._state.writer
        key = self._state.store_key
        if writer.stage is Stage.NO_ROWS:
            return writer.stages.may_have_rows  # then the store may have letters that this node cannot read
        if takes_letters_back and await self._kind.senders.has_sent(key):
            return True
        # The inbox is read last, so a letter that returns meanwhile is found in one of the two places.
        return await self._kind.has_inbox(key)

    def _is_in_use(self, server: Any) -> bool:
        is_kept = any(each.keeps_state for each in self._state.agenda.features.values())
        return is_kept or not server._may_sleep() or runs_task(self._state.pid)

    # --- the deletion

    async def _forget(self) -> Stop | None:
        state = self._state
        deleted = await FencedDeletion(state).run_batched()
        if deleted is None:
            return None  # the server is stale, and stops
        self._kind.on_forgotten(state.store_key, deleted)
        if not self._kind.has_workers:  # no message would start the server again, so its supervisor must
            state.end_after_handler()
            return None
        state.on_deleted()
        return Stop(EXPIRED)


def retained_kind(kind: str) -> RetainedKind:
    """Return the RetainedKind of the running node."""
    kinds = current_scheduler().node_local.setdefault(RETAINED, {})
    if kind not in kinds:
        kinds[kind] = RetainedKind(kind)
    return kinds[kind]


class RetainedKind:
    """What the servers of a class with ``forget_after_s`` share on one node.

    Attributes:
        has_workers: whether ``Workers`` start the servers. It is false for servers that were started by name.
        forgotten_count: how many states this node has forgotten, for the metrics.
    """

    def __init__(self, kind: str) -> None:
        self._writer = current_writer()
        self.clock = AgeClock(self._writer, kind)
        self.senders = LetterSenders(self._writer)
        self.has_workers = False
        self.forgotten_count = 0
        # Reads of inboxes and removals of rows share this bound, so deletions cannot outrun the removal of their rows.
        self._requests = asyncio.Semaphore(REQUESTS_MAX)

    def new_deadline(self, writer_name: str, period_ms: int) -> Deadline:
        """Return the deadline of a period that begins now."""
        return Deadline(self._writer.clock.unix_ms() + period_ms, writer_name, period_ms, self.clock.mark())

    async def has_inbox(self, key: Key) -> bool:
        """Whether a letter to this server is stored, also a delayed or parked one."""
        async with self._requests:
            return await anext(self._writer.row_store.letters(*key), None) is not None

    def on_forgotten(self, key: Key, deleted: Saved) -> None:
        """Count a deleted state, and remove its rows in the background."""
        if deleted.state is not None:
            self.forgotten_count += 1
        spawn(self._remove_rows, key, deleted)

    async def _remove_rows(self, key: Key, deleted: Saved) -> None:
        try:
            async with self._requests:
                await remove_rows(self._writer.store, key, deleted, self._writer.clock.unix_ms())
        except (OSError, ClusterError) as problem:
            log.info("%s %r is forgotten, and its rows are left to the sweep: %s", *key, problem)


class LetterSenders:
    """Finds out which servers have sent a letter that is still stored, and may therefore return to them.

    Mail has no index by sender, so all servers that ask at about the same time share one listing of it. There is a
    process only while servers ask.
    """

    def __init__(self, writer: Committer) -> None:
        self._writer = writer
        self._waiting: list[tuple[Key, asyncio.Future[bool]]] = []  # each server has one question at most
        self._is_running = False

    def has_sent(self, key: Key) -> asyncio.Future[bool]:
        """Return a future with the answer, or the error, of a listing that begins after this call."""
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._waiting.append((key, answer))
        if not self._is_running:
            self._is_running = True
            spawn(self._run)
        return answer

    async def _run(self) -> None:
        while self._waiting:
            asked = self._waiting
            self._waiting = []
            began_s = self._writer.now_s()
            await self._answer(asked)
            await asyncio.sleep(LISTING_PAUSE_FACTOR * (self._writer.now_s() - began_s))
        self._is_running = False

    async def _answer(self, asked: list[tuple[Key, asyncio.Future[bool]]]) -> None:
        keys = {key for key, _ in asked}
        try:
            senders = {letter.sender async for letter in self._writer.row_store.letters() if letter.sender in keys}
        except Exception as error:
            for _, answer in asked:
                if not answer.done():
                    answer.set_exception(error)
        else:
            for key, answer in asked:
                if not answer.done():
                    answer.set_result(key in senders)


class DeadlineBackfill:
    """Gives sleeping workers a deadline if theirs is missing or does not hold. It starts no worker.

    Each node walks over all states of the kind, and edits those that it would wake. It does so when it starts, and then
    at growing intervals, because an older program may write until its deploy ends.

    Args:
        ownership: returns the test of whether a worker sleeps, and is this node's to wake.
    """

    def __init__(self, fields: DurableFields, ownership: Callable[[], Callable[[str], bool]]) -> None:
        self._fields = fields
        self._ownership = ownership
        self._writer = current_writer()
        self._kind = retained_kind(fields.kind)
        self._kind.has_workers = True
        self._interval_s = max(INTERVAL_S_MIN, min(fields.forget_after_s or math.inf, INTERVAL_S_MAX) / 4)
        self._due_s = -math.inf  # infinite during a walk
        self._numbers = count()

    async def on_scan(self) -> None:
        """Begin a walk if one is due. The periodic scan for due workers calls it, once the node knows its peers."""
        await self._kind.clock.tick_if_due()
        if self._writer.now_s() >= self._due_s:
            self._due_s = math.inf
            spawn_link(self._run)

    async def _run(self) -> None:
        kind = self._fields.kind
        try:
            await walk(pages_of(self._writer.store.states(kind)), self._visit, WalkPace(PAGE_STATES, PAGE_PAUSE_S))
        except Exception as problem:
            log.warning("%s: older states may be kept beyond forget_after_s: %r", kind, problem)
        self._due_s = self._writer.now_s() + self._interval_s
        self._interval_s = min(2 * self._interval_s, INTERVAL_S_MAX)

    async def _visit(self, page: Page[tuple[str, Saved]]) -> None:
        is_own = self._ownership()
        kind = self._fields.kind
        await asyncio.gather(*[self._visit_state(Key(kind, name), saved) for name, saved in page.items if is_own(name)])

    async def _visit_state(self, key: Key, saved: Saved) -> None:
        try:
            names = split_entries(saved.state or b"").keys()
            old = Deadline.of(entry_of(saved.state, DEADLINE))
        except DecodeError:
            return  # the state may be repaired; starting its server reports the problem
        if not names.isdisjoint((ALARMS, TIMEOUTS, JOBS, IMPORTING)):
            return  # the state will change, and get its deadline then
        period_ms = period_ms_of(self._fields, names)
        if old is not None and await self._holds(key, old, period_ms):
            return
        writer = self._writer
        editor = f"deadline {writer.pid!r} {writer.pid.incarnation} {writer.clock.unix_ms()} {next(self._numbers)}"

        def begin_period(state: StoredState) -> None:
            self._kind.new_deadline(editor, period_ms).save(state.entries)

        await edit_stored(writer, key, saved, begin_period, editor=editor, reread=True)

    async def _holds(self, key: Key, deadline: Deadline, period_ms: int) -> bool:
        writer = self._writer
        is_too_far_ahead = deadline.wake_ms > writer.clock.unix_ms() + period_ms + AHEAD_MS_MAX
        if deadline.period_ms != period_ms or is_too_far_ahead or not self._kind.clock.knows(deadline.began):
            return False
        return bool(await writer.queries.ask(writer.store.check, deadline.probe(key)))
