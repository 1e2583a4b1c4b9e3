"""Waker: starts the sleeping workers of one kind for their alarms, letters and jobs, and tells them of new letters.

A *letter* is a stored message. A *hint* tells a worker to read its inbox. It is a name and a time, and may be lost
or repeated: a periodic *scan* of the store finds all that is due. The keys in ``start=`` of the ``Workers`` are due at
every scan. Where its order is certain, a letter goes along with its first hint to a worker that runs: see
mail/inbox.py.

    a hint ──> is not due yet ──> a timer, or the scan
       ├──> the worker runs here ──> it reads its inbox; when it exits, that is checked once more
       ├──> it or its shard runs on another node ──> that node's waker, in one message for each turn of the event loop
       ├──> it sleeps ──> it is started; on this node its first letters are read together with its state
       └──> this node cannot start it ──> a peer that can

Each node has a ``Waker`` for each kind that it runs or sends letters to. Its parts are ``StartBackoff``, for workers
that fail to start; ``HintRelay``, which finds that peer; and ``InboxScan``, which finds the inboxes with due letters,
and refuses letters to those that are full.

Two processes drive the waker while its ``Workers`` run on this node: see due_scan.py.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from zmqcluster.core import at_end, current_scheduler, hash64
from zmqcluster.durable.commit.committer import FirstPage
from zmqcluster.durable.jobs.pool import node_jobs
from zmqcluster.durable.mail.inbox import AT_EXIT, CONFIRMED_S, PAGE_LETTERS_MAX, CarriedLetter, Inbox, MailHint
from zmqcluster.durable.state.peer_requests import ask_hosts
from zmqcluster.durable.state.state_writer import StateWriter, awake_servers, current_writer
from zmqcluster.durable.workers.send_queue import MAYBE_DONE, NOT_DONE, PAUSES_S
from zmqcluster.durable.workers.starter import WorkerStarter
from zmqcluster.errors import InboxFull, NoQuorum, Overloaded, StartFailed, UsageError
from zmqcluster.ids import Pid
from zmqcluster.runtime.backoff import BACKOFF_MS_MAX, backoff_ms
from zmqcluster.runtime.current_node import is_connected, node
from zmqcluster.runtime.lifecycle.first_process import is_stopping
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import register, send
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.row_store import InboxRange, Letter, Page, RowChange, RowStore
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

log = logging.getLogger("zmqcluster.cluster")

WAKERS: NodeKey[dict[str, Waker]] = NodeKey("workers.wakers")  # by kind
HINTS_MAX = 100_000  # hints that wait for the next turn, or for a start; further ones are left to the scan
HINTS_AT_ONCE = 1_000  # in one turn of the event loop
TIMERS_MAX = 10_000
TIMER_S_MAX = 60.0  # a letter with a longer delay is left to the scan
DETOUR_PAUSE_S = 0.01  # before a hint follows a worker that has left: the registries of two nodes may disagree
ROOM_PAUSE_S = 0.005
NO_HINT = -1  # in place of the time of a hint: the worker is started for its agenda
NOT_STARTED = "Workers of %r: alarms ring late and letters wait in the store, because %r does not start: %s"

FAILING_MAX = 100_000  # further workers are tried at each scan

PREFIX = "zmqcluster.bell:"  # of the name of a WakerServer: part of the wire format
ANSWER_S_MAX = 1.0

INBOX_MAX = 100_000  # letters that are due
SCANS_PER_INBOX = 10  # while a node sends INBOX_MAX letters
STALE_S = 10.0  # a send starts a scan if the last one is older
REPEAT_S = 1.0  # interval of scans while an inbox is full, or the store is unreachable


def waker_of(kind: str) -> Waker:
    """Return this node's waker for a kind, whether or not the node runs its workers."""
    node_local = current_scheduler().node_local
    try:
        return node_local[WAKERS][kind]
    except KeyError:
        return node_local.setdefault(WAKERS, {}).setdefault(kind, Waker(kind))


