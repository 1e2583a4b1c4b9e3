"""StateWriter: what the durable servers of one node, and their features, need of that node.

Each node that uses a store has one state writer. It is the node's committer, so all changes, loads and queries go
through it. It also knows which durable servers are *awake*, which means that they run on this node now. A *kind* is the
name that a class has as ``durable=``, and ``AwakeServers`` holds the awake servers of one kind.

``StateWriter`` has no process. Its subclass in durable/assembly.py adds the process, and the node's background work.

The writer's ``StartGate`` delays the start of a server while a *sweep*, the background walk that deletes expired rows,
rewrites its stored state. Before the edit, the sweep asks each node to *hold* the key. Without that, a server could
load the state just before the edit. It would be stale from its start, and its first handler would run twice. The store
still refuses the change of such a server, so nothing is lost if a hold ends too early.

The gate also keeps ``forget`` apart from the *job calls*, with which a limit or another job wakes a worker. Such a call
finds its job in the store, and then starts the worker, whose ``init`` could save a new state if the old one was deleted
in between. So ``forget`` first *announces* itself on each node, which waits for its job calls, and delays new ones.

A *worker* is a durable server that is started on demand. Only ``Workers``, a higher layer, know where one runs and how
to start it. So mail, jobs and ``forget`` reach them through the interfaces at the end of this file.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Container, Generator, Iterable
from contextlib import contextmanager
from typing import Any, Protocol

from zmqcluster.core import STATE_WRITER, UseEntry, UseOrder, count_dropped, current_scheduler, hide_from_collector
from zmqcluster.durable.commit.committer import Committer
from zmqcluster.durable.commit.store_queries import AnswerReceiver
from zmqcluster.durable.commit.store_requests import CatalogLease
from zmqcluster.durable.state.saved_state import SavedState
from zmqcluster.ids import Pid
from zmqcluster.otp.server.durability import start_state_writer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import wait_until
from zmqcluster.runtime.overload import report_overload
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import Letter, RowChange
from zmqcluster.stores.store import Key, Saved, Store
from zmqcluster.support.node_local import NodeKey
from zmqcluster.support.node_log import RateLimit

log = logging.getLogger("zmqcluster.durable")

LISTENER = "zmqcluster.store_problems"  # the name of the process that receives news from the writers of other nodes
CLIENT_LISTENER = "zmqcluster.store_news"  # the name of the process that receives the problems on a client
STORE_ADVICE = (
    "write zc.run(main, store='state.db'), pass --store state.db to the node command, or set ZMQCLUSTER_STORE. A store "
    "is the path of a SQLite file, which all nodes of a host share; 'postgresql://...'; 'copies', which is the memory "
    "of the nodes; or an object with the methods of zmqcluster.stores.store.Store"
)
CHECK_S = 5.0  # interval of revision checks: it bounds the staleness that a writer outside the cluster can cause
NOT_RESTARTED = "it has crashed, and was not restarted on this node"
END_S_MAX = 5.0  # longest time that ``forget`` waits for an instance to stop

AWAKE: NodeKey[dict[str, AwakeServers]] = NodeKey("durable.awake")  # by kind
PARTS = 64  # parts of the table of keys: one dict with 250,000 holds the loop for 20 ms when it grows
CHECKED_ON_USE_S = 5.0  # the same bound of staleness as that of the periodic check
COMPARED_AFTER_S = tuple(2.0**power for power in range(3, 26))  # idle times at which a sweep looks for changes

HOLD_S_MAX = 2.0  # unless the sweeping node is lost, a hold lasts for one commit
FORGET_S_MAX = 10.0  # from its announcement until a ``forget`` counts as failed
START_S_MAX = 300.0  # a server that has not begun by then has failed to start

KEPT_S = 5.0  # how long orphans wait for the restart: enough to load the state, and for a backoff

LOGGED: NodeKey[RateLimit] = NodeKey("durable.lost_casts")
STALE = (
    "%d broadcasts or plain messages to %s %r may be lost: they have reached a stale instance, whose changes the store "
    "has refused. The methods of a worker's handle are retried in that case"
)

NODE_WORKERS: NodeKey[NodeWorkers] = NodeKey("durable.node_workers")
# On a node that stops, for each kind whose ``Workers`` have no ``shutdown_s``: until when its handlers may run.
HANDLER_DEADLINES: NodeKey[dict[str, float]] = NodeKey("durable.handler_deadlines")

SENT_CASTS: NodeKey[SentCasts] = NodeKey("durable.sent_casts")


def current_writer() -> StateWriter:
    """Return the state writer of the running node. Its process starts with the first caller that needs it.

    Raises:
        ConfigError: the node has no store.
    """
    node_local = current_scheduler().node_local
    if STATE_WRITER in node_local:
        return node_local[STATE_WRITER]  # type: ignore[no-any-return]
    # Any feature may be the first to use the store, such as a query of an index on a node without workers. The node
    # must then run the background work of all features, which stand above this file, so otp/ loads them.
    writer: StateWriter = start_state_writer()
    return writer


class JobIndexEntries(Protocol):
    """The entries of one running server in the built-in index of jobs."""

    def on_change(self, state: SavedState, job_id: str | None = None) -> None:
        """Have the entries computed again when the running handler has returned. ``job_id``: no other has changed."""

    def on_waits_changed(self, state: SavedState, job: Any, signals: Collection[str]) -> None:
        """As ``on_change``, for a job that keeps its status, and must now be found by these signals too."""

    def on_rewritten(self, entries: dict[bytes, bytes]) -> None:
        """Note that the next commit replaces all entries with these."""


class HostedIndexes(CatalogLease, Protocol):
    """The indexes of the classes whose states this node may save: see ``NodeIndexes``.

    Attributes:
        classes: the DurableFields that were passed to ``host``.
        store: the node's store, or None if it cannot have indexes.
    """

    classes: set[Any]
    store: IndexStore | None

    def host(self, fields: Any) -> None:
        """Declare that this node may save states with this class from now on."""

    def store_for(self, place: str, *, is_open: bool = False) -> IndexStore:
        """Return the store, or raise a ConfigError that names the index ``place``."""
        ...

    def job_entries(self, state: SavedState) -> JobIndexEntries:
        """Return the entries of a server whose jobs have not changed since it was loaded."""
        ...

    def refresh(self) -> None:
        """Read again which indexes the store has."""


class Limits(Protocol):
    """What the features below limits know of them: see ``NodeLimits``.

    Every node has this object, because the store may hold permits of a limit that the program no longer declares.
    """

    def permits_of_job(self, state: SavedState, job: Any, attempt: Any) -> Any:
        """Return the permits of a job, for a handler of its server. Jobs define the type, ``JobPermits``."""

    def permits_of_attempt(self, attempt: Any, record: Any) -> Any:
        """Return the permits of an attempt, for its own process. Jobs define the type, ``Permits``."""

    def why_unusable(self, limit: str, kind: str) -> str:
        """Return why no grant of a limit could reach a job of this kind on this node; "" if one can."""
        ...

    async def check_forgettable(self, key: Key) -> None:
        """Raise UsageError if the key is that of a limit in use."""

    async def wake_stranded_jobs(self, kind: str, hosts: Callable[[], Iterable[str]]) -> None:
        """Wake the jobs of a kind that wait for a limit which no node runs any more."""


class StateWriter(Committer):
    """The committer of one node, together with the node's durable servers.

    Attributes:
        gate: loads the states of starting servers, unless a sweep is rewriting them.
        forgotten_s: when this node was last told of a ``forget``.
        refused: the stale servers that have not exited yet. A server that traps exits does so later.
        orphaned_casts: the casts that crashed servers have left for their restarts.
    """

    def __init__(self, store: Store, indexes: HostedIndexes, limits: Limits) -> None:
        super().__init__(store, indexes, self.awake, self._tell_problem)
        self.indexes = indexes
        self.limits = limits
        self.gate = StartGate(self)
        self.forgotten_s = -math.inf
        self.refused: dict[Key, SavedState] = {}
        self.orphaned_casts = Orphans[object](_report_orphaned_casts)
        self._kinds = current_scheduler().node_local.setdefault(AWAKE, {})

    # --- the awake servers

    def add(self, state: SavedState) -> None:
        """Count a server as awake, which includes it in the revision checks and the idle rounds."""
        kind = state.store_key.kind
        if state.fields not in self.indexes.classes:  # the class was dropped as unused during the server's ``init``
            self.indexes.host(state.fields)
        servers = self._kinds.get(kind) or awake_servers(kind)
        servers.add(state)
        self.gate.starting.pop(state.store_key, None)
        if self.gate.repeated:
            self.gate.repeated.discard(state.store_key)

    def remove(self, state: SavedState) -> None:
        """Stop counting a server as awake."""
        if state.is_awake:
            self._kinds[state.store_key.kind].remove(state)

    def awake(self) -> list[SavedState]:
        """Return all awake servers of this node."""
        return [state for servers in self._kinds.values() for state in servers.states()]

    def instance_of(self, key: Key) -> SavedState | None:
        """Return the server with this key, if it runs on this node."""
        servers = self._kinds.get(key.kind)
        return None if servers is None else servers.find(key.name)

    def count_work(self, kinds: Container[str] | None = None) -> int:
        """Return how many messages the servers of these kinds, or of all, have to handle or to save."""
        return sum(servers.count_work() for kind, servers in self._kinds.items() if kinds is None or kind in kinds)

    # --- stale servers

    async def end_if_stale(self, key: Key) -> None:
        """Check the revision of a server of this node now. If the server is stale, wait until it has stopped.

        A server that is still starting is checked when its ``init`` has returned.
        """
        self.forgotten_s = self.now_s()
        state = self.instance_of(key)
        if state is not None:
            state.on_deleting()  # its running handler may have asked for the deletion, so that call is not retried
            if not await state.is_current():
                scheduler = current_scheduler()
                await wait_until(lambda: not scheduler.is_alive(state.pid), END_S_MAX)
        self.gate.end_forget(key)

    def doubt(self) -> None:
        """Assume for a while that any server of this node may have a second instance elsewhere."""
        if self._staleness is not None:
            self._staleness.doubt()

    def on_duplicate_ended(self) -> None:
        """A duplicate instance on this node has committed its last change, so the surviving instance may be stale."""
        raise NotImplementedError

    # --- other nodes

    def check_stores(self) -> None:
        """Raise ConfigError if a connected node has another store, or a node that is too old may use this one."""
        raise NotImplementedError

    def _tell_problem(self, problem: str) -> None:
        """Report a problem of the store to the other nodes, whose callers wait for servers on this one."""
        self._tell_listeners((node().name, problem))
        for client in filter(node().is_client, node().nodes()):
            current_scheduler().offer_internal((CLIENT_LISTENER, client), (node().name, problem))

    def _tell_listeners(self, news: object) -> None:
        for peer in node().nodes():
            current_scheduler().offer_internal((LISTENER, peer), news)


def _report_orphaned_casts(key: Key, casts: list[object]) -> None:
    report_lost_casts(key.kind, key.name, len(casts), NOT_RESTARTED)


def awake_servers(kind: str) -> AwakeServers:
    """Return the servers of ``kind`` on this node."""
    kinds = current_scheduler().node_local.setdefault(AWAKE, {})
    if kind not in kinds:
        kinds[kind] = AwakeServers()
    return kinds[kind]


class AwakeServers(UseOrder):
    """The awake servers of one kind: by key, and in the order of their last messages.

    A server is here from the end of its ``init`` until it exits, or until the store refuses it. An idle server costs no
    processor time here, and the garbage collector sees none of these entries.

    The base class, in the core, keeps the order. A *cursor* is a place in it, from which a sweep continues.
    """

    def __init__(self) -> None:
        self.check_after_s = math.inf  # see ``count_shards``
        self._shards_count = 0
        self.has_workers = False  # whether ``Workers`` of the kind run on this node, or ever did
        self.classes: dict[Any, None] = {}  # DurableFields of the kind: several after ``sys.change_code``
        self._on_added: Callable[[], None] | None = None
        self.kept_awake: frozenset[str] = frozenset()  # the keys in ``start=`` of the ``Workers``
        self.with_old_letters: frozenset[str] | None = None  # keys; None before the first scan of the inboxes
        self.falling_asleep: dict[Pid, None] = {}
        self.evicted_count = 0  # the servers that ``max_awake`` has stopped
        self.with_garbage: dict[SavedState, None] = {}
        self.warned: set[str] = set()  # the problems that were logged
        self.recent = self.new_cursor()  # the servers behind it have had a message since the last idle round
        self.idle = [(idle_s, self.new_cursor()) for idle_s in COMPARED_AFTER_S]
        # Cursors that outlast a turn are kept here: the collector of another thread must not take one out of the list.
        self.sleepy = self.new_cursor()  # for ``sleep_after_s``
        self.over_limit = self.new_cursor()  # for ``max_awake``
        self._scheduler = current_scheduler()
        self._pids: list[dict[str, Pid]] = [{} for _ in range(PARTS)]  # each key's latest instance, by the key's hash
        for part in self._pids:
            hide_from_collector(part)

    @property
    def is_checked_periodically(self) -> bool:
        return not self._shards_count

    def count_shards(self, change: int) -> None:
        """Count a shard of this kind that starts (1) or stops (-1) on this node.

        While the node has a shard, the revisions of its servers are checked on use instead of periodically.
        """
        self._shards_count += change
        self.check_after_s = CHECKED_ON_USE_S if self._shards_count else math.inf

    @property
    def sleep_after_s(self) -> float:
        """The shortest idle time after which one of these servers sleeps."""
        return min((each.sleep_after_s for each in self.classes if each.sleep_after_s is not None), default=math.inf)

    def watch_starts(self, on_added: Callable[[], None] | None) -> None:
        """Call ``on_added`` whenever a server is added. None ends that."""
        self._on_added = on_added

    def on_workers_started(self) -> None:
        """Note that ``Workers`` of this kind run on this node, or are about to."""
        self.has_workers = True

    def keep_awake(self, keys: frozenset[str]) -> None:
        """Exempt the servers with these keys from sleep."""
        self.kept_awake = keys

    def note_old_letters(self, keys: frozenset[str]) -> None:
        """Take the keys whose letters have outlasted a node, or the time between two scans."""
        self.with_old_letters = keys

    def add_class(self, fields: Any) -> None:
        """Note the DurableFields of a class of this kind, even if none of its servers is awake."""
        self.classes[fields] = None

    def count_eviction(self) -> None:
        self.evicted_count += 1

    def add(self, state: SavedState) -> None:
        self.append(state)
        name = state.store_key.name
        part = self._pids[hash(name) % PARTS]
        if name in part and (twin := self.find(name)) is not None:
            twin.on_twin()
            state.on_twin()
        part[name] = state.pid
        self.classes[state.fields] = None
        if self._on_added is not None:
            self._on_added()

    def remove(self, state: SavedState) -> None:
        self.unlink(state)
        if self.falling_asleep or self.with_garbage:
            self.falling_asleep.pop(state.pid, None)
            self.with_garbage.pop(state, None)
        name = state.store_key.name
        part = self._pids[hash(name) % PARTS]
        if part.get(name) is state.pid:  # rarely two instances have one key
            del part[name]

    def find(self, name: str) -> SavedState | None:
        """Return the latest instance with this key."""
        pid = self._pids[hash(name) % PARTS].get(name)
        server = None if pid is None else self._scheduler.server_of(pid)
        return None if server is None else server._saved

    def new_cursor(self) -> UseEntry:
        """Return a cursor before the server that has been idle longest."""
        cursor = UseEntry()
        self.rewind(cursor)
        return cursor

    def states(self) -> list[SavedState]:
        """Return all these servers, the longest idle first."""
        return self.advance(self.new_cursor(), math.inf, self.count)


class StartGate:
    """The holds of one node.

    Attributes:
        starting: the servers between their load and the end of their ``init``, each with the time of its load.
        repeated: those of them whose earlier starts may have been lost, according to their cluster supervisor.
    """

    def __init__(self, writer: Committer) -> None:
        self.starting: dict[Key, float] = {}
        self.repeated: set[Key] = set()
        self._writer = writer
        self._holds: dict[str, set[Key]] = {}
        self._waiting: list[tuple[Key, AnswerReceiver[Saved]]] = []
        self._announced: dict[Key, float] = {}  # the keys that are being forgotten, and since when
        self._job_calls: dict[Key, list[asyncio.Timeout]] = {}

    def load(self, key: Key, loaded: AnswerReceiver[Saved]) -> None:
        """Load the state of a starting server as soon as its key is not held. ``loaded`` receives the state."""
        self.starting[key] = self._writer.now_s()
        if self._holds and any(key in keys for keys in self._holds.values()):
            self._waiting.append((key, loaded))
        else:
            self._writer.load(key, loaded)

    def on_repeated_start(self, key: Key) -> None:
        self.repeated.add(key)

    def hold(self, hold_id: str, keys: set[Key]) -> None:
        """Delay the loads of these keys until ``release``, for HOLD_S_MAX at most."""
        self._holds[hold_id] = keys
        scheduler = current_scheduler()
        scheduler.loop.call_later(HOLD_S_MAX, self.release, hold_id, context=scheduler.context)

    def release(self, hold_id: str) -> None:
        """End a hold, and begin the loads that no other hold delays."""
        if not self._holds.pop(hold_id, None):
            return
        waiting = self._waiting
        self._waiting = []
        for key, loaded in waiting:
            if not loaded.done():
                self.load(key, loaded)

    def drop_failed_starts(self) -> None:
        """Remove from ``starting`` the servers whose ``init`` has not returned within START_S_MAX."""
        since_s = self._writer.now_s() - START_S_MAX
        self.starting = {key: load_s for key, load_s in self.starting.items() if load_s > since_s}
        self.repeated.intersection_update(self.starting)
        self._announced = {key: time_s for key, time_s in self._announced.items() if time_s > since_s}

    # --- ``forget`` beside job calls

    async def announce_forget(self, key: Key) -> None:
        """Delay new job calls to a server. Wait for those under way, and interrupt them if its ``init`` is slow.

        By then the server has loaded its state, so its start fails, and only an uninterrupted call would repeat it.
        """
        self._announced[key] = self._writer.now_s()
        await wait_until(lambda: key not in self._job_calls, HOLD_S_MAX)
        for interruption in self._job_calls.get(key, ()):
            if not interruption.expired():
                interruption.reschedule(0)

    def end_forget(self, key: Key) -> None:
        """Let job calls continue. A server that is still starting has yet to learn that it was forgotten."""
        if key not in self.starting:
            self._announced.pop(key, None)

    def take_announcement(self, key: Key) -> bool:
        """Return whether a server that has become stale was probably forgotten, and let job calls continue."""
        return self._announced.pop(key, None) is not None

    async def wait_for_forget(self, key: Key) -> None:
        """Wait until an announced ``forget`` of the key has ended."""
        if key in self._announced:
            left_s = self._announced[key] + FORGET_S_MAX - self._writer.now_s()
            await wait_until(lambda: key not in self._announced, left_s)

    @contextmanager
    def job_call(self, key: Key, interruption: asyncio.Timeout) -> Generator[None]:
        """Surround a job call, from its read of the store on. A ``forget`` may make ``interruption`` expire."""
        self._job_calls.setdefault(key, []).append(interruption)
        try:
            yield
        finally:
            self._job_calls[key].remove(interruption)
            if not self._job_calls[key]:
                del self._job_calls[key]


class Orphans[T](dict[Key, list[T]]):
    """What crashed durable servers leave for their restart on this node, such as the casts in their mailboxes.

    The next instance of a server pops the orphans of its key. ``on_dropped`` gets the orphans that no instance has
    taken within KEPT_S.
    """

    def __init__(self, on_dropped: Callable[[Key, list[T]], None]) -> None:
        self._on_dropped = on_dropped

    def keep(self, key: Key, orphans: list[T]) -> None:
        scheduler = current_scheduler()
        kept = self[key] = [*self.get(key, ()), *orphans]
        scheduler.loop.call_later(KEPT_S, self._drop, key, kept, context=scheduler.context.copy())

    def close(self) -> None:
        for key, orphans in list(self.items()):
            self._drop(key, orphans)

    def _drop(self, key: Key, orphans: list[T]) -> None:
        if self.get(key) is orphans:
            self._on_dropped(key, self.pop(key))


# --- lost casts: those that no durable server has handled, or none has confirmed


def report_lost_casts(kind: str, name: str, count: int, why: str, *, is_certain: bool = True) -> None:
    """Log one line a minute per server and reason. The rest appears in the totals of runtime/overload.py."""
    if _count(kind, name, count, why):
        log.warning("%d casts to %s %r %s: %s", count, kind, name, "are lost" if is_certain else "may be lost", why)


def report_lost_messages(kind: str, name: str, count: int) -> None:
    """As ``report_lost_casts``, for the other messages that a stale instance takes along, such as broadcasts.

    They cannot be passed to the next instance, because that may have got its own copy.
    """
    if _count(kind, name, count, STALE):
        log.warning(STALE, count, kind, name)


def _count(kind: str, name: str, count: int, why: str) -> bool:
    """Return whether the loss is to be logged."""
    scheduler = current_scheduler()
    count_dropped(count)
    logged = scheduler.node_local.setdefault(LOGGED, RateLimit())
    is_logged = logged.allows((kind, name, why), int(scheduler.loop.time() * 1000))
    report_overload(scheduler, "cast_lost", kind, count, is_logged=is_logged)
    return is_logged


# --- the interfaces of ``Workers``


class NodeWorkers(Protocol):
    """The ``Workers`` of all kinds on one node. A node has it under NODE_WORKERS once any of them has started there."""

    def wake_job(self, kind: str, key: str, job_id: str) -> None:
        """Resume a suspended job of a worker, in the background. The wake-up may be lost."""

    def start_again(self, worker: Key, *, has_moved: bool) -> None:
        """Start a worker that has crashed or moved, unless it is running again by itself."""

    def leave_stopped(self, worker: Key) -> None:
        """Undo ``start_again``."""

    def is_worker(self, worker: Key, pid: Pid) -> bool:
        """Return whether ``Workers`` have started a server of this node."""
        ...


def handlers_time_left_s(kind: str) -> float:
    """Return how much longer a stopping node waits for the handlers of a kind; 0 if only ``shutdown_s`` applies."""
    scheduler = current_scheduler()
    deadline_s = scheduler.node_local.get(HANDLER_DEADLINES, {}).get(kind)
    return 0.0 if deadline_s is None else max(0.0, deadline_s - scheduler.loop.time())


class SentCasts(Protocol):
    """The unconfirmed casts of one node. A node that has cast has it under SENT_CASTS, even without ``Workers``."""

    async def wait_for_casts(self, kind: str, name: str) -> None:
        """Wait, for a limited time, until a worker has confirmed the casts that this node has sent to it."""


class Wakers(Protocol):
    """Tells the receivers of new letters to read their inboxes, and starts those that sleep.

    The code that commits letters gets it as an argument, because a node may send letters without running ``Workers``.
    """

    def admit(self, to: Key) -> None:
        """Count a letter that is about to be sent. Raises InboxFull if its receiver is too far behind."""

    def on_mail(self, changes: list[RowChange]) -> None:
        """Notify the receivers of the letters that this node has committed in one transaction."""

    def on_inserted(self, letter: Letter) -> None:
        """Notify the receiver of a letter that a transaction of the user has committed."""
