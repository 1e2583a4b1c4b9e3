"""Simulated database: a store in memory with latency, outages, lost answers, late commits, and kills around commits.

    node ── latency ── "kill before", "late" ── the commit, ``on_commit`` ── "kill after", "lost answer" ── latency

Invariant: all random choices come from the seed, in the order of the requests.
"""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import closing
from contextvars import Context
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from typing import Any, Literal, NamedTuple, NoReturn, get_args
lazy import sqlite3

from zmqcluster.errors import ConfigError, UsageError
from zmqcluster.runtime.process import is_duration
from zmqcluster.stores.index_store import Hit, IndexedState, IndexRange, Repair
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowChange, RowRange, Stage, StoredRow
from zmqcluster.stores.store import Change, Key, Saved
from zmqcluster.testing.simulated_network import short_name
from zmqcluster.testing.trace import Trace
from zmqcluster.testing.virtual_loop import CELL

Failure = Literal["kill before", "kill after", "lost answer", "late"]

LATENCY_S = 0.02
LATE_S_MAX = 1.5  # of the requests that ``loss_share`` delays

PROGRESS = """
SELECT queue, state, count(*), sum(number), sum(failed_count) FROM zmqcluster_tasks GROUP BY queue, state
UNION ALL SELECT NULL, NULL, NULL, max(number), NULL FROM zmqcluster_messages
"""
# A dead letter is finished, and so is an ordered queue that a dead letter has stopped.
UNFINISHED = """
SELECT q.name, m.id, CASE t.state WHEN 'running' THEN 0 ELSE t.due_ms END, t.state = 'running'
FROM zmqcluster_tasks t JOIN zmqcluster_messages m USING (number) JOIN zmqcluster_queues q ON q.id = t.queue
WHERE t.state <> 'failed'
    AND NOT (q.is_ordered AND EXISTS (SELECT 1 FROM zmqcluster_tasks WHERE queue = q.id AND state = 'failed'))
"""


@dataclass(slots=True)
class Commit:
    """One transaction of the node with the short name ``node``. Commits are numbered from 0 as they are sent."""

    number: int
    node: str
    changes: list[Change]
    accepted: list[bool] = field(default_factory=list)  # for each change, once the commit is applied
    is_of_queues: bool = False  # the commit changes stored queues, and no worker


@dataclass(slots=True, eq=False)
class CommitFault:
    """What ``fail_commit`` returns. ``commit`` is the one that has failed, or None so far."""

    failure: Failure
    when: Callable[[Commit], object] | None
    delay_s: float
    reconnect_s: float
    commit: Commit | None = None
    is_cancelled: bool = False

    def cancel(self) -> None:
        """Withdraw the fault, unless it has happened."""
        self.is_cancelled = True


