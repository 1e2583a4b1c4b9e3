"""Committer: commits the changes of all durable servers of a node in one transaction (group commit).

    changes ── store.save([...]) ──> the replies that waited are sent ──> loads ──> queries
        more changes meanwhile ──────> the next transaction

A *change* is the new state of one server, with the rows and letters that it has written. A *load* reads the state of a
server that starts. A *query* is any other read, such as a page of rows or of an inbox.

A node sends its store one request at a time, so a load or a query sees all changes that were made before it. If the
store ``shares_round_trips``, the loads and queries between two commits are sent together. While the store is
unreachable, the committer retries and the servers keep running. Their callers wait until their calls time out, or are
refused if the backlog is too large (native/durable/held_replies.pxi).

If the store refuses a change because another instance of the server has committed one, this instance is *stale*, and
stops. A *revision check* asks the store the same question without saving anything. It runs before each reply while the
instance may be stale: see staleness.py.

    Committer      the queue of changes and loads, and one pass over it; store_queries.py has the queue of queries
    FirstPage      the letters that are read together with the state of a server that starts for them
    LoadBatches    how many states one request loads
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Generator, Hashable, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import islice
from typing import Any, cast

from zmqcluster.core import (
    ChangeQueue,
    CommitTracker,
    LocalMessage,
    current_scheduler,
    on_confirmed_all,
    on_saved_all,
    on_store_late,
)
from zmqcluster.durable.commit.staleness import Staleness
from zmqcluster.durable.commit.store_queries import AnswerReceiver, Read, StoreQueries, StoreStage
from zmqcluster.durable.commit.store_requests import CatalogLease, ChangeBatch, LockedChanges, Request, StoreRequests
from zmqcluster.ids import Pid
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import send
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowChange, RowStore, Stage
from zmqcluster.stores.sql_store import RowLocked
from zmqcluster.stores.store import Change, Key, RevisionsWentBack, Saved, Store
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.durable")


Load = tuple[Key, AnswerReceiver[Saved]]

COMMITS_MAX = 200  # the latest commits, which the dashboard sums up
DEFER_TURNS_MAX = 8  # turns of the event loop for which ``defer_commit`` can delay a commit
FEW_STARTS = 32  # so many loaded servers commit their first changes together; more overlap with their commits
LETTERS_PER_TURN = 8  # see ``_gather_changes``: the fewest that a turn of the event loop is expected to handle
CHAINED_COMMITS = 4  # see ``on_handoff``: the grant, the beginning of a job, its step, and its end
DISTANT_COMMIT_S = 0.005  # a store whose commits take so long counts as distant
GATHER_S_MAX = 0.025  # longest delay of a commit by ``_gather_changes``
END_PAUSE_S = 0.002  # between two commits of a node that stops
ROWS_MAX = 1_000  # in one request: PostgreSQL's driver holds the loop for 25 ms with them
SAVED_BYTES_MAX = 16 * 1024 * 1024  # per transaction, plus one state, so that it fits the store's timeout
STARTED_BYTES_MAX = 1024 * 1024  # loaded states handed to their servers per turn of the loop: a few milliseconds
START_BYTES = 8 * 1024  # fixed cost of starting a server, as a size of state
LOCKED = "%r: %s %r waits until another transaction unlocks its row, see pg_stat_activity. Other servers continue"
WENT_BACK = (
    "%r has gone back in time: %s. A backup was restored, rows were deleted, or a failover has lost commits. The %d "
    "durable servers of this node end, and restart from the current contents of the store"
)

COUNT_MIN = 16  # states in the smallest batch of loads
ROWS_S = 0.1  # what the rows of a batch of loads may take beyond the latency


class Wake(LocalMessage):
    """Message to the committer's process: there is something to save, to load or to ask."""