def on_mail(changes: list[RowChange]) -> None:
    """Send the hints for the letters of one transaction. See ``Committer.subscribe_to_mail``."""
    writer = current_writer()
    waker = None
    carried: dict[Key, list[Letter]] = {}
    for change in changes:
        replaced = change.rows.consumed and set(change.rows.consumed)  # the receiver knows of these letters
        for letter in change.rows.sent:
            to, letter_id, sender, due_ms, _ = letter
            if waker is None or waker.kind != to.kind:
                waker = waker_of(to.kind)
            if due_ms is None:
                waker.parked_count += 1
            elif letter_id not in replaced:
                waker.sent_count += 1
                inbox = waker.open_inbox(to.name)
                if type(letter) is CarriedLetter:
                    writer.on_handoff()
                    carried.setdefault(to, []).append(letter)
                elif inbox is None:
                    waker.hint(to.name, due_ms)
                elif due_ms:
                    inbox.on_delayed()
                    waker.hint(to.name, due_ms)
                elif sender == change.key and _began_s(writer, change) < inbox.complete_s:
                    carried.setdefault(to, []).append(letter)
                else:
                    inbox.on_letter()
    for to, letters in carried.items():  # last, so that they pass no other letter of this transaction
        waker_of(to.kind).carry(to.name, letters)


def _began_s(writer: StateWriter, change: RowChange) -> float:
    """Return a time from which on this node has committed all letters of the server that has made a change."""
    state = writer.instance_of(change.key)
    rows = None if state is None else state.rows
    return math.inf if rows is None or rows.instance_name != change.writer else rows.began_s


class NodeWakers:
    """The wakers of all kinds on the running node, for the code that commits letters. It implements ``Wakers``."""

    def admit(self, to: Key) -> None:
        waker_of(to.kind).inboxes.admit(to.name)

    on_mail = staticmethod(on_mail)

    def on_inserted(self, letter: Letter) -> None:
        waker = waker_of(letter.to.kind)
        waker.sent_count += 1
        waker.hint(letter.to.name, letter.due_ms or 0)


