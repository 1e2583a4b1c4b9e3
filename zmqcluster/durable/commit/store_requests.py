"""Requests to the store, and their retries: an outage is waited out, and a row that fails is isolated from the others.

A *request* is a function of the store that takes a list of rows, such as keys or changes, and returns an answer for
each. A node sends one request at a time, except for the first try of reads that share a round trip. What happens after
an error depends on its cause:

    OSError ──────────────────────────────────> an outage: retry until the store answers
    TimeoutError ──> probe ──it fails too─────> an outage
                       └─────it is committed──> the request is at fault: split it
    RowLocked ────────────────────────────────> split it, and keep the locked change for later
    another error ────────────────────────────> the store refuses the request: split it

A row that is refused gets that error as its answer. A row that times out by itself twice, with a successful probe after
each timeout, gets StoreTimeout. The probe is a commit, because a store that cannot write may still answer queries.

    StoreRequests    sends and retries the requests, and describes the store's present problem
    RequestBreaker   pauses the requests of a server whose row keeps timing out
    ChangeBatch      the changes of one request, and what their earlier tries may have saved
    LockedChanges    the changes that wait for a row that another transaction has locked
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from typing import Any, Protocol

from zmqcluster.core import CommitTracker, find_unconfirmed
from zmqcluster.errors import ConfigError, StoreTimeout
from zmqcluster.stores.sql_store import RowLocked
from zmqcluster.stores.store import Change, Key, RevisionsWentBack, Store
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.durable")


RETRY_S_MIN = 0.05
RETRY_S_MAX = 2.0
SLOW = "%r has not answered for %g s: is its disk or its network slow, or is another process stopped that uses it?"
SLOW_S = 5.0  # a slower request is logged as a warning
LATE_S = 1.0  # a slower request is named in timeout errors, and makes backlogged servers refuse calls
OUTAGE_MS = 5_000  # minimum time between two log lines about outages: a flapping store fails every other request
HEARD_S_MAX = 15.0  # how long a problem reported by another node is valid; that node repeats it at each retry
GRACE_S = 2.0  # a single row that times out is retried at least so long, though all other servers wait
FAIL_FAST_S = 10.0  # so long after a row was given up, others get no GRACE_S: many may be locked together
SINGLES_MAX = 32  # so many rows are sent one by one after a timeout, which takes far longer than an answer
PROBE = Key("zc.probes", "store")  # the key that probes write; it never has a state

type Request[R, T] = Callable[[list[R]], Awaitable[Sequence[T]]]  # to the store, about many rows

PAUSE_FACTOR = 4
MEMORY_S = 600.0  # the breaker forgets a timeout after this time
SUBJECTS_MAX = 1_000

UNCONFIRMED_S = 10.0  # two periodic checks. Tombstones last an hour, but the clocks of other processes measure it
NOBODY = "nobody"  # as the writer of a change
NO_REVISION = -1

LOCKED_RETRY_S = 0.25  # all servers wait while the try of a locked row fails, which takes PostgreSQL 20 ms


class HeardProblems:
    """The problems of the store that other nodes have reported."""

    def __init__(self, now_ms: Callable[[], int]) -> None:
        self._now_ms = now_ms
        self._by_node: dict[str, tuple[int, str]] = {}  # when each node last reported a problem, and the text

    def add(self, node: str, problem: str) -> None:
        self._by_node[node] = self._now_ms(), problem

    def latest(self) -> str:
        """Return the newest report that is still valid, or "" if there is none."""
        valid_from_ms = self._now_ms() - HEARD_S_MAX * 1000
        reports = [(at_ms, f"{text} Reported by {node}.") for node, (at_ms, text) in self._by_node.items()]
        at_ms, text = max(reports, default=(valid_from_ms, ""))
        return text if at_ms > valid_from_ms else ""


class StoreRequests:
    """The requests of one node, one after another.

    Args:
        unix_ms: returns the present time.
        on_problem: called with ``problem()`` after each failed try.
        on_late: called with True every LATE_S while a request has no answer, then once with False.
    """

    def __init__(
        self,
        store: Store,
        unix_ms: Callable[[], int],
        on_problem: Callable[[str], None],
        on_late: Callable[[bool], None],
    ) -> None:
        self._store = store
        self._unix_ms = unix_ms
        self._on_problem = on_problem
        self._on_late = on_late
        self._timer: asyncio.TimerHandle | None = None  # runs while a request has no answer
        self._is_late = False
        self._late_count = 0  # how often the timer has fired during the current try
        self._asked_ms: int | None = None  # when the request began that has no answer yet
        self._failure = ""
        self._logged = RateLimit()  # limits the log lines about refused requests
        self._outages = RateLimit(OUTAGE_MS)
        self._is_outage_logged = False
        self.heard = HeardProblems(unix_ms)
        self._breaker = RequestBreaker()
        self._suspect_since_s = 0.0  # the start of the open request, or the last sign of an outage since
        self._fail_fast_until_s = -math.inf

    def problem(self) -> str:
        """Return a sentence on which store fails, since when and why, as seen by any node; "" if none fails."""
        now_ms = self._unix_ms()
        if self._failure:
            return self._failure
        if self._asked_ms is not None and now_ms - self._asked_ms > LATE_S * 1000:
            return self._describe_silence(self._asked_ms)
        return self.heard.latest()

    def _describe_silence(self, asked_ms: int) -> str:
        return f"{self._store!r} has not answered since {_clock(asked_ms)}."

    async def ask[R, T](self, request: Request[R, T], rows: list[R]) -> list[T | Exception]:
        """Send a request, and return an answer or an error for each row. A change with an error may have been saved.

        Raises:
            RevisionsWentBack: the store has lost commits, for example by a restore.
        """
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(LATE_S, self._on_timer)
        self._suspect_since_s = loop.time()
        try:
            if self._breaker:
                return await self._ask_past_breaker(request, rows)
            return await self._ask(request, rows)
        finally:
            self._timer.cancel()
            if self._is_late:
                self._is_late = False
                self._on_late(False)

    async def try_together(self, reads: list[tuple[Request[Any, Any], list[Any]]]) -> list[list[Any] | None]:
        """Begin requests that change nothing at the same moment, and return the answers of each.

        None stands for a request that has failed or was not sent. Pass it to ``ask``, which finds the cause.
        """
        if self._breaker or self._failure:
            return [None] * len(reads)
        outcomes = await self.ask(_gather, reads)
        return [
            outcome if isinstance(outcome, list) and len(outcome) == len(rows) else None
            for outcome, (_, rows) in zip(outcomes, reads, strict=True)
        ]

    async def _ask_past_breaker[R, T](self, request: Request[R, T], rows: list[R]) -> list[T | Exception]:
        """Send the rows that the breaker lets pass. The others get StoreTimeout at once."""
        now_s = _now_s()
        self._breaker.expire(now_s)
        refusals = [self._breaker.refusal(_subject(request, row), now_s) for row in rows]
        sent = [row for row, refusal in zip(rows, refusals, strict=True) if refusal is None]
        answers = await self._ask(request, sent) if sent else []
        for row, answer in zip(sent, answers, strict=True):
            if not isinstance(answer, Exception):
                self._breaker.on_answer(_subject(request, row))
        left = iter(answers)
        return [next(left) if each is None else StoreTimeout(repr(self._store), each) for each in refusals]

    async def _ask[R, T](self, request: Request[R, T], rows: list[R]) -> list[T | Exception]:
        """Send a request. If the request is at fault for an error, split it until the failing rows are alone."""
        outcome = await self._ask_during_outage(request, rows)
        if not isinstance(outcome, Exception):
            return outcome
        if isinstance(outcome, TimeoutError):
            if len(rows) == 1:
                return [self._give_up(request, rows[0], _text_of(outcome))]
            part_count = 1 if len(rows) <= SINGLES_MAX else math.isqrt(len(rows))
        elif (refusal := await self._refusal_of_all()) is not None:
            return [ConfigError(refusal) for _ in rows]  # each raise adds to the traceback of an error
        elif len(rows) <= 1:
            self._log_refusal(repr(outcome))
            return [outcome for _ in rows]
        else:
            part_count = math.ceil(len(rows) / 2)
        answers: list[T | Exception] = []
        for first in range(0, len(rows), part_count):
            answers += await self._ask(request, rows[first : first + part_count])
        return answers

    async def _ask_during_outage[R, T](self, request: Request[R, T], rows: list[R]) -> list[T | Exception] | Exception:
        """Retry while the store is down. Return the answers, or an error for which the request is at fault."""
        pause_s = RETRY_S_MIN
        began_ms = self._unix_ms()
        faults_count = 0  # consecutive timeouts in a store that works
        while True:
            try:
                answers = await self._ask_once(request, rows)
            except OSError as problem:
                can_split = len(rows) > 1
                if isinstance(problem, RowLocked) and can_split:
                    self._on_success()
                    return problem
                self._on_failure(problem, began_ms)
                if await self._is_at_fault(problem):
                    faults_count += 1
                else:
                    faults_count = 0
                # Several rows are split at the first fault. A single row would be given up, so it gets more tries.
                if (faults_count and can_split) or (faults_count > 1 and self._has_waited(GRACE_S)):
                    self._on_success()
                    return problem
                await asyncio.sleep(0 if faults_count == 1 else pause_s)
                pause_s = min(2 * pause_s, RETRY_S_MAX)
            except RevisionsWentBack:
                raise
            except Exception as error:
                return error
            else:
                self._on_success()
                return answers

    async def _is_at_fault(self, problem: OSError) -> bool:
        """Whether a request has timed out in a store that works. Quick failures are first retried without a probe."""
        if isinstance(problem, TimeoutError):
            if not self._has_waited(LATE_S):
                return False
            try:
                await self._ask_once(self._probe, [PROBE])
                return True
            except OSError:
                pass
            except Exception as error:  # a refusal is an answer too, as for a role that only reads
                self._log_refusal(repr(error))
                return True
        self._suspect_since_s = _now_s()
        return False

    async def _probe(self, keys: list[Key]) -> Sequence[bool | None]:
        """Test the store by committing a deletion, which it accepts from every node and even after a restore."""
        (found,) = await self._store.load(keys)
        return await self._store.save([Change(keys[0], f"probe {self._unix_ms()}", found.revision, 1, None)])

    def _has_waited(self, wait_s: float) -> bool:
        """Whether the open request has been under suspicion for ``wait_s``, or gets no such time at present."""
        return _now_s() >= self._suspect_since_s + wait_s or _now_s() < self._fail_fast_until_s

    def _give_up[R, T](self, request: Request[R, T], row: R, cause: str) -> StoreTimeout:
        """Return the error for a row that keeps timing out, and tell the breaker of it."""
        now_s = _now_s()
        sort, key = _subject(request, row)
        self._fail_fast_until_s = now_s + FAIL_FAST_S
        self._breaker.on_timeout((sort, key), cause, now_s - self._suspect_since_s, now_s)
        if self._logged.allows(cause, self._unix_ms()):
            server = f" for {key.kind} {key.name!r}" if isinstance(key, Key) else ""
            log.error("%r serves other requests, so %s()%s is given up: %s", self._store, sort, server, cause)
        return StoreTimeout(repr(self._store), cause)

    def _on_failure(self, problem: OSError, began_ms: int) -> None:
        if not self._is_outage_logged and self._outages.allows("", self._unix_ms()):
            self._is_outage_logged = True
            log.warning("%r fails, and is retried until it works; changes wait: %s", self._store, problem)
        self._failure = f"{self._store!r} has failed since {_clock(began_ms)}: {_text_of(problem)}."
        self._on_problem(self._failure)

    def _on_success(self) -> None:
        if self._is_outage_logged:
            log.warning("%r works again", self._store)
        self._failure = ""
        self._is_outage_logged = False

    async def _refusal_of_all(self) -> str | None:
        """Return why the whole store is unusable, such as a corrupted file; None if it only refuses single rows."""
        try:
            await self._store.identity()
        except (OSError, TimeoutError):
            return None  # unreachable: the parts are retried until it is back
        except Exception as error:
            self._log_refusal(repr(error))
            refusal = str(error) if isinstance(error, ConfigError) else f"{self._store!r} cannot be used: {error!r}"
            self._failure = f"{refusal.rstrip('.')}."
            self._is_outage_logged = True
            return refusal
        return None

    def _log_refusal(self, problem: str) -> None:
        if self._logged.allows(problem, self._unix_ms()):
            log.error("%r refuses a request: %s", self._store, problem)

    async def _ask_once[R, T](self, request: Request[R, T], rows: list[R]) -> list[T | Exception]:
        self._asked_ms = self._unix_ms()
        self._late_count = 0
        try:
            answers: list[T | Exception] = [*await request(rows)]
        finally:
            self._asked_ms = None
        if len(answers) != len(rows):
            raise ConfigError(f"{self._store!r} has a mistake: it gives {len(answers)} answers for {len(rows)} rows")
        return answers

    def _on_timer(self) -> None:
        """Called every LATE_S while a request has no answer."""
        self._timer = asyncio.get_running_loop().call_later(LATE_S, self._on_timer)
        self._is_late = True
        self._late_count += 1
        self._on_late(True)
        if self._asked_ms is not None:
            if self._late_count == round(SLOW_S / LATE_S):
                log.warning(SLOW, self._store, SLOW_S)
            self._on_problem(self._failure or self._describe_silence(self._asked_ms))


async def _gather(reads: list[tuple[Request[Any, Any], list[Any]]]) -> list[object]:
    return [*await asyncio.gather(*(request(rows) for request, rows in reads), return_exceptions=True)]


def key_of(row: object) -> Hashable:
    """Return the key of the server that a row of a request is about, if any."""
    return row if isinstance(row, Key) else getattr(row, "key", None)


def _subject[R, T](request: Request[R, T], row: R) -> tuple[str, Hashable]:
    """Return the sort of a request, and the key of one of its rows."""
    return getattr(request, "__name__", "request"), key_of(row)


def _text_of(problem: Exception) -> str:
    return str(problem).rstrip(".?") or type(problem).__name__


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def _clock(unix_ms: int) -> str:
    return time.strftime("%H:%M:%S UTC", time.gmtime(unix_ms / 1000))


class RequestBreaker:
    """Circuit breaker for the servers whose requests keep timing out in a store that works.

    All servers of a node wait while such a request is tried. When a server's request times out twice in a row, its
    requests of that sort fail at once for PAUSE_FACTOR times as long as the node has waited. Callers that retry in a
    loop therefore take about a fifth of the node's time with the store.

    A *subject* is the name of a request together with the key of a server. The breaker is false while it knows of no
    timeout.
    """

    def __init__(self) -> None:
        self._timeouts: dict[Hashable, tuple[float, str]] = {}  # the end of its pause, and the cause; the oldest first

    def __bool__(self) -> bool:
        return bool(self._timeouts)

    def refusal(self, subject: Hashable, now_s: float) -> str | None:
        """Return why a request is not to be sent now; None if it is."""
        until_s, cause = self._timeouts.get(subject, (now_s, ""))
        if now_s < until_s:
            return f"the last ones of its server failed ({cause}), so none is sent for another {until_s - now_s:.1f} s"
        if now_s > until_s + MEMORY_S:
            del self._timeouts[subject]
        return None

    def on_timeout(self, subject: Hashable, cause: str, took_s: float, now_s: float) -> None:
        """Record a timeout that took ``took_s``. The first one of a subject starts no pause."""
        is_repeated = self._timeouts.pop(subject, None) is not None
        self._timeouts[subject] = (now_s + PAUSE_FACTOR * took_s if is_repeated else now_s, cause)
        if len(self._timeouts) > SUBJECTS_MAX:
            del self._timeouts[next(iter(self._timeouts))]

    def on_answer(self, subject: Hashable) -> None:
        self._timeouts.pop(subject, None)

    def expire(self, now_s: float) -> None:
        """Forget the oldest timeout if it is old enough, so that the requests of a healthy node skip the breaker."""
        self.refusal(next(iter(self._timeouts), None), now_s)


class CatalogLease(Protocol):
    """The time until which a node may commit without reading again which indexes the store has.

    After ``until_s`` the node must call ``renew`` before it sends or acknowledges a commit. ``expire`` ends the lease.
    """

    until_s: float

    async def renew(self) -> None: ...

    def expire(self) -> None: ...


class ChangeBatch:
    """The changes of one request, through all of its retries. ``states`` has the server of each change.

    ``save`` and ``check`` are requests for ``StoreRequests``, which may pass them any part of ``changes``. They add two
    rules to those of the store:

    - A refusal proves that a change is not saved only if it answers the first try. After any other try, an earlier one
      may have been committed, and another instance may have built on it.
    - A store accepts any writer for a key without a row, and it removes old tombstones. An instance that the store has
      not confirmed for UNCONFIRMED_S may have missed its own tombstone, so it is refused if its row is gone.
    """

    __slots__ = ("_lease", "_now_s", "_store", "changes", "has_failed", "has_lost_answer", "states")

    def __init__(
        self,
        store: Store,
        lease: CatalogLease,
        now_s: Callable[[], float],
        states: list[CommitTracker],
        changes: list[Change],
    ) -> None:
        self._store = store
        self._lease = lease
        self._now_s = now_s
        self.states = states
        self.changes = changes
        self.has_failed = False  # a try to save has raised
        self.has_lost_answer = False  # a try has timed out, lost its connection, or was interrupted

    def part(self, position: int, after: ChangeBatch | None) -> ChangeBatch:
        """Return a batch for further tries to save one change: ``after`` with that change added, or a new one."""
        part = after or ChangeBatch(self._store, self._lease, self._now_s, [], [])
        part.states.append(self.states[position])
        part.changes.append(self.changes[position])
        part.has_failed |= self.has_failed
        part.has_lost_answer |= self.has_lost_answer
        return part

    async def save(self, changes: list[Change]) -> list[bool | RowLocked | None]:
        """Save the changes, and return for each whether the store has accepted it.

        None is the answer to a refused change that an earlier try may have saved. RowLocked is returned as the answer
        to a single change, and is raised for several.
        """
        suspects = self._unconfirmed(changes)
        probed = await self._store.check(_probes(suspects)) if suspects else ()
        forgotten = _missing(suspects, probed)
        sent = [change for change in changes if change.writer not in forgotten] if forgotten else changes
        answers = [*await self._save(sent)] if sent else []
        if forgotten:
            of_sent = iter(answers)
            answers = [False if change.writer in forgotten else next(of_sent) for change in changes]
        if self.has_failed:
            return [answer or None for answer in answers]
        return answers

    async def check(self, changes: list[Change]) -> list[bool | None]:
        """Return for each change whether the store would accept it. Nothing is saved, so no answer is None."""
        suspects = self._unconfirmed(changes)
        answers = await self._store.check(changes + _probes(suspects))
        forgotten = _missing(suspects, answers[len(changes) :])
        asked = zip(changes, answers, strict=False)
        return [bool(answer) and change.writer not in forgotten for change, answer in asked]

    async def _save(self, changes: list[Change]) -> Sequence[bool | RowLocked | None]:
        """Save under a valid lease, and record whether a failed try may have been committed."""
        if self._now_s() > self._lease.until_s:
            await self._lease.renew()
        answers = None
        try:
            answers = await self._store.save(changes)
            if self._now_s() > self._lease.until_s:
                await self._lease.renew()
            return answers
        except RevisionsWentBack:
            raise
        except BaseException as error:
            if answers is not None:  # the changes are saved, but the lease could not be renewed
                self.has_lost_answer = True
            elif isinstance(error, RowLocked) and len(changes) == 1:
                return [error]
            self.has_failed = True
            was_interrupted = not isinstance(error, Exception)
            self.has_lost_answer |= was_interrupted or isinstance(error, OSError | TimeoutError)
            raise

    def _unconfirmed(self, changes: list[Change]) -> list[Change]:
        """Return the changes of the instances that may have missed their tombstone."""
        age_s = getattr(self._store, "unconfirmed_s", UNCONFIRMED_S)
        writers = {self.changes[position].writer for position in find_unconfirmed(self.states, self._now_s() - age_s)}
        return [change for change in changes if change.writer in writers] if writers else []


def _probes(changes: list[Change]) -> list[Change]:
    """Return changes that a store would accept only if their row is missing."""
    return [Change(key, NOBODY, NO_REVISION, version, state) for key, _, _, version, state, _ in changes]


def _missing(changes: list[Change], answers_to_probes: Sequence[bool | None]) -> set[str]:
    """Return the writers whose rows are gone, which their accepted probes show."""
    return {change.writer for change, is_accepted in zip(changes, answers_to_probes, strict=True) if is_accepted}


class LockedChanges:
    """The changes whose row another transaction has locked. Their servers wait, and all other servers commit.

        a change meets a lock ──> it is kept ──after a pause──> sent again, unchanged ──> committed, or kept again

    Whatever must follow a kept change is deferred with it: the later changes, checks, loads and queries of its key.
    The object is false while it keeps no change. ``wake`` tells the state writer that a retry is due.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self.is_due = False
        self._wake = wake
        self._batches: dict[Hashable, ChangeBatch] = {}  # by key; the next to be retried is the first
        self._deferred: dict[Hashable, list[Callable[[], object]]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def __bool__(self) -> bool:
        return bool(self._batches)

    def __contains__(self, key: Hashable) -> bool:
        return key in self._batches

    def states(self) -> list[CommitTracker]:
        return [state for batch in self._batches.values() for state in batch.states]

    def keep(self, batch: ChangeBatch, position: int) -> None:
        """Keep one change of ``batch`` for a later try. Two servers of a node may have the same key."""
        key = batch.changes[position].key
        self._batches[key] = batch.part(position, self._batches.get(key))
        self.is_due = False
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOCKED_RETRY_S, self._on_timer)

    def defers(self, key: Hashable, ask_again: Callable[[], object]) -> bool:
        """Return whether a change of ``key`` is kept. If so, ``ask_again`` is called before its next try."""
        if key in self._batches:
            self._deferred.setdefault(key, []).append(ask_again)
        return key in self._batches

    def take_due(self) -> Iterator[ChangeBatch]:
        """Remove and yield the kept changes for a retry, until a call of ``keep`` shows that a row is still locked."""
        while self.is_due and self._batches:
            yield self._take(next(iter(self._batches)))
        self.is_due = False

    def take_all(self) -> list[CommitTracker]:
        """Give up all changes, and return their servers."""
        return [state for key in list(self._batches) for state in self._take(key).states]

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _take(self, key: Hashable) -> ChangeBatch:
        for ask_again in self._deferred.pop(key, ()):
            ask_again()
        return self._batches.pop(key)

    def _on_timer(self) -> None:
        self._timer = None
        self.is_due = True
        self._wake()
