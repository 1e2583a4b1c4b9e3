"""StateWriter: commits the changed states of all durable servers of a node in one transaction (group commit).

    SavedState ──change──> StateWriter ── store.save([...]) ──> the replies that waited are sent
        more changes meanwhile ──────> the next transaction

While the store is unreachable, the writer retries and the servers keep running. Their callers wait until their calls
time out, or are refused if the backlog is too large (native/process/durable_backlog.pxi).

If the store refuses a change because another instance of the server has committed one, this instance is stale and
stops. A revision check has the same effect. It runs before each reply while the instance may be stale (staleness.py),
and every CHECK_S. Workers in shards are checked at their first message after that time instead, when its handler has
run. So that it does not run on a stale state, they are also checked once after a node joins or a duplicate ends.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Container, Hashable, Iterator
from contextlib import suppress
from functools import partial
from typing import Protocol

from zmqcluster.core import (
    STATE_WRITER,
    Call,
    ChangeQueue,
    LocalMessage,
    current_scheduler,
    on_confirmed_all,
    on_saved_all,
    on_store_late,
)
from zmqcluster.core import self as current_pid
from zmqcluster.errors import ConfigError, LinkBusy
from zmqcluster.ids import Pid, Ref
from zmqcluster.node_log import RateLimit
from zmqcluster.otp.durable.awake_servers import AWAKE, AwakeServers, awake_servers
from zmqcluster.otp.durable.change_batch import ChangeBatch
from zmqcluster.otp.durable.idle_round import IdleRound
from zmqcluster.otp.durable.load_batches import LoadBatches
from zmqcluster.otp.durable.locked_changes import LockedChanges
from zmqcluster.otp.durable.orphaned_casts import OrphanedCasts
from zmqcluster.otp.durable.other_stores import NAME, OtherStores
from zmqcluster.otp.durable.recent_commits import RecentCommits
from zmqcluster.otp.durable.row_sweep import RowSweep
from zmqcluster.otp.durable.staleness import Staleness
from zmqcluster.otp.durable.store_queries import StoreQueries
from zmqcluster.otp.durable.store_requests import StoreRequests
from zmqcluster.otp.durable.store_stage import StoreStage
from zmqcluster.otp.durable.store_upgrade import StoreUpgrade
from zmqcluster.otp.durable.submission import Submission
from zmqcluster.otp.durable.tracked_state import TrackedState
from zmqcluster.otp.durable.write_set import WriteSet
from zmqcluster.protocol.node_events import NodeUp
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.lifecycle.first_process import finish_before_stop
from zmqcluster.runtime.process import cancel_timer, receive, register, send, send_after, spawn
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.copies.store import CopiesStore
from zmqcluster.stores.row_store import Stage
from zmqcluster.stores.sql_store import RowLocked
from zmqcluster.stores.store import Change, Key, RevisionsWentBack, Saved, Store

__all__ = ["END_S_MAX", "LISTENER", "StateWriter", "current_writer"]

log = logging.getLogger("zmqcluster.durable")

LISTENER = "zmqcluster.store_problems"
DUPLICATE_ENDED = "duplicate ended"  # message to the listeners of other nodes
CHECK_S = 5.0  # interval of revision checks: bounds staleness caused by a writer outside the cluster
QUIET_S = 60.0  # see ``_check_later``
END_S_MAX = 5.0  # longest time that ``forget`` waits for an instance to stop
JUMP_S_MIN = 1.0  # smallest jump of the wall clock that restarts the timers of alarms
ROWS_MAX = 1_000  # in one request: PostgreSQL's driver holds the loop for 25 ms with them
SWEPT_MAX = 200  # servers in a step of the idle round: 1 ms, if so many are awake that none is in a processor cache
STEPS_PER_COMMIT = ROWS_MAX // SWEPT_MAX
SAVED_BYTES_MAX = 16 * 1024 * 1024  # per transaction, plus one state, so that it fits the store's timeout
STARTED_BYTES_MAX = 1024 * 1024  # loaded states handed to their servers per turn of the loop: a few milliseconds
START_BYTES = 8 * 1024  # fixed cost of starting a server, as a size of state
END_PAUSE_S = 0.002
LOCKED = "%r: %s %r waits until another transaction unlocks its row, see pg_stat_activity. Other servers continue"
WENT_BACK = (
    "%r has gone back in time: %s. A backup was restored, rows were deleted, or a failover has lost commits. The %d "
    "durable servers of this node end, and restart from the current contents of the store"
)


class StateReceiver(Protocol):
    """Waits for the state of one server: an ``asyncio.Future[Saved]``, or a cheaper equivalent."""

    def done(self) -> bool: ...

    def set_result(self, saved: Saved, /) -> None: ...

    def set_exception(self, error: BaseException, /) -> None: ...


class Wake(LocalMessage):
    """There is something to save or to load."""


class CheckDue(LocalMessage):
    """It is time for the periodic revision check."""


def current_writer() -> StateWriter:
    """Return the state writer of the running node. Its process starts with the first server that needs it.

    Raises:
        ConfigError: the node has no store.
    """
    node_local = current_scheduler().node_local
    if STATE_WRITER in node_local:
        return node_local[STATE_WRITER]  # type: ignore[no-any-return]
    store = node().store
    if store is None:
        raise ConfigError(
            "a durable server needs a store for its state: zc.run(main, store=...) takes the path of a SQLite file, "
            "which all nodes of a host share, such as 'state.db'; 'postgresql://...'; 'copies', which is the memory of "
            "the nodes; or an object with the methods of zmqcluster.stores.store.Store"
        )
    writer = node_local[STATE_WRITER] = StateWriter(store)
    writer.pid = spawn(writer.run)
    return writer


class StateWriter(ChangeQueue):
    """The state writer of one node; ``run`` is its process."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.clock = wall_clock()
        self._requests = StoreRequests(store, self.clock.unix_ms, self._tell_problem, self._on_late)
        scheduler = current_scheduler()
        self.now_s: Callable[[], float] = scheduler.loop.time
        self._is_virtual = scheduler.virtual
        self._epoch_s = self.clock.epoch_s()
        self.pid: Pid | None = None
        self._is_woken = False  # whether a Wake is in the mailbox
        self._kinds = scheduler.node_local.setdefault(AWAKE, {})
        self._checking: list[TrackedState] = []  # those of the open request that have no change
        self._loads: list[tuple[Key, StateReceiver]] = []
        self._locked = LockedChanges(self.wake)
        self.queries = StoreQueries(self._requests, self._locked, self.wake, ROWS_MAX)
        self.stages = StoreStage(store, self.queries, self.now_s)
        self._upgrade = StoreUpgrade(store, self.stages, self._requests, self)
        self._unanswered = self._no_changes = self._batch([], [])  # see ``_save_last_changes``
        self.forgotten_s = -math.inf  # when this node was last told of a ``forget``
        self.refused: dict[Key, TrackedState] = {}  # stale servers until they exit, which is later if they trap exits
        self._is_loading = False  # whether loads that have left ``_loads`` wait for the store
        self._load_batches = LoadBatches(ROWS_MAX)
        self.load_s = 0.0  # how long the last batch of loads has kept commits waiting
        self._other_stores = OtherStores(store)
        self.followed: dict[Key, Callable[[TrackedState, WriteSet], None]] = {}  # told of their committed rows
        self.orphaned_casts = OrphanedCasts()
        self.commits = RecentCommits()
        self.row_sweep = RowSweep(store, self.clock.unix_ms, self.instance_of)
        self.trusted_from_s, self.awake_until_s = -math.inf, math.inf
        self._staleness = None if node().links is None else Staleness(self, node())
        self._is_duplicate_told = False
        self._checks_all = False  # whether the next periodic check includes the workers in shards
        self._check_timer: Ref | None = None
        self._used_s = self.now_s()  # of the last message that a check has seen
        self._logged = RateLimit()
        finish_before_stop(lambda: not (self.count_work() or self.backlogs))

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
        return self._requests.problem()

    def may_log(self, topic: Hashable) -> bool:
        """Whether a warning about ``topic`` is due: once a minute."""
        return self._logged.allows(topic, self.clock.unix_ms())

    def count_work(self, kinds: Container[str] | None = None) -> int:
        """Return how many messages the servers of these kinds, or of all, have to handle or to save."""
        return sum(servers.count_work() for kind, servers in self._kinds.items() if kinds is None or kind in kinds)

    def awake(self) -> list[TrackedState]:
        """Return all servers of this node."""
        return [state for servers in self._kinds.values() for state in servers.states()]

    def instance_of(self, key: Key) -> TrackedState | None:
        """Return the server with this key, if it runs on this node."""
        servers = self._kinds.get(key.kind)
        return None if servers is None else servers.find(key.name)

    async def end_if_stale(self, key: Key) -> None:
        """Check the revision of a server of this node now. If it is stale, wait until it has stopped.

        Servers that are starting are checked when their ``init`` has returned.
        """
        self.forgotten_s = self.now_s()
        state, scheduler = self.instance_of(key), current_scheduler()
        if state is None:
            return
        state.on_deleting()  # its running handler may have asked for the deletion, so the call is not retried
        if not await state.is_current():
            await wait_until(lambda: not scheduler.is_alive(state.pid), END_S_MAX)

    # --- called by the servers of the node

    def load(self, key: Key, loaded: StateReceiver) -> None:
        """Set ``loaded`` to what is saved of ``key``, after all changes that were made before."""
        self._loads.append((key, loaded))
        if len(self._loads) == 1:
            self.wake()

    def read(self, key: Key) -> asyncio.Future[Saved]:
        """As ``load``, for a row that belongs to no server."""
        loaded: asyncio.Future[Saved] = asyncio.get_running_loop().create_future()
        self.load(key, loaded)
        return loaded

    def submit(self, change: Change) -> asyncio.Future[bool]:
        """Add a change that no server has made to the next transaction. The result says whether it was accepted."""
        return Submission(self, change).answer

    def add(self, state: TrackedState) -> None:
        """Include the server in the revision checks and the idle rounds."""
        kind = state.store_key.kind
        (self._kinds.get(kind) or awake_servers(kind)).add(state)

    def remove(self, state: TrackedState) -> None:
        if state.is_awake:
            self._kinds[state.store_key.kind].remove(state)

    def on_pause(self) -> None:
        """The clock is past ``awake_until_s``: the node was paused, or its checks were."""
        if self._staleness is not None:
            self._staleness.doubt()
            return
        self.trusted_from_s = self._used_s = self.now_s()
        self._check_later()

    def doubt(self) -> None:
        """Any server of this node may have a second instance elsewhere: see staleness.py."""
        if self._staleness is not None:
            self._staleness.doubt()

    def on_duplicate_ended(self) -> None:
        """A duplicate instance on this node has committed its last change, so the surviving instance may be stale."""
        if self._staleness is not None and not self._is_duplicate_told:
            self._is_duplicate_told = True
            current_scheduler().loop.call_soon(self._tell_of_duplicates, self._staleness)

    def _tell_of_duplicates(self, staleness: Staleness) -> None:
        self._is_duplicate_told, self._checks_all = False, True
        staleness.doubt()
        self._tell_listeners(DUPLICATE_ENDED)

    def _on_late(self, is_late: bool) -> None:
        """While the store does not answer, drop the replies and loads that nobody waits for any more."""
        self.is_late = is_late
        if is_late:
            on_store_late([*self._unanswered.states, *self._checking, *self.queued()])
            self._loads = [(key, loaded) for key, loaded in self._loads if not loaded.done()]

    def wake(self) -> None:
        """Called when there is something to save or to load."""
        if self.pid is not None and not self._is_woken:
            self._is_woken = True
            send(self.pid, Wake())

    # --- the process

    async def run(self) -> None:
        """Serve until the node stops. Then the servers wait for their last changes, and this process for them."""
        register(NAME)
        self._check_later()
        node().monitor_nodes(current_pid(), node_type="all")
        spawn(self._listen)
        try:
            await self._identify()
            while True:
                message = await receive()
                if isinstance(message, Wake):
                    self._is_woken = False
                    await self._save_and_load()
                elif isinstance(message, CheckDue):
                    self.stages.poll()
                    await self._check()
                    self._check_later()
                else:
                    self._other_stores.on_message(message)
                    if isinstance(message, NodeUp) and self._has_servers():  # those that start later load a newer state
                        self._checks_all |= message.node in node().nodes_without_clients()
        finally:
            await self._save_last_changes()
            await self.store.close()

    def _has_servers(self) -> bool:
        """Whether a durable server is awake on this node, or is starting in a shard."""
        addresses = current_scheduler().addresses
        return any(servers.count for servers in self._kinds.values()) or bool(addresses and addresses.starts)

    async def _save_last_changes(self) -> None:
        """Repeat an interrupted request unchanged, because the store may have committed it; then save the rest."""
        self.discard({state for state in self.queued() if state.only_checks and not state.is_awake})
        try:
            if self._unanswered.states:
                await self._save_and_check(self._unanswered, self._no_changes)
            kinds = self._kinds.values()
            while any(servers.count for servers in kinds) or self.queued_count or self._locked or self.backlogs:
                self.queries.take()
                await self._save_changes()
                await self._answer_queries()
                await asyncio.sleep(END_PAUSE_S)
        finally:
            if self._staleness is not None:
                self._staleness.close()
            self.orphaned_casts.close()
            self._locked.close()
            changed = (state for state in self.queued() if not state.only_checks)
            unsaved = {*self._unanswered.states, *self._locked.states(), *changed}
            if unsaved_count := len(unsaved):
                text = "%r: the node ends before it has saved the last changes of %d servers"
                log.error(text, self.store, unsaved_count)

    async def _save_and_load(self) -> None:
        """Process the current queue only. Under load it never empties, so later work waits behind other messages."""
        if not (self.queued_count or self._loads or self.queries.has_waiting or self._locked.is_due):
            return
        if not self._other_stores.own_identity:
            await self._identify()  # the problem may have been fixed
        loads, self._loads = self._loads, []  # first: changes that were made before them are saved below
        self._is_loading = bool(loads)
        self.queries.take()
        await self._save_changes()
        if self._loads:
            loads += self._take_independent_loads()
            self._is_loading = bool(loads)
        await self._load(loads)
        self._is_loading = False
        await self._answer_queries()
        if self.queued_count or self._loads or self.queries.has_waiting:
            self.wake()

    async def _answer_queries(self) -> None:
        try:
            await self.queries.answer()
        except RevisionsWentBack as error:  # from the check of a ``FencedDeletion``
            self._end_all(error, [])

    def _take_independent_loads(self) -> list[tuple[Key, StateReceiver]]:
        """Take the loads that came during a commit, except those that must follow a change that is still queued."""
        changed = {state.store_key for state in self.queued()}
        loads, self._loads = self._loads, [load for load in self._loads if load[0] in changed]
        return [load for load in loads if load[0] not in changed]

    # --- the stores of other nodes

    async def _identify(self) -> None:
        """Read the store's identity and compare it with those of other nodes. If that fails, every load fails too."""

        async def identity(_: list[None]) -> list[str]:
            identity = await self.store.identity()
            await self.stages.update([])
            return [identity]

        (found,) = await self._requests.ask(identity, [None])
        if not isinstance(found, Exception):
            await self._upgrade.begin()
            await self._other_stores.compare(found)

    def _tell_problem(self, problem: str) -> None:
        """Report a problem of the store to the other nodes, whose callers wait for servers on this one."""
        self._tell_listeners((node().name, problem))

    def _tell_listeners(self, news: object) -> None:
        for peer in node().nodes():
            with suppress(LinkBusy):
                send((LISTENER, peer), news)

    async def _listen(self) -> None:
        """Receive reports of other nodes, also while the state writer waits for the store."""
        register(LISTENER)
        while True:
            match await receive():
                case Call((str(kind), str(name))) as forgetting:
                    spawn(self._end_forgotten, Key(kind, name), forgetting)
                case (str(peer), str(problem)):
                    self._requests.hear(peer, problem)
                case news if news == DUPLICATE_ENDED and self._staleness is not None:
                    self._staleness.doubt()
                    self._checks_all = True

    async def _end_forgotten(self, key: Key, forgetting: Call) -> None:
        await self.end_if_stale(key)
        forgetting.reply(None)

    def check_stores(self) -> None:
        """Raise ConfigError if a connected node has another store, or a node of release 0.1.0 may use this one."""
        self._other_stores.check()
        self._upgrade.check()

    async def _save_changes(self) -> None:
        """Save all that has changed until now, in one transaction unless it would be too large.

        A store with a ``batch_count`` gets smaller ones, so that it commits one while the servers of the last continue.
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
        """Take the servers out of the queue that wait for a locked row, and return how many are left."""
        if locked := self._locked:
            self.discard({s for s in self.queued() if locked.defers(s.store_key, partial(self.put_back, [s]))})
        return self.queued_count

    def _batch(self, states: list[TrackedState], changes: list[Change]) -> ChangeBatch:
        return ChangeBatch(self.store, self.now_s, states, changes)

    async def _save_and_check(self, saving: ChangeBatch, checking: ChangeBatch) -> bool:
        """Return False if the store has gone back in time, so that all servers stop."""
        self.asked_s, self._unanswered, self._checking = self.now_s(), saving, checking.states
        try:
            if saving.states:
                self._on_answers(saving, await self._requests.ask(saving.save, saving.changes))
                self.commits.add(self.asked_s, self.now_s(), len(saving.states))
            self._unanswered = self._no_changes
            if checking.states:
                self._on_answers(checking, await self._requests.ask(checking.check, checking.changes))
        except RevisionsWentBack as error:
            self._end_all(error, checking.states)
            return False
        except BaseException:  # the node stops
            self.put_back(checking.states)
            raise
        finally:
            self._checking = []
        return True

    def _end_all(self, error: RevisionsWentBack, checked: list[TrackedState]) -> None:
        """Stop every server, because its next change would overwrite the restored backup."""
        awake, saving, self._unanswered = self.awake(), self._unanswered, self._no_changes
        log.error(WENT_BACK, self.store, error, len(awake))
        locked = self._locked.take_all()
        states = [*saving.states, *checked, *self.queued(), *awake]
        answers: dict[TrackedState, bool | None] = dict.fromkeys(states, False)
        if saving.has_failed:  # an earlier attempt, or a part of it, may be in the backup
            answers.update(dict.fromkeys(saving.states))
        answers.update(dict.fromkeys(locked))
        self.discard(answers)
        for state, answer in answers.items():
            state.on_answer(answer)

    def _on_answers(self, batch: ChangeBatch, answers: list[bool | Exception | None]) -> None:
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

    async def _load(self, loads: list[tuple[Key, StateReceiver]]) -> None:
        """Load one batch. The rest waits for the next pass, so that commits get their turn."""
        count, began_s = self._load_batches.count, self.now_s()
        part, self._loads[:0] = loads[:count], loads[count:]
        if locked := self._locked:
            wanted = (each for each in part if not each[1].done())
            part = [each for each in wanted if not locked.defers(each[0], partial(self.load, *each))]
        if not part:
            return
        load = self.store.load_each if isinstance(self.store, CopiesStore) else self.store.load
        found = await self._requests.ask(load, [key for key, _ in part])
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

    def _check_later(self) -> None:
        """Schedule the next check. An idle test node without peers checks less often, so virtual time passes quickly.

        Its next message then calls ``on_pause``.
        """
        now_s, delay_s = self.now_s(), CHECK_S
        if self._is_virtual and self._staleness is None:
            self._used_s = max([self._used_s, *(state.used_s for state in self.awake())])
            is_quiet = now_s - self._used_s > QUIET_S
            self.awake_until_s = -math.inf if is_quiet else math.inf
            if is_quiet:
                sleepers = [each for each in self.awake() if each.fields.sleep_after_s is not None]
                awake_s = [each.used_s + each.fields.sleep_after_s - now_s for each in sleepers]
                delay_s = max(CHECK_S, min([now_s - self._used_s, *awake_s]))
        if self._check_timer is not None:
            cancel_timer(self._check_timer)
        assert self.pid is not None
        self._check_timer = send_after(delay_s, self.pid, CheckDue())

    async def _check(self) -> None:
        """Stop idle servers, and stale ones, which would otherwise reply from an outdated state."""
        now_s, epoch_s = self.now_s(), self.clock.epoch_s()
        has_jumped, self._epoch_s = abs(epoch_s - self._epoch_s) > JUMP_S_MIN, epoch_s
        self.row_sweep.start_if_due(now_s)
        for servers in list(self._kinds.values()):
            if has_jumped:
                await self._restart_timers(servers)
            for step, _ in enumerate(IdleRound(servers, now_s).steps(SWEPT_MAX) if servers.count else (), 1):
                # A commit after each step would let the round fall behind the servers that start meanwhile.
                await (asyncio.sleep(0) if step % STEPS_PER_COMMIT else self._let_callers_pass())
        kinds = [each for each in self._kinds.values() if each.is_checked_periodically or self._checks_all]
        checked, self._checks_all = [state for each in kinds for state in each.states()], False
        try:
            if not checked and getattr(self.store, "has_last_commit", False):
                await self._requests.ask(self.store.check, [])  # see stores/last_commit.py
            for states in _batches(checked):
                await asyncio.sleep(0)  # the next await may not wait: copies in memory answer at once
                await self._check_revisions(states)
                await self._save_and_load()  # callers do not wait for the check of all servers
        except RevisionsWentBack as error:
            self._end_all(error, [])

    async def _check_revisions(self, states: list[TrackedState]) -> None:
        if self._locked:  # the next attempt checks them
            states = [state for state in states if state.store_key not in self._locked]
        asked_s, batch = self.now_s(), self._batch(states, [state.last_change(Change) for state in states])
        answers = await self._requests.ask(batch.check, batch.changes)
        if answers.count(True) < len(states):
            refused = [state for state, answer in zip(states, answers, strict=True) if not answer and state.is_awake]
            refused = [state for state in refused if not state.has_forgotten_itself]  # its handler may still reply
            for state in refused:
                state.on_answer(False)
            self.discard(set(refused))
            states = [state for state, answer in zip(states, answers, strict=True) if answer is True]
        on_confirmed_all(states, asked_s)

    async def _restart_timers(self, servers: AwakeServers) -> None:
        for states in _batches(servers.states()):
            for state in states:
                state.restart_timers()
            await self._let_callers_pass()

    async def _let_callers_pass(self) -> None:
        await asyncio.sleep(0)
        await self._save_and_load()


def _batches(states: list[TrackedState]) -> Iterator[list[TrackedState]]:
    """Yield those that are still awake, at most ROWS_MAX at a time."""
    for first in range(0, len(states), ROWS_MAX):
        if batch := [state for state in states[first : first + ROWS_MAX] if state.is_awake]:
            yield batch