class Waker:
    """The waker of one node for one kind.

    Attributes:
        starter: None unless the ``Workers`` run on this node.
        sent_count, parked_count: letters to this kind whose sending, or parking, this node has committed.
    """

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.starter: WorkerStarter | None = None
        self._starts_max = 0
        self._due_count = 0
        self._servers = awake_servers(kind)
        self.sent_count = 0
        self.parked_count = 0
        self.inboxes = InboxScan(kind, self._on_inboxes)
        self._scheduler = current_scheduler()
        self._relay = HintRelay(kind)
        self._hints: dict[str, int] = {}  # by name, the latest time: a node whose clock is behind waits for it
        self._timers: set[tuple[str, int]] = set()
        self._unstarted: dict[str, int] = {}  # hints that wait for their turn to start
        self._starting: dict[str, int] = {}
        self._failed: set[str] = set()  # these workers are not started again before the next scan
        self._is_overloaded = False  # whether one of those starts has failed with Overloaded
        self._backoff = StartBackoff(self._scheduler.loop.time)
        self._passed: set[str] = set()  # the workers left to another member since the last periodic scan
        self._passed_before: set[str] = set()
        self._with_letters: frozenset[str] | None = None  # at the last scan; None if a node has come or gone since

    @property
    def has_workers(self) -> bool:
        """Whether ``Workers`` of this kind run on this node, or ever did."""
        return self._servers.has_workers

    def on_workers_started(self) -> None:
        self._servers.on_workers_started()

    def attach(self, starter: WorkerStarter, starts_max: int) -> None:
        """Let this waker start workers, at most ``starts_max`` at a time: their ``Workers`` run on this node."""
        self.starter = starter
        self._starts_max = starts_max

    def detach(self) -> None:
        """Stop starting workers: their ``Workers`` have stopped on this node."""
        self.starter = None

    @property
    def _has_ended(self) -> bool:
        """Whether the node has stopped. It ends its processes first, and leaves the cluster later."""
        return self._scheduler.has_left or not self._scheduler.process_count

    # --- the scan

    def begin_scan(self, *, is_periodic: bool) -> None:
        """Scan the inboxes, and try again to start the workers that have failed to."""
        if is_periodic:
            self._passed_before = self._passed
            self._passed = set()
            self._backoff.prune(self._servers.find)
        else:  # a worker may now be placed on another node, with another release
            self._backoff.clear()
            self._with_letters = None
        self._failed = set()
        self._is_overloaded = False
        self.inboxes.start()
        if self.starter is not None and self.starter.start_keys and node().store is not None:
            self._start_listed(self.starter.start_keys)

    def _start_listed(self, keys: tuple[str, ...]) -> None:
        """Start the workers of ``start=`` that belong here, or have no node.

        Each node asks for a key that has no node, because the release of the others may not list it.
        """
        for name in filter(self._backoff.allows, keys):
            home, pid = self._whereis(name)
            if pid is None and home in (None, self._scheduler.node):
                self._queue_start(name, NO_HINT)
        self._start_next()

    def ownership(self) -> Callable[[str], bool]:
        """Return the test of whether this node is to wake a key that a scan has found.

        A key belongs to the node of its worker or shard. One without a node belongs to a member that is chosen by
        rendezvous hashing, and to all members if the next scan finds it again: the chosen one may not reach the store.
        """
        me = self._scheduler.node
        peers = None
        if self.starter is not None and not is_stopping():
            with suppress(UsageError):  # the supervisor restarts
                peers = list(filter(is_connected, self.starter.supervisor.members()))

        def is_own(name: str) -> bool:
            if peers is None:
                return False
            home = self._whereis(name)[0]
            if home == me or home in peers:
                return home == me
            chosen = max([me, *peers], key=lambda each: hash64(f"{each} {name}".encode())) if peers else me
            if chosen == me or name in self._passed_before:
                return True
            if len(self._passed) < HINTS_MAX:
                self._passed.add(name)
            return False

        return is_own

    def _on_inboxes(self, names: list[str]) -> None:
        """Hint this node's share of the workers in whose inboxes a scan has found due letters."""
        self._failed.clear()  # the scan may have waited out an outage
        found = frozenset(names)
        self._servers.note_old_letters(found if self._with_letters is None else found & self._with_letters)
        self._with_letters = found
        # A backlog is found again by each scan. Those that wait for their start have a hint already.
        names = [name for name in names if self._unstarted.get(name, self._starting.get(name, NO_HINT)) == NO_HINT]
        for name in filter(self.ownership(), names) if names else ():
            self.hint(name)

    # --- hints

    def open_inbox(self, name: str) -> Inbox | None:
        """Return the inbox of a worker of this node, if it takes hints without a message."""
        state = self._servers.find(name)
        inbox = None if state is None else state.find(Inbox)
        return inbox if inbox is not None and inbox.is_open else None

    def hint(self, name: str, due_ms: int = 0) -> None:
        """Have the worker read its inbox at ``due_ms``, which is a Unix time."""
        delay_ms = due_ms - wall_clock().unix_ms() if due_ms else 0
        if delay_ms > 0:
            if delay_ms <= TIMER_S_MAX * 1000 and len(self._timers) < TIMERS_MAX and (name, due_ms) not in self._timers:
                self._timers.add((name, due_ms))
                loop = self._scheduler.loop
                context = self._scheduler.context
                loop.call_later((delay_ms + 1) / 1000, self._on_timer, name, due_ms, context=context)
            return
        if not self._hints:
            self._scheduler.loop.call_soon(self._deliver, context=self._scheduler.context)
        _add(self._hints, name, due_ms)

    def carry(self, name: str, letters: list[Letter]) -> None:
        """Hint a worker at letters that were just committed, and pass them along if it runs."""
        if name in self._hints:  # they must not pass the letters of that hint
            return
        # A graceful stop waits for a moment without work, which endless letters leave only while they are read.
        if self.starter is not None and node_jobs().drain.is_closed(self.kind):
            self.hint(name)
            return
        inbox = self.open_inbox(name)
        if inbox is not None:
            inbox.on_carried(letters)
            return
        home, _ = self._whereis(name)
        links = node().links
        if home is None or links is None or home not in links.up or len(letters) > HINTS_AT_ONCE:
            self.hint(name)
        else:
            fields = [(letter.id, *letter.sender, letter.body) for letter in letters]
            self._scheduler.offer_internal((PREFIX + self.kind, home), (name, fields))  # else the scan finds them

    def on_carried(self, name: str, fields: list[tuple[bytes, str, str, bytes]]) -> None:
        """Take a hint with letters from another node."""
        inbox = self.open_inbox(name)
        if inbox is None or name in self._hints:
            self.on_forwarded({name: 0})
        else:
            to = Key(self.kind, name)
            inbox.on_carried([Letter(to, letter_id, Key(kind, key), 0, body) for letter_id, kind, key, body in fields])

    def on_forwarded(self, hints: dict[str, int]) -> None:
        """Take the hints of another node, according to whose registry these workers or their shards run here."""
        for name, due_ms in hints.items():
            if self._whereis(name)[0] == self._scheduler.node:
                self.hint(name, due_ms)
            else:
                self._follow(name, due_ms)

    def _on_timer(self, name: str, due_ms: int) -> None:
        self._timers.discard((name, due_ms))
        if not self._has_ended:
            self.hint(name, due_ms)

    def _follow(self, name: str, due_ms: int) -> None:
        """Repeat a hint after a short pause, by which the registry should know where its worker has gone."""
        loop = self._scheduler.loop
        context = self._scheduler.context
        loop.call_later(DETOUR_PAUSE_S, self._on_timer, name, due_ms, context=context)

    # --- their delivery

    def _deliver(self) -> None:
        """Pass each collected hint to its worker or that worker's node, or start the worker."""
        if self._has_ended:
            return
        hints = list(self._hints.items())
        self._hints = dict[str, int]()
        for name, due_ms in hints[HINTS_AT_ONCE:]:
            self.hint(name, due_ms)
        forwarded: dict[str, dict[str, int]] = {}
        for name, due_ms in hints[:HINTS_AT_ONCE]:
            inbox = self.open_inbox(name)
            if inbox is not None:
                inbox.on_hint()
                continue
            home, pid = self._whereis(name)
            if home is not None and home != self._scheduler.node:
                if is_connected(home):
                    forwarded.setdefault(home, {})[name] = due_ms
            elif pid is not None:
                self._send_hint(name, pid)
            elif self.starter is None or is_stopping():
                if home is None:  # else the next node of its shard scans
                    _add(self._relay.hints, name, due_ms)
            else:
                self._queue_start(name, due_ms)
        for peer, part in forwarded.items():
            self._scheduler.offer_internal((PREFIX + self.kind, peer), part)  # else the scan there finds the mail
        self._relay.start()
        self._start_next()

    def _whereis(self, name: str) -> tuple[str | None, Pid | None]:
        """Return the node of a worker or of its shard, and the worker if this node knows it."""
        if self.starter is None:
            return None, None
        layout = self.starter.layout
        try:
            pid = layout.find(name)
            return layout.node_of(name) if pid is None else pid.node, pid
        except UsageError:  # the registry restarts
            return None, None

    def _send_hint(self, name: str, pid: Pid) -> None:
        """Send a hint as a message, to a worker that has had none yet, or that starts or stops."""
        if at_end(pid, AT_EXIT, partial(self._on_exit, name)):
            send(pid, MailHint())
        else:
            self._follow(name, 0)

    def _on_exit(self, name: str, _: Pid) -> None:
        """Check the inbox of a hinted worker that has ended: it may have slept, moved or crashed with letters left."""
        if self._has_ended:
            return
        writer = current_writer()
        wanted = InboxRange(Key(self.kind, name), writer.clock.unix_ms(), 1)
        first = writer.queries.ask(writer.row_store.read_mail, wanted)
        first.add_done_callback(partial(self._on_inbox_checked, name), context=self._scheduler.context)

    def _on_inbox_checked(self, name: str, first: asyncio.Future[Page[Letter]]) -> None:
        if first.exception() is None and first.result().items:  # the state writer has logged an error
            self._follow(name, 0)

    # --- starts

    async def start(self, name: str) -> bool:
        """Have a worker started; after each batch, wait for its turn. Return False if the node is overloaded."""
        if self._backoff.allows(name):
            self._queue_start(name, NO_HINT)
        self._start_next()
        self._due_count += 1
        while not self._due_count % self._starts_max and name in self._unstarted:  # hints may keep the queue full
            await asyncio.sleep(ROOM_PAUSE_S)
        return not self._is_overloaded

    def _queue_start(self, name: str, due_ms: int) -> None:
        if name not in self._failed:
            _add(self._starting if name in self._starting else self._unstarted, name, due_ms)

    def _start_next(self) -> None:
        while self._unstarted and len(self._starting) < self._starts_max:
            name = next(iter(self._unstarted))
            self._starting[name] = self._unstarted.pop(name)
            self._scheduler.spawn(self._start(name))

    async def _start(self, name: str) -> None:
        """Start one worker in a process of its own, record a failure, and pass on the hints that it has missed."""
        due_ms = self._starting[name]
        self._starting[name] = NO_HINT  # from now on it has the hints that its first page may not cover
        first = None
        try:
            if due_ms == NO_HINT:
                problem = await self._try_to_start(name, is_hinted=False)
            else:
                with current_writer().reading_first_page(Key(self.kind, name), PAGE_LETTERS_MAX) as first:
                    problem = await self._try_to_start(name, is_hinted=True)
        except Exception as error:
            problem = error
        if problem is None:
            self._backoff.on_started(name)
        elif self.starter is not None and not is_stopping():
            if isinstance(problem, StartFailed):
                self._backoff.on_failed(name)
            self._failed.add(name)
            self._is_overloaded |= isinstance(problem, Overloaded)
            if current_writer().may_log((self.kind, NOT_STARTED)):
                log.warning(NOT_STARTED, self.kind, name, problem)
        if first is not None and self._hand_over(name, first):
            due_ms = NO_HINT
        due_ms = max(due_ms, self._starting.pop(name))
        if due_ms != NO_HINT:
            self.hint(name, due_ms)
        self._start_next()

    def _hand_over(self, name: str, first: FirstPage) -> bool:
        """Give a worker the letters that were read with its state. Return False if it must read them itself."""
        state = self._servers.find(name)
        if first.page is None or state is None or state.find(Inbox) is not None:  # it may have handled these
            return False
        is_recent = self._scheduler.loop.time() - first.asked_s <= CONFIRMED_S  # else ``init`` or the store was slow
        if not is_recent or not at_end(state.pid, AT_EXIT, partial(self._on_exit, name)):
            return False
        state.feature(Inbox).set_result(first.page)
        return True

    async def _try_to_start(self, name: str, *, is_hinted: bool) -> object:
        """Start a worker, with retries. Return why that has failed, or None.

        A start that waits for the store times out, and is repeated.
        """
        problem: object = "it exits at once"
        for pause_s in PAUSES_S:
            if pause_s:
                await asyncio.sleep(pause_s)
            if self.starter is None or is_stopping():
                return None
            try:
                await self.starter.start(name)
                if not is_hinted and self._starting[name] == NO_HINT:
                    return None  # its alarm may have ended it already
            except Overloaded:
                raise
            except (*NOT_DONE, *MAYBE_DONE, NoQuorum) as error:
                problem = error
            home, pid = self._whereis(name)
            if pid is not None or home not in (None, self._scheduler.node):
                return None
        return problem