class Committer(ChangeQueue):
    """The queue of one node. The base class, in the core, holds the servers that have a change or need a check.

    The process ``pid`` calls ``save_and_load`` whenever it gets a ``Wake``.

    Args:
        lease: must be valid for each commit.
        awake: returns the servers that run on this node.
        on_problem: called with a description after each failure of the store.
    Attributes:
        row_store: the same store, for use unless ``stage`` is NO_ROWS.
        followed: the callbacks that were passed to ``follow``.
        started_s: when the node began to use its store.
        kinds_with_rows: the kinds of servers whose rows this node helps to sweep.
        trusted_from_s: before this time, each reply waits for a revision check.
        awake_until_s: if the clock passes this time, the node was paused.
    """

    pid: Pid

    def __init__(
        self,
        store: Store,
        lease: CatalogLease,
        awake: Callable[[], Sequence[CommitTracker]],
        on_problem: Callable[[str], None],
    ) -> None:
        self.store = store
        self.row_store = cast("RowStore", store)
        self.clock = wall_clock()
        self.now_s: Callable[[], float] = current_scheduler().loop.time
        self.requests = StoreRequests(store, self.clock.unix_ms, on_problem, self._on_late)
        self._lease = lease
        self._awake = awake
        self._is_woken = False  # whether a Wake is in the mailbox
        self._locked = LockedChanges(self.wake)
        self.queries = StoreQueries(self.requests, self._locked, self.wake, ROWS_MAX, _shared_reads_of(store))
        self.stages = StoreStage(store, self.queries, self.now_s)
        self._no_changes = self._batch([], [])
        self._unanswered = self._no_changes  # the changes of the open request
        self._checking: list[CommitTracker] = []  # the servers of the open request that have no change
        self._loads: list[Load] = []
        self._first_pages: dict[Key, FirstPage] = {}
        self._is_loading = False  # whether loads that have left ``_loads`` wait for the store
        self._load_batches = LoadBatches(ROWS_MAX)
        self.load_s = 0.0  # how long the last batch of loads has kept commits waiting
        self.commits: deque[tuple[float, float, int]] = deque(maxlen=COMMITS_MAX)  # start, end, number of changes
        self.kinds_with_rows: set[str] = set()
        self._on_mail: Callable[[list[RowChange]], None] | None = None
        self._defers_commit: Callable[[], bool] | None = None
        self._letters_count = 0  # letters read, and changes with letters committed, since the last pass began
        self._chained_count = 0  # passes that are left of a chain of commits
        self.followed: dict[Key, Callable[[Any, Any], None]] = {}
        self.trusted_from_s = -math.inf
        self.awake_until_s = math.inf
        self.started_s = self.now_s()
        self.set_alone(True)
        self._staleness = None if node().links is None else Staleness(self, node())
        self._logged = RateLimit()
        show_commits = getattr(store, "show_commits", None)
        if show_commits is not None and not current_scheduler().virtual:
            show_commits(self.start_watch(), self.is_running_now)

    def is_cut_off_since(self, since_s: float) -> bool:
        """Whether a node is missing, and no node has joined since shortly before ``since_s``."""
        return self._staleness is not None and self._staleness.is_cut_off_since(since_s)

    @property
    def claims_timers(self) -> bool:
        """Whether an unconnected program may ring the same alarms: see durable/alarms.py."""
        is_exposed = self._staleness is None or self._staleness.may_have_strangers
        return is_exposed and not getattr(self.store, "is_in_cluster", False)

    def is_of_cluster(self, name: str) -> bool:
        """Whether a node is a peer, or was one and has not said goodbye."""
        return self._staleness is not None and self._staleness.is_of_cluster(name)

    def expect_strangers(self, kind: str, is_expected: bool) -> None:
        """Say whether an unconnected program may run the workers of a kind. A node without a name always expects it."""
        if self._staleness is not None:
            self._staleness.expect_strangers(kind, is_expected)

    def calm_ms(self) -> int:
        """Return for how long this node has run without seeing the loss of another."""
        since_s = self.started_s if self._staleness is None else max(self.started_s, self._staleness.peer_lost_s)
        return round((self.now_s() - since_s) * 1000)

    @property
    def has_work(self) -> bool:
        return bool(self.queued_count or self._loads or self.queries.has_waiting or self._locked.is_due)

    @property
    def stage(self) -> Stage:
        """The upgrade stage of the store. It is read before the first load."""
        return self.stages.present

    @property
    def has_loads(self) -> bool:
        """Whether servers wait for their states."""
        return self._is_loading or bool(self._loads)

    @property
    def backlog_count(self) -> int:
        """How many servers wait for a commit or a revision check."""
        return len({*self.queued(), *self._unanswered.states, *self._locked.states()})

    def problem(self) -> str:
        """Return what is wrong with the store, for the error of a call without a reply; "" if nothing is known."""
        return self.requests.problem()

    def set_paused(self, is_paused: bool) -> None:
        """Say whether the node's periodic checks are paused. If so, the core calls ``on_pause`` at the next message."""
        self.awake_until_s = -math.inf if is_paused else math.inf

    def may_log(self, topic: Hashable) -> bool:
        """Whether a warning about ``topic`` may be logged now, which is the case once a minute."""
        return self._logged.allows(topic, self.clock.unix_ms())

    # --- called by the servers of the node

    def load(self, key: Key, loaded: AnswerReceiver[Saved]) -> None:
        """Give ``loaded`` the saved state of ``key``, after all changes that were made before this call."""
        self._loads.append((key, loaded))
        if len(self._loads) == 1:
            self.wake()

    def read(self, key: Key) -> asyncio.Future[Saved]:
        """Return a future of the saved state of a key that belongs to no server."""
        loaded: asyncio.Future[Saved] = asyncio.get_running_loop().create_future()
        self.load(key, loaded)
        return loaded

    @contextmanager
    def reading_first_page(self, key: Key, count_max: int) -> Generator[FirstPage]:
        """Within the block, a load of ``key`` also reads its first letters, if that takes no further round trip."""
        first = self._first_pages[key] = FirstPage(count_max)
        try:
            yield first
        finally:
            del self._first_pages[key]

    def submit(self, change: Change) -> asyncio.Future[bool]:
        """Add a change that no server has made to the next transaction. The result says whether it was accepted."""
        answer: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        letters = change.rows.sent if isinstance(change, RowChange) else ()
        self.add_change(change, len(change.state or b"") + sum(len(letter.body) for letter in letters), answer)
        return answer

    # --- for those who watch commits, or influence their timing

    def subscribe_to_mail(self, on_mail: Callable[[list[RowChange]], None]) -> None:
        """Call ``on_mail`` after each transaction with those of its changes that have letters."""
        self._on_mail = on_mail

    def publish_mail(self, changes: list[RowChange]) -> None:
        """Tell the subscriber, if there is one, of letters that were committed by a request of their own."""
        if self._on_mail is not None:
            self._on_mail(changes)

    def follow(self, key: Key, on_commit: Callable[[Any, Any], None]) -> None:
        """Call ``on_commit`` with the server's state and its write set whenever rows of ``key`` are committed."""
        self.followed[key] = on_commit

    def unfollow(self, key: Key) -> None:
        del self.followed[key]

    def on_letters_read(self, count: int) -> None:
        """An inbox has read so many letters. The next commit gives their handlers time to run first."""
        self._letters_count += count

    def on_handoff(self) -> None:
        """A permit changes hands, in a chain of commits. Each of them waits for the reactions to the one before.

        Otherwise an unrelated change would start the next request just before, and the chain would wait for that.
        This applies only to a distant store. With a near one it is faster to work on some chains while others commit.
        """
        self._chained_count = CHAINED_COMMITS

    def defer_commit(self, is_early: Callable[[], bool]) -> None:
        """Delay the next commit for a few turns of the event loop while ``is_early()``, which saves a second one."""
        self._defers_commit = is_early

    # --- the process and the requests

    async def read_all[T](self, reads: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
        """Run the reads of one request: together if they then share a round trip, and otherwise one after another."""
        if self.queries.shared_reads:
            return await asyncio.gather(*(read() for read in reads))
        return [await read() for read in reads]

    def _on_late(self, is_late: bool) -> None:
        """While the store does not answer, drop the replies and loads that nobody waits for any more."""
        self.is_late = is_late
        if is_late:
            on_store_late([*self._unanswered.states, *self._checking, *self.queued()])
            self._loads = [(key, loaded) for key, loaded in self._loads if not loaded.done()]

    def wake(self) -> None:
        """Tell the process that there is something to save, to load or to ask."""
        if not self._is_woken:
            self._is_woken = True
            send(self.pid, Wake())

    async def save_last_changes(self, has_servers: Callable[[], bool]) -> None:
        """Commit until all servers of a stopping node have exited, and log the changes that are left unsaved."""
        self.discard({state for state in self.queued() if state.only_checks and not state.is_awake})
        try:
            if self._unanswered.states:  # the store may have committed an interrupted request, so repeat it unchanged
                await self._save_and_check(self._unanswered, self._no_changes)
            while has_servers() or self.queued_count or self._locked or self.backlogs:
                self.queries.take()
                await self._save_changes()
                await self._answer_queries()
                await asyncio.sleep(END_PAUSE_S)
        finally:
            if self._staleness is not None:
                self._staleness.close()
            self._locked.close()
            changed = (state for state in self.queued() if not state.only_checks)
            unsaved = {*self._unanswered.states, *self._locked.states(), *changed}
            if unsaved:
                text = "%r: the node ends before it has saved the last changes of %d servers"
                log.error(text, self.store, len(unsaved))

    async def save_and_load(self) -> None:
        """Make one pass: commit the queued changes, then load, then answer the queries.

        Under load the queue never empties. What arrives during the pass therefore waits for the next ``Wake``, behind
        the other messages of the process.
        """
        if self._defers_commit is not None:
            await self._defer(self._defers_commit)
        turns_count = self._letters_count // LETTERS_PER_TURN
        self._letters_count = 0
        # A store with a ``batch_count`` commits in parts, and the servers already run during each part.
        if turns_count and not hasattr(self.store, "batch_count"):
            await self._gather_changes(turns_count, GATHER_S_MAX)
        elif self._chained_count:
            self._chained_count -= 1
            if self.is_store_distant():  # a change that comes too late loses the time of one commit
                await self._gather_changes(DEFER_TURNS_MAX, min(self._shortest_commit_s(), GATHER_S_MAX))
        # The loads and queries are selected before the commit, so that it includes all changes that preceded them.
        loads = self._loads
        self._loads = []
        self._is_loading = bool(loads)
        self.queries.take()
        await self._save_changes()
        if self._loads:
            loads += self._take_independent_loads()
            self._is_loading = bool(loads)
        if loads:
            await self._load(loads)
            self._is_loading = False
        if self.queries.has_waiting:
            await self._answer_queries()
        if self.queued_count or self._loads or self.queries.has_waiting:
            self.wake()

    async def _defer(self, is_early: Callable[[], bool]) -> None:
        self._defers_commit = None
        for _ in range(DEFER_TURNS_MAX):
            if not is_early():
                return
            await asyncio.sleep(0)

    def is_store_distant(self) -> bool:
        """Whether a round trip to the store costs more time than the work that could save one."""
        return self._shortest_commit_s() >= DISTANT_COMMIT_S

    def _shortest_commit_s(self) -> float:
        """Return the time of the fastest recent commit. The others may include waits for this node's event loop."""
        recent = islice(reversed(self.commits), 2 * CHAINED_COMMITS)
        return min((ended_s - began_s for began_s, ended_s, _ in recent), default=0.0)

    async def _gather_changes(self, turns_max: int, wait_s_max: float) -> None:
        """Let the ready processes run, so that a server commits its letters and its next calls as one change."""
        scheduler = current_scheduler()
        until_s = self.now_s() + wait_s_max
        await asyncio.sleep(0)  # the scheduler's turn that runs this process asks for the next turn only at its end
        for _ in range(turns_max):
            turns_before = scheduler.turns
            await asyncio.sleep(0)
            if scheduler.turns == turns_before or self.now_s() > until_s:
                return

    async def _answer_queries(self) -> None:
        try:
            await self.queries.answer()
        except RevisionsWentBack as error:  # from the check of a ``FencedDeletion``
            self._end_all(error, [])

    def _take_independent_loads(self) -> list[Load]:
        """Take the loads that came during a commit, except those that must follow a change that is still queued."""
        changed = {state.store_key for state in self.queued()}
        independent = [load for load in self._loads if load[0] not in changed]
        self._loads = [load for load in self._loads if load[0] in changed]
        return independent

    async def check_revisions[S: CommitTracker](self, states: list[S]) -> list[S]:
        """Return the stale ones among these servers. An empty list still lets the store detect a restore."""
        if self._locked:  # the next try of a locked change checks its server
            states = [state for state in states if state.store_key not in self._locked]
        asked_s = self.now_s()
        batch = self._batch([*states], [state.last_change(Change) for state in states])
        try:
            answers = await self.requests.ask(batch.check, batch.changes)
        except RevisionsWentBack as error:
            self._end_all(error, [])
            return []
        on_confirmed_all([state for state, answer in zip(states, answers, strict=True) if answer is True], asked_s)
        return [state for state, answer in zip(states, answers, strict=True) if not answer]

    async def _save_changes(self) -> None:
        """Save all that has changed until now, in one transaction unless it would be too large.

        A store with a ``batch_count`` gets smaller transactions, so that it commits one while the servers of the
        previous one continue.
        """
        for batch in self._locked.take_due():
            if not await self._save_and_check(batch, self._no_changes):
                return
        left_count = self.queued_count
        while left_count > 0 and self._count_unlocked():
            count_max = min(ROWS_MAX, getattr(self.store, "batch_count", ROWS_MAX))
            if count_max < ROWS_MAX:  # equal parts overlap best
                count_max = math.ceil(self.queued_count / math.ceil(self.queued_count / count_max))
            states, changes, unchanged, checks = self.take_changes(count_max, SAVED_BYTES_MAX, Change)
            left_count -= len(states) + len(unchanged)
            if not await self._save_and_check(self._batch(states, changes), self._batch(unchanged, checks)):
                return

    def _count_unlocked(self) -> int:
        """Take the servers that wait for a locked row out of the queue, and return how many servers are left."""
        if self._locked:
            deferred = set()
            for state in self.queued():
                if self._locked.defers(state.store_key, partial(self.put_back, [state])):
                    deferred.add(state)
            self.discard(deferred)
        return self.queued_count

    def _batch(self, states: list[CommitTracker], changes: list[Change]) -> ChangeBatch:
        return ChangeBatch(self.store, self._lease, self.now_s, states, changes)

    async def _save_and_check(self, saving: ChangeBatch, checking: ChangeBatch) -> bool:
        """Commit one batch, and check the revisions of another. Return False if the store has gone back in time."""
        self.asked_s = self.now_s()
        self._unanswered = saving
        self._checking = checking.states
        try:
            if saving.states:
                self._on_answers(saving, await self.requests.ask(saving.save, saving.changes))
                self.commits.append((self.asked_s, self.now_s(), len(saving.states)))
            self._unanswered = self._no_changes
            if checking.states:
                answers = await self.requests.ask(checking.check, checking.changes)
                self._on_answers(checking, _excuse_own_deletions(checking.states, answers))
        except RevisionsWentBack as error:
            self._end_all(error, checking.states)
            return False
        except BaseException:  # the node stops
            self.put_back(checking.states)
            raise
        finally:
            self._checking = []
        return True

    def _end_all(self, error: RevisionsWentBack, checked: list[CommitTracker]) -> None:
        """Stop every server, because its next change would overwrite the restored backup."""
        awake = self._awake()
        saving = self._unanswered
        self._unanswered = self._no_changes
        log.error(WENT_BACK, self.store, error, len(awake))
        self._lease.expire()
        locked = self._locked.take_all()
        states = [*saving.states, *checked, *self.queued(), *awake]
        # False tells a server that its change is not saved, and None that nobody knows.
        answers: dict[CommitTracker, bool | None] = dict.fromkeys(states, False)
        if saving.has_failed:  # an earlier try, or a part of it, may be in the backup
            answers.update(dict.fromkeys(saving.states, None))
        answers.update(dict.fromkeys(locked, None))
        self.discard(answers)
        for state, answer in answers.items():
            state.on_answer(answer)

    def _on_answers(self, batch: ChangeBatch, answers: list[bool | Exception | None]) -> None:
        """Publish the committed letters of a batch, and give each of its servers the store's answer."""
        if self._on_mail is not None and RowChange in map(type, batch.changes):
            sent = zip(batch.changes, answers, strict=True)
            mail = [each for each, answer in sent if type(each) is RowChange and each.rows.sent and answer is True]
            if mail:
                self._letters_count += len(mail)
                self._on_mail(mail)
        if answers.count(True) == len(batch.states):
            on_saved_all(batch.states)
            return
        refused = set()
        for position, (state, answer) in enumerate(zip(batch.states, answers, strict=True)):
            if isinstance(answer, RowLocked):
                self._locked.keep(batch, position)
                if self.may_log(LOCKED):
                    log.warning(LOCKED, self.store, *state.store_key)
                continue
            state.on_answer(answer, is_unsure=batch.has_lost_answer)
            if isinstance(answer, Exception) or not answer:
                refused.add(state)
        self.discard(refused)  # their later changes build on the refused one

    async def _load(self, loads: list[Load]) -> None:
        """Load one batch of states. The other loads wait for the next pass, so that commits get their turn."""
        count = self._load_batches.count
        began_s = self.now_s()
        part = loads[:count]
        self._loads[:0] = loads[count:]
        if self._locked:
            wanted = (each for each in part if not each[1].done())
            part = [each for each in wanted if not self._locked.defers(each[0], partial(self.load, *each))]
        if not part:
            return
        found = await self._read_states([key for key, _ in part])
        self._load_batches.on_loaded(len(part), self.now_s() - began_s)
        left_bytes = STARTED_BYTES_MAX
        for (_, loaded), saved in zip(part, found, strict=True):
            if loaded.done():
                continue  # its server was killed
            if isinstance(saved, Exception):
                loaded.set_exception(saved)
                continue
            loaded.set_result(saved)
            left_bytes -= START_BYTES + len(saved.state or b"")
            if left_bytes < 0:
                await asyncio.sleep(0)
                left_bytes = STARTED_BYTES_MAX
        self.load_s = self.now_s() - began_s
        started_count = len(part)
        if 1 < started_count <= FEW_STARTS:  # when some of these servers have a change, wait briefly for the others
            self._defers_commit = lambda: 0 < self.queued_count < started_count

    async def _read_states(self, keys: list[Key]) -> list[Saved | Exception]:
        """Return the states. The selected queries and the first pages of these servers share the round trip."""
        load = getattr(self.store, "load_each", self.store.load)
        if not self.queries.shared_reads:
            return await self.requests.ask(load, keys)
        wanted = [key for key in keys if key in self._first_pages] if self.stage is not Stage.NO_ROWS else []
        firsts = [self._first_pages[key] for key in wanted]
        reads: list[Read] = [(load, keys)]
        if wanted:
            now_ms = self.clock.unix_ms()
            ranges = [InboxRange(key, now_ms, first.count_max) for key, first in zip(wanted, firsts, strict=True)]
            reads.append((self.row_store.read_mail, ranges))
        asked_s = self.now_s()
        found, *mail = await self.queries.answer_together(reads)
        pages = mail[0] if mail and found is not None else None  # a page must not be older than its state
        for position, first in enumerate(firsts):
            first.on_loaded(None if pages is None else pages[position], asked_s)
        return await self.requests.ask(load, keys) if found is None else found


def _excuse_own_deletions(
    states: list[CommitTracker], answers: list[bool | Exception | None]
) -> list[bool | Exception | None]:
    """Pass the failed checks of servers that have just deleted their own states, and must still send a reply."""
    pairs = zip(states, answers, strict=True)
    return [True if answer is False and state.confirmed_s == math.inf else answer for state, answer in pairs]


def _shared_reads_of(store: Store) -> list[Request[Any, Any]]:
    """Return the methods of a store that only read, if their concurrent calls take one round trip."""
    if not getattr(store, "shares_round_trips", False):
        return []
    if not isinstance(store, RowStore):
        return [store.load]
    return [store.load, store.read_rows, store.count_rows, store.read_mail]


class FirstPage:
    """The first letters of a server that starts. ``page`` was read with its latest load, at ``asked_s``, or is None."""

    __slots__ = ("asked_s", "count_max", "page")

    def __init__(self, count_max: int) -> None:
        self.count_max = count_max
        self.page: Page[Letter] | None = None
        self.asked_s = -math.inf

    def on_loaded(self, page: Page[Letter] | None, asked_s: float) -> None:
        self.page = page
        self.asked_s = asked_s


class LoadBatches:
    """Chooses ``count``, the number of states that the next request loads.

    Commits wait for a load, so it must not take long on a store that is slow per row. A request may take twice as long
    as the quickest one, which stands for the latency, plus ROWS_S. Only a request that takes over twice as long makes
    the next ones smaller, so a store that is merely far away gets full batches.
    """

    def __init__(self, count_max: int) -> None:
        self.count = self._count_max = count_max
        self._quickest_s = math.inf

    def on_loaded(self, count: int, took_s: float) -> None:
        if self.count == COUNT_MIN:  # at the smallest size, measure the latency anew
            self._quickest_s = took_s
        else:
            self._quickest_s = min(self._quickest_s, took_s)
        allowed_s = 2 * self._quickest_s + ROWS_S
        fitting_count = count * allowed_s / took_s if took_s else math.inf
        was_slow = took_s > 2 * self._quickest_s
        at_least = COUNT_MIN if was_slow else self.count
        self.count = int(min(max(fitting_count, at_least), self._count_max))