class SimulatedStore(MemoryStore):
    """An in-memory store with latency and injectable faults, for ``Simulation(store=...)``.

    Args:
        seed: Seeds the store's latencies and faults. Defaults to 0.
        latency_s: The longest time that a request or its answer takes, in seconds. The actual times are random.
    Attributes:
        away: The set of short names of the nodes that cannot reach the store. Their requests in flight fail too.
        loss_share: The share of requests, from 0 to 1, whose answer is lost. The same share is executed only after the
            request has timed out.
        on_commit: A list of functions that are called with each ``Commit`` when it is applied, before its node has the
            answer.
    """

    def __init__(self, seed: int = 0, *, latency_s: float = LATENCY_S) -> None:
        super().__init__()
        _check_seconds("latency_s", latency_s)
        self.latency_s = latency_s
        self.away: set[str] = set()
        self.loss_share = 0.0
        self.on_commit: list[Callable[[Commit], object]] = []
        self._chance = random.Random(f"store {seed}")
        self._faults: list[CommitFault] = []
        self._reconnects_s: dict[str, float] = {}  # by node
        self._commit_numbers = count()
        self._last_commits: dict[tuple[Key, str], int] = {}  # by key and writer
        self._on_queue_commit: Callable[[Commit], object] | None = None
        self._trace: Trace | None = None
        self._kill: Callable[[str], object] | None = None

    def __repr__(self) -> str:
        return "SimulatedStore()"

    def attach(self, trace: Trace, kill: Callable[[str], object]) -> None:
        """Called by the simulation that uses this store."""
        self._trace, self._kill = trace, kill

    def _lose_requests(self, share: float) -> None:
        """Make ``share`` the ``loss_share`` from now on."""
        self.loss_share = share

    def _include_queues(self, observer: Callable[[Commit], object]) -> None:
        """From now on, ``fail_commit`` also hits the commits of stored queues, and ``observer`` is told of these."""
        self._on_queue_commit = observer

    def _unfinished_messages(self) -> list[UnfinishedMessage]:
        return [] if self._queues is None else unfinished_messages(self._queues)

    def fail_commit(
        self,
        failure: Failure,
        *,
        when: Callable[[Commit], object] | None = None,
        delay_s: float = 0.0,
        reconnect_s: float = 0.0,
    ) -> CommitFault:
        """Make one future commit fail.

        Args:
            failure: ``"kill before"`` and ``"kill after"`` kill the committing node before or after the commit is
                applied. With ``"lost answer"`` the commit is applied, and the node gets an error after ``delay_s``.
                With ``"late"`` the node gets an error, and the commit is applied after ``delay_s``.
            when: A predicate that gets each ``Commit``, and selects the one that fails. By default the next commit
                fails.
            delay_s: The delay for ``"lost answer"`` and ``"late"``, in seconds. Defaults to 0.
            reconnect_s: Extra time that the same node's next commit takes to arrive, in seconds. Defaults to 0.
        Raises:
            ConfigError: An argument is invalid.
            UsageError: The store has not been passed to a ``Simulation``.
        """
        if failure not in get_args(Failure):
            raise ConfigError(f"a commit fails with one of {get_args(Failure)}, not {failure!r}")
        if when is not None and not callable(when):
            raise ConfigError(f"when is a function that takes a commit, not {when!r}")
        _check_seconds("delay_s", delay_s)
        _check_seconds("reconnect_s", reconnect_s)
        if self._kill is None:
            raise UsageError("pass this store to a simulation first: Simulation(store=store)")
        self._faults.append(CommitFault(failure, when, delay_s, reconnect_s))
        return self._faults[-1]

    # --- commits

    async def save(self, changes: list[Change]) -> list[bool]:
        commit = Commit(next(self._commit_numbers), _caller(), changes)
        if reconnect_s := self._reconnects_s.pop(commit.node, 0.0):
            await asyncio.sleep(reconnect_s)
        await self._travel()
        return await self._commit(commit, partial(self._apply, commit))

    async def _commit[T](self, commit: Commit, apply: Callable[[], Awaitable[T]]) -> T:
        fault = self._fault_of(commit)
        if fault is None:
            return await self._answer("commit", apply)
        if not commit.is_of_queues:
            self._reconnects_s[commit.node] = fault.reconnect_s
        if fault.failure == "late":
            self._execute_late("commit", apply, fault.delay_s)
        if fault.failure != "kill before":
            await apply()
        if fault.failure == "lost answer":
            await self._lose_answer("commit", fault.delay_s)
        assert self._kill is not None
        self._note(f"{fault.failure} commit")
        loop = asyncio.get_running_loop()
        loop.call_soon(self._kill, commit.node, context=Context())
        never: asyncio.Future[T] = loop.create_future()
        return await never

    def _fault_of(self, commit: Commit) -> CommitFault | None:
        for fault in self._faults:
            if not fault.is_cancelled and (fault.when is None or fault.when(commit)):
                self._faults.remove(fault)
                fault.commit = commit
                return fault
        return None

    async def _apply(self, commit: Commit) -> list[bool]:
        """As in PostgreSQL, a late commit overwrites no later state of its writer. A RowChange has its own number."""
        await asyncio.sleep(self._delay_s)
        self._on_commit()
        for change in commit.changes:
            last = max(commit.number, self._last_commits.get((change.key, change.writer), 0))
            self._last_commits[change.key, change.writer] = last
            commit.accepted.append((last == commit.number or isinstance(change, RowChange)) and self._save(change))
        self._announce(commit)
        return list(commit.accepted)

    def _announce(self, commit: Commit) -> None:
        for observer in self.on_commit:
            try:
                observer(commit)
            except Exception as error:  # this error fails the test; the node would take it for an outage
                asyncio.get_running_loop().call_exception_handler({"message": "on_commit", "exception": error})

    async def replace_letter(self, old: Letter, new: Letter | None) -> bool:
        commit, replace = Commit(next(self._commit_numbers), _caller(), []), super().replace_letter

        async def replace_letter() -> bool:
            if is_replaced := await replace(old, new):
                self._announce(commit)
            return is_replaced

        return await self._request(partial(replace_letter))

    # --- other requests

    async def load(self, keys: list[Key]) -> list[Saved]:
        return await self._request(partial(super().load, keys))

    async def check(self, changes: list[Change]) -> list[bool]:
        return await self._request(partial(super().check, changes))

    async def run_on_queues[T](self, transact: Callable[[Any], T]) -> T:
        run: Callable[..., Any] = super().run_on_queues
        observer = self._on_queue_commit
        if observer is None:
            result: T = await self._request(partial(run, transact))
            return result
        await self._travel()
        commit = Commit(-1, _caller(), [], is_of_queues=True)

        def observed(database: Any) -> T:
            before = progress_of(database)
            answer = transact(database)
            if progress_of(database) != before:
                observer(commit)
            return answer

        apply: Callable[[], Awaitable[T]] = partial(run, observed)
        if self._faults and self._would_make_progress(transact):
            return await self._commit(commit, apply)
        return await self._answer("run_on_queues", apply)

    def _would_make_progress(self, transact: Callable[[Any], object]) -> bool:
        """Try a transaction on a copy, so that no fault is spent on a read or on the renewal of a lease."""
        if self._queues is None:
            return False
        with closing(copy_of(self._queues)) as copy:
            transact(copy)
            return progress_of(copy) != progress_of(self._queues)

    async def change_stage(self, old: Stage, new: Stage) -> Stage:
        return await self._request(partial(super().change_stage, old, new))

    async def read_rows(self, ranges: list[RowRange]) -> list[Page[tuple[bytes, bytes]]]:
        return await self._request(partial(super().read_rows, ranges))

    async def count_rows(self, ranges: list[RowRange]) -> list[int]:
        return await self._request(partial(super().count_rows, ranges))

    async def remove_life(self, key: Key, life: int, count_max: int, loaded: int | None = None) -> int:
        return await self._request(partial(super().remove_life, key, life, count_max, loaded))

    async def read_mail(self, ranges: list[InboxRange]) -> list[Page[Letter]]:
        return await self._request(partial(super().read_mail, ranges))

    def due(self, kind: str, until_ms: int) -> AsyncIterator[str]:
        return self._query(partial(super().due, kind, until_ms))

    def states(self, kind: str, after: str = "") -> AsyncIterator[tuple[str, Saved]]:
        return self._query(partial(super().states, kind, after))

    def rows_of(self, key: Key, life: int) -> AsyncIterator[StoredRow]:
        return self._query(partial(super().rows_of, key, life))

    def lives(self, kind: str, name: str | None = None) -> AsyncIterator[tuple[str, int]]:
        return self._query(partial(super().lives, kind, name))

    def inboxes(self, kind: str, until_ms: int) -> AsyncIterator[tuple[str, int]]:
        return self._query(partial(super().inboxes, kind, until_ms))

    def letters(self, kind: str | None = None, name: str | None = None) -> AsyncIterator[Letter]:
        return self._query(partial(super().letters, kind, name))

    # --- indexes

    async def read_index(self, wanted: IndexRange) -> tuple[str | None, Page[Hit]]:
        return await self._request(partial(super().read_index, wanted))

    async def count_index(self, wanted: IndexRange) -> tuple[str | None, int]:
        return await self._request(partial(super().count_index, wanted))

    async def catalogs(self, kinds: list[str] | None = None) -> dict[str, str]:
        """Without any index it draws nothing, so the seeds of such programs replay as in earlier releases."""
        if self.entry_table.catalogs:
            return await self._request(partial(super().catalogs, kinds))
        self._check_reachable()
        return {}

    async def write_catalog(
        self, kind: str, old: str | None, new: str | None, repairs: Sequence[Repair] = ()
    ) -> list[bool] | None:
        return await self._request(partial(super().write_catalog, kind, old, new, repairs))

    async def scan_states(self, kind: str, after: str, count_max: int) -> Page[IndexedState]:
        return await self._request(partial(super().scan_states, kind, after, count_max))

    async def load_indexed(self, kind: str, names: list[str]) -> list[IndexedState]:
        return await self._request(partial(super().load_indexed, kind, names))

    async def count_states(self, kind: str) -> int:
        return await self._request(partial(super().count_states, kind))

    def orphans(self, kind: str) -> AsyncIterator[str]:
        return self._query(partial(super().orphans, kind))

    # --- the way to the store and back

    async def _request[T](self, request: partial[Coroutine[Any, Any, T]]) -> T:
        await self._travel()
        return await self._answer(request.func.__name__, request)

    async def _query[T](self, query: partial[AsyncIterator[T]]) -> AsyncIterator[T]:
        async def read_all() -> list[T]:
            return [each async for each in query()]

        await self._travel()
        for each in await self._answer(query.func.__name__, read_all):
            yield each

    async def _answer[T](self, name: str, request: Callable[[], Awaitable[T]]) -> T:
        draw = self._chance.random() if self.loss_share else 1.0
        if draw < self.loss_share:
            self._execute_late(name, request, self._chance.uniform(0.0, LATE_S_MAX))
        answer = await request()
        if draw < 2 * self.loss_share:
            await self._lose_answer(name, 0.0)
        await self._travel()
        return answer

    def _execute_late(self, name: str, request: Callable[[], Awaitable[object]], delay_s: float) -> NoReturn:
        self._note(f"{name} arrives late")
        # Outside of the node: the request is on its way, whatever happens to its sender.
        asyncio.get_running_loop().call_later(delay_s, lambda: asyncio.ensure_future(request()), context=Context())
        raise TimeoutError("the request has not arrived in time")

    async def _lose_answer(self, name: str, delay_s: float) -> NoReturn:
        self._note(f"{name} loses its answer")
        await asyncio.sleep(delay_s)
        raise ConnectionError("the answer was lost")

    async def _travel(self) -> None:
        if self.latency_s:
            await asyncio.sleep(self._chance.uniform(0.0, self.latency_s))
        self._check_reachable()

    def _check_reachable(self) -> None:
        if self.away and _caller() in self.away:
            raise ConnectionError("the store cannot be reached")

    def _note(self, event: str) -> None:
        if self._trace is not None:
            self._trace.add(_caller(), event)


def _caller() -> str:
    return short_name(CELL.get() or "")


def _check_seconds(name: str, value: float) -> None:
    if not is_duration(value):
        raise ConfigError(f"{name} is a number of seconds, not {value!r}")


# --- queries of the tables of stored queues, which are a SQLite database in memory


class UnfinishedMessage(NamedTuple):
    queue: str
    id: str
    due_ms: int  # in virtual time
    is_running: bool


def progress_of(database: sqlite3.Connection) -> object:
    """Return a value that changes when a message is enqueued, fetched or settled, but not when a lease is renewed."""
    return database.execute(PROGRESS).fetchall()


def unfinished_messages(database: sqlite3.Connection) -> list[UnfinishedMessage]:
    return [UnfinishedMessage(*row) for row in database.execute(UNFINISHED)]


def copy_of(database: sqlite3.Connection) -> sqlite3.Connection:
    copy = sqlite3.connect(":memory:", isolation_level=None)
    database.backup(copy)
    return copy