def _add(hints: dict[str, int], name: str, due_ms: int) -> None:
    """Add a hint unless there are too many. Of two hints for one worker, the later time counts."""
    if len(hints) < HINTS_MAX or name in hints:
        hints[name] = max(due_ms, hints.get(name, NO_HINT))


class StartBackoff:
    """Backoff of the scans for workers that fail to start, as when ``init`` raises. ``now_s`` is a monotonic clock.

    Such a worker commits nothing, so each node counts in its memory. Calls and letters have no backoff: an inbox that
    stays full refuses its senders.
    """

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._failures: dict[str, tuple[int, float]] = {}  # by key: their number, and the end of the pause

    def allows(self, key: str) -> bool:
        return key not in self._failures or self._failures[key][1] <= self._now_s()

    def on_failed(self, key: str) -> None:
        if key in self._failures or len(self._failures) < FAILING_MAX:
            count = self._failures.get(key, (0, 0.0))[0] + 1
            self._failures[key] = count, self._now_s() + backoff_ms(count) / 1000

    def on_started(self, key: str) -> None:
        self._failures.pop(key, None)

    def prune(self, is_running: Callable[[str], object]) -> None:
        """Drop the workers that a call has started, and those that are no longer tried."""
        oldest_s = self._now_s() - BACKOFF_MS_MAX / 1000
        self._failures = {
            key: failure for key, failure in self._failures.items() if failure[1] > oldest_s and not is_running(key)
        }

    def clear(self) -> None:
        self._failures.clear()


class HintRelay:
    """Hands the hints of a node that cannot start the workers of a kind to one peer that can.

    The node does not know which peers run them, so it asks one after another, and stays with the first that accepts.
    ``hints`` wait for the next request; the caller adds to them, and calls ``start``.
    """

    def __init__(self, kind: str) -> None:
        self.hints: dict[str, int] = {}
        self._kind = kind
        self._peer = ""  # the peer that has accepted the last request
        self._is_running = False

    def start(self) -> None:
        if self.hints and not self._is_running:
            self._is_running = True
            current_scheduler().spawn(self._run())

    async def _run(self) -> None:
        register(f"zmqcluster.relay:{self._kind}")
        try:
            while self.hints:
                hints = self.hints
                self.hints = {}
                peers = node().nodes("connected")  # if none accepts, the hints are left to the scan
                self._peer, _ = await ask_hosts(PREFIX + self._kind, peers, self._peer, hints, ANSWER_S_MAX)
        finally:
            self._is_running = False


class InboxScan:
    """Scan of the inboxes of one kind: one query that makes up for lost hints, and finds the inboxes that are full.

    It is part of each periodic scan. A node that sends letters also starts it, even without the workers, so an inbox
    exceeds its bound by about INBOX_MAX / SCANS_PER_INBOX letters for each sending node. Only due letters count.

    ``on_scanned`` gets the names that have due letters; ``waiting_count`` is the number of these letters.
    """

    def __init__(self, kind: str, on_scanned: Callable[[list[str]], None]) -> None:
        self.waiting_count = 0
        self._kind = kind
        self._on_scanned = on_scanned
        self._scheduler = current_scheduler()
        self._full: frozenset[str] = frozenset()
        self._started_s = -math.inf
        self._admitted_count = 0  # the letters that were admitted since then
        self._is_wanted = False
        self._is_running = False
        self._has_failed = False

    def admit(self, name: str) -> None:
        """Count a letter that is about to be sent. Raises InboxFull."""
        if name in self._full:
            report_overload(self._scheduler, "inbox_full", self._kind)
            raise InboxFull(self._kind, name, INBOX_MAX)
        self._admitted_count += 1
        is_stale = self._scheduler.loop.time() - self._started_s > STALE_S
        if is_stale or self._admitted_count * SCANS_PER_INBOX >= INBOX_MAX:
            self.start()

    def start(self) -> None:
        """Scan now, or after the scan that is running."""
        self._started_s = self._scheduler.loop.time()
        self._admitted_count = 0
        self._is_wanted = True
        if not self._is_running and node().store is not None and current_writer().stages.may_have_rows:
            self._is_running = True
            self._scheduler.spawn(self._run(current_writer().row_store))

    async def _run(self, store: RowStore) -> None:
        register(f"zmqcluster.inbox_scan:{self._kind}")
        try:
            while self._is_wanted:
                self._is_wanted = False
                if not await self._scan(store) or self._full:
                    self._is_wanted = True
                    await asyncio.sleep(REPEAT_S)
        finally:
            self._is_running = False

    async def _scan(self, store: RowStore) -> bool:
        """Run the query once. Return False if the store is unreachable, which others report."""
        writer = current_writer()
        try:
            if not await writer.stages.has_rows():
                return True
            counts = {name: count async for name, count in store.inboxes(self._kind, writer.clock.unix_ms())}
        except (OSError, TimeoutError):
            return False
        except Exception as problem:
            if not self._has_failed:
                log.warning("Workers of %r: letters may be handled late: %s", self._kind, problem)
            self._has_failed = True
            return True
        self._has_failed = False
        self.waiting_count = sum(counts.values())
        self._full = frozenset(name for name, count in counts.items() if count >= INBOX_MAX)
        self._on_scanned(list(counts))
        return True
