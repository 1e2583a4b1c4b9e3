"""Shards: groups of workers that are placed together, so that only their node knows them.

Shards change only how a worker is found and started. The hash of a worker's key selects its *shard*, and the registry
has that shard's node. A message goes to that node, to an *address* made of the kind and the key, which the node
resolves without a registry. There the shard's table has the worker, or the worker is spawned, and the message waits in
its mailbox while its state loads. A node without the shard refuses the message as not run, so the sender asks the shard
and retries.

    Shard            the child of the cluster supervisor that stands for one group. No message to a worker passes it
    LocalShards      the shards of one layout (one number of shards) that run on this node, and their workers
    WorkerRestarts   decides when a worker that has crashed starts again on its node
    ShardedLayout    finds and starts a worker from any node
    WarmUp           starts shards ahead of their first use
    WorkerStart      the start of one worker
    InitPacing       spreads slow ``init`` methods over iterations of the event loop

A shard starts at its first use, or after a burst of first uses together with all others of its node. One query then
finds its workers that have a job, a letter or an alarm, and only their node wakes these. A shard is asked to start a
worker only if the pid or the reason for a refusal is needed: after a refused message, for several casts, and by
``Workers.start``.

Each start of a worker has a *ticket*, its place in the node's start queue. If the queue refuses all calls that wait for
a worker, the ticket is *abandoned*, and the start is dropped before ``init``.

    open ──> messages start workers ──> close: no worker starts, all drain ──> GRACE_S ──> the shard exits
                                                                                  └──> the busy ones get a name

A shard does not wait for its busy workers: their handlers may call workers of a shard that is closed too, which would
deadlock. They are registered under their keys instead, and no shard starts a key that is registered.

In a voluntary move the busy ones do not drain. They keep serving under those names, and each stops when it has
finished.

Invariant: a key has at most one process here, from its start until its last commit.
"""

import asyncio
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn, Protocol, cast

from zmqcluster import telemetry
from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.registry.via import RegistryVia
from zmqcluster.cluster.replica import replica_core
from zmqcluster.cluster.replica_keys import REGISTRIES, SUPERVISORS
from zmqcluster.cluster.supervisor.child_processes import DELAY_STOP_S
from zmqcluster.cluster.supervisor.departures import Departures, is_busy, may_delay_stop, stop_before_next_message
from zmqcluster.cluster.supervisor.handle import CALLS_MAX
from zmqcluster.cluster.supervisor.loading_children import LATE_MAX, RELOAD_S, WAITING_MAX
from zmqcluster.cluster.supervisor.make_spec import checked_id
from zmqcluster.cluster.supervisor.protocol.child_moves import MOVED
from zmqcluster.cluster.supervisor.protocol.placement import SHARD_PREFIX, shard_id
from zmqcluster.cluster.supervisor.server import PREFIX
from zmqcluster.core import (
    STATE_WRITER,
    Exit,
    NoReply,
    Stop,
    at_end,
    call,
    caller,
    count_unhandled,
    current_scheduler,
    end_drain,
    hash64,
    hurry_drain,
    refuse_late_calls,
)
from zmqcluster.core import self as current_pid
from zmqcluster.durable.state.state_writer import awake_servers, current_writer
from zmqcluster.durable.workers.send_queue import PAUSES_S
from zmqcluster.durable.workers.start_queue import StartQueue, Ticket
from zmqcluster.durable.workers.starter import (
    DIRECTORIES,
    START_S_MAX,
    Place,
    WorkerStarter,
    check_reachable,
    start_remotely,
)
from zmqcluster.errors import (
    WORKER_PREFIX,
    AlreadyRegistered,
    CallTimeout,
    ClusterError,
    ConfigError,
    NameTimeout,
    NoConnectionError,
    NoProcessError,
    Overloaded,
    Refusal,
    ServerExited,
    StartFailed,
    StateUnreachable,
    UsageError,
)
from zmqcluster.exits import Kill, NameConflict, Normal, Shutdown, Superseded
from zmqcluster.ids import Pid
from zmqcluster.network.protocol.replication.entries import PID
from zmqcluster.network.protocol.restart_policy import IGNORED, counts_towards_limit, restarts, with_restart
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.server.start import ServerStart
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.fairness import let_others_run, wait_until
from zmqcluster.runtime.lifecycle.shutdown import DRAIN_SHARES, DUPLICATE, drain_children
from zmqcluster.runtime.overload import report_overload
from zmqcluster.runtime.process import trap_exits
from zmqcluster.runtime.remote.service import portable_reason
from zmqcluster.runtime.scheduler_hooks import reason_of

log = logging.getLogger("zmqcluster.cluster")

GRACE_S = 0.05  # enough for a commit; the calls to all workers of the shard wait meanwhile
STOPS_AT_ONCE = 64  # workers of one shard that wait in the run queue to exit

Table = dict[str, Pid]  # by key

FAILED = "%s: child %r has failed, it exceeded its restart limit and will start again at the next call: %r"

SHARD_SHUTDOWN_S = 60.0  # a shard limits the time of its workers itself, but it may have very many to stop
PAUSE_S_MAX = 0.05  # between two tries while a shard moves, or an earlier instance drains
MOVE_S = 0.1  # the longest wait for a shard that fails over, moves or restarts, before the supervisor is asked

BURST_COUNT, BURST_S = 8, 0.1  # so many first starts of shards within that time begin a warm-up

# The pacing of ``init``.
SLOW_S = 0.0005
QUICK_S = 0.00005  # what a start takes anyway
STEP_S = 0.005  # the time for the ``init`` methods of one iteration
SLOW_COUNT = 4  # slow ones in a row; a single one may have met a garbage collection


class ShardHost(Protocol):
    """The part of ``Directory`` that a shard needs."""

    def open_shard(self, number: int, count: int, shard: Pid) -> LocalShards: ...

    def on_message(self, key: str) -> Pid | None: ...


class Shard(GenServer):
    """The parent of its workers, though not linked to them: ``LocalShards`` handles the crash of one."""

    def init(self, kind: str, number: int, count: int) -> None:
        scheduler = current_scheduler()
        directory = scheduler.node_local.get(DIRECTORIES[kind])
        if directory is None:
            raise UsageError(f"the Workers of {kind!r} do not run on {scheduler.node}")
        trap_exits(True)
        self._host = cast(ShardHost, directory)
        self._number = number
        self._local = self._host.open_shard(number, count, current_pid())
        at_end(current_pid(), Shard, partial(self._local.kill, number))

    @call
    def start_worker(self, key: str) -> tuple[Pid | None, bool] | NoReply:
        """Return the process of a worker, and whether it is still starting; None: try again."""
        if type(key) is not str or not key:
            raise Refusal(UsageError(f"a worker is named by a non-empty string, not {key!r:.100}"))
        pid = self._host.on_message(key)
        refusal = self._local.refusal() if pid is None else None
        if refusal is not None:
            caller().fail(refusal)  # a Refusal would turn it into a timeout
            return NoReply()
        return pid, pid in self._local.starts

    def unlisted_count(self) -> int:
        """Return the number of its workers, which a supervision tree shows in place of them."""
        return len(self._local.tables[self._number] or ())

    def child_id_of(self, pid: Pid) -> str | None:
        """Return the key of a worker, also in the callbacks of its exit."""
        state = getattr(current_scheduler().server_of(pid), "_saved", None)
        if state is not None:
            return str(state.key)
        return next((key for key, each in (self._local.tables[self._number] or {}).items() if each == pid), None)

    def handle_info(self, message: Any) -> Any:
        if isinstance(message, Exit):
            return Stop(message.reason)
        return super().handle_info(message)

    async def terminate(self, reason: Any) -> None:
        if not isinstance(reason, Shutdown):
            reason = DUPLICATE if isinstance(reason, NameConflict) else Shutdown("its shard has stopped")
        if reason != MOVED and (drained := drain_children(self._local.workers_of(self._number))) is not None:
            await drained
        await self._local.close(self._number, current_pid(), reason)


class LocalShards:
    """The table of a shard has its workers from their start to their end.

    Attributes:
        tables: by the number of the shard; None unless it is open on this node.
        pids: the processes of the open shards, by number.
    """

    def __init__(self, starter: WorkerStarter, count: int, starts: dict[Pid, WorkerStart]) -> None:
        self.tables: list[Table | None] = [None] * count
        self.pids: dict[int, Pid] = {}
        self.leaving: dict[int, Table] = {}  # the workers of closed shards; no table is empty
        self.starts = starts  # see ``Addresses``
        self.queue: StartQueue = ShardsQueue(starter.kind)
        self.pacing = InitPacing()
        self._count = count
        self._starter = starter
        self._behaviour = starter.server._behaviour_table()
        self._registry = REGISTRIES[starter.kind]
        self._scheduler = current_scheduler()
        self._awake = awake_servers(starter.kind)
        self._restarts = WorkerRestarts(starter)
        self._finishing: dict[Pid, Pid] = {}  # those of ``leaving`` without an exit signal, each with its former shard
        self._departures = Departures(f"Workers of {starter.kind!r}", self._depart)
        self._paused: set[str] = set()  # keys that wait for their restart

    @property
    def workers_count(self) -> int:
        return sum(len(table or ()) for table in (*self.tables, *self.leaving.values()))

    # --- workers

    def find(self, key: str) -> Pid | None:
        table = self.tables[hash64(key) % self._count]
        return None if table is None else table.get(key)

    def workers_of(self, number: int) -> Iterable[Pid]:
        return (self.tables[number] or {}).values()

    def find_or_start(self, key: str) -> Pid | None:
        """Return the process of a worker, which may be starting or exiting; None if it cannot run here now."""
        number = hash64(key) % self._count
        table = self.tables[number]
        if table is None:
            return None
        pid = table.get(key)
        if pid is None and self._may_start(number, key):
            key = str.__str__(key)  # a sender on this node may have a subclass, such as an enum
            start = WorkerStart(self, self._starter.server, key)
            shard = self.pids[number]
            pid = self._scheduler.start_server(self._behaviour, start.server, start.initialise(), parent=shard)
            table[key] = pid
            self.starts[pid] = start
            start.on_spawned(pid)
            self.queue.add(start.ticket)
        return pid

    def refuses(self, key: str, timeout_s: float) -> int:
        """As ``StartQueue.refuses``, if a call would start this worker here; else 0."""
        table = self.tables[hash64(key) % self._count]
        return 0 if table is None or key in table else self.queue.refuses(timeout_s)

    def _may_start(self, number: int, key: str) -> bool:
        names = self._scheduler.node_local.get(self._registry)
        if names is None or key in names.view or key in self._paused or key in self.leaving.get(number, ()):
            return False
        return not key.startswith(SHARD_PREFIX) and (len(self.starts) < LATE_MAX or not self._is_full())

    def _is_full(self) -> bool:
        writer = self._scheduler.node_local.get(STATE_WRITER)
        return len(self.starts) >= (LATE_MAX if writer is not None and writer.is_late else WAITING_MAX)

    def refusal(self) -> Overloaded | None:
        """Return the error for a start, if too many workers of this node wait for their states."""
        if not self._is_full():
            return None
        problem = current_writer().problem().rstrip(".") or "it is slow"
        report_overload(self._scheduler, "store_backlog", self._starter.kind)
        return Overloaded(self._starter.kind, None, len(self.starts), f"too many starts wait for the store ({problem})")

    def on_started(self, key: str, pid: Pid) -> None:
        del self.starts[pid]
        table = self.tables[hash64(key) % self._count]
        if table is not None and key in table:
            table[key] = pid  # the object that its state has too

    def on_not_started(self, key: str, pid: Pid, is_unreachable: bool) -> bool:
        """Remove a worker that has ended in its start. Return whether the start has failed, and was not interrupted."""
        is_open = self._remove(key, pid)
        if is_open and is_unreachable:
            self._pause(key, RELOAD_S, self._paused.discard)
        return is_open and not is_unreachable

    def on_end(self, key: str, pid: Pid, reason: object) -> None:
        """Remove a worker that has ended, and restart it if its exit reason asks for that."""
        if not self._remove(key, pid):
            return
        pause_s = self._restarts.pause_after(key, reason)
        if pause_s is not None:
            self._pause(key, pause_s, self._restart)

    def _remove(self, key: str, pid: Pid) -> bool:
        """Remove a worker from its table. Return whether it was in an open shard."""
        number = hash64(key) % self._count
        table = self.tables[number]
        if table is not None and table.get(key) == pid:
            del table[key]
            return self._scheduler.is_alive(self.pids[number])
        table = self.leaving.get(number)
        if table is not None and table.get(key) == pid:
            del table[key]
            self._finishing.pop(pid, None)
            self._departures.discard(pid)
            if not table:
                del self.leaving[number]
        return False

    def _pause(self, key: str, pause_s: float, then: Callable[[str], None]) -> None:
        if pause_s:
            self._paused.add(key)
        self._later(pause_s, then, key)

    def _restart(self, key: str) -> None:
        self._paused.discard(key)
        pid = self.find_or_start(key)
        if pid is not None and pid in self.starts:
            self.starts[pid].mark_as_restart()

    def _later(self, delay_s: float, function: Callable[..., None], *arguments: Any) -> None:
        scheduler = self._scheduler

        def call() -> None:
            if scheduler.process_count:  # else the node has stopped
                function(*arguments)

        if not scheduler.loop.is_closed():
            scheduler.loop.call_later(delay_s, call, context=scheduler.context)

    # --- shards

    def open(self, number: int, shard: Pid) -> None:
        self.kill(number, self.pids.get(number))  # its supervisor has crashed, and it is exiting
        self.tables[number] = {}
        self.pids[number] = shard
        self._awake.count_shards(1)

    def kill(self, number: int, shard: Pid | None) -> None:
        """Kill the workers of a shard that has ended while it was open."""
        if shard is not None:
            for pid in self._shut(number, shard).values():
                self._scheduler.exit(shard, pid, Kill())

    def _shut(self, number: int, shard: Pid) -> Table:
        """Start no more workers in this shard. Return those that it has."""
        table = self.tables[number]
        if table is None or self.pids[number] != shard:
            return {}
        self.tables[number] = None
        del self.pids[number]
        self._awake.count_shards(-1)
        if table:
            self.leaving.setdefault(number, {}).update(table)
        return table

    async def close(self, number: int, shard: Pid, reason: object) -> None:
        """Stop the workers of a shard. Return when another node may start it."""
        table = self._shut(number, shard)
        workers = list(table.items())
        try:
            while workers:
                for key, pid in workers[:STOPS_AT_ONCE]:
                    if reason == MOVED and is_busy(pid):
                        self._finishing[pid] = shard
                        self._departures.add(pid, key)
                    else:
                        self._scheduler.exit(shard, pid, reason)
                del workers[:STOPS_AT_ONCE]
                await self._scheduler.spawn_task(_do_nothing())  # it runs after them; ``sleep(0)`` would overtake
            await wait_until(lambda: number not in self.leaving, min(GRACE_S, self._starter.shutdown_s))
        finally:
            for _, pid in workers:  # the shard was killed
                self._scheduler.exit(shard, pid, Kill())
            busy = {key: pid for key, pid in self.leaving.get(number, {}).items() if table.get(key) == pid}
            if busy:
                self._limit_drain(shard, [pid for pid in busy.values() if pid not in self._finishing], GRACE_S)
                self._register(busy)

    def _depart(self, pid: Pid) -> bool:
        shard = self._finishing.pop(pid)
        stop_before_next_message(shard, pid, MOVED)
        self._limit_drain(shard, [pid])
        return True

    def stop_finishing(self, reason: object) -> None:
        """Stop the workers that finish their work after a move, within ``shutdown_s``."""
        finishing = self._finishing
        self._finishing = {}
        for pid, shard in finishing.items():
            self._departures.discard(pid)
            self._scheduler.exit(shard, pid, reason)
            self._limit_drain(shard, [pid])

    def _limit_drain(self, shard: Pid, pids: list[Pid], used_s: float = 0.0) -> None:
        """Schedule the steps that end a drain within ``shutdown_s``: hurry it, end it, and kill the workers."""
        hurry_s, end_s, kill_s = (share * self._starter.shutdown_s for share in DRAIN_SHARES)

        def for_each(step: Callable[[Pid], None], workers: list[Pid]) -> None:
            for pid in workers:
                step(pid)

        def end(workers: list[Pid]) -> None:
            delayed: list[Pid] = []
            ending: list[Pid] = []
            for pid in workers:
                (delayed if may_delay_stop(pid) else ending).append(pid)
            if delayed:
                self._later(DELAY_STOP_S, end, delayed)
            for_each(end_drain, ending)
            self._later(kill_s, for_each, lambda pid: self._scheduler.exit(shard, pid, Kill()), ending)

        self._later(max(hurry_s - used_s, 0.0), for_each, hurry_drain, pids)
        self._later(max(hurry_s + end_s - used_s, 0.0), end, pids)

    def _register(self, busy: Table) -> None:
        """Register busy workers under their keys before the shard exits: its next node must have them."""
        registry = RegistryVia(self._starter.kind, "").registry()
        if registry is not None:
            for key, pid in busy.items():
                with suppress(AlreadyRegistered, NoProcessError):
                    registry.register_now(key, 0, pid)
            registry.flush_now()


async def _do_nothing() -> None:
    pass


class WorkerRestarts:
    """Restarts of the workers in shards, by the rules for a child of a cluster supervisor.

    It remembers only the workers that have crashed recently.
    """

    def __init__(self, starter: WorkerStarter) -> None:
        self._name = PREFIX + starter.supervisor.scope
        self._restart = starter.restart
        self._max_restarts, self._window_s = starter.restart_limit
        self._backoff = starter.supervisor.backoff
        self._scheduler = current_scheduler()
        # By key, the least recent first: the times of its restarts, its last pause, and when that ended.
        self._recent: dict[str, tuple[tuple[int, ...], float | None, float]] = {}

    def pause_after(self, key: str, reason: object) -> float | None:
        """Return in how many seconds a worker that has exited starts again; None: when it gets a message."""
        if not restarts(self._restart, reason):
            return None
        now_s = self._scheduler.loop.time()
        self._forget_old(now_s)
        times_ms, pause_s, started_s = self._recent.pop(key, ((), None, now_s))
        if counts_towards_limit(reason, self._max_restarts):
            times_ms = with_restart(times_ms, int(now_s * 1000), int(min(self._window_s, now_s + 1) * 1000) or 1)
        if len(times_ms) > self._max_restarts:
            log.error(FAILED, self._name, key, reason)
            telemetry.emit("zmqcluster.supervisor.child_failed", name=self._name, child=key, reason=reason)
            return None
        if self._backoff is not None:
            pause_s = self._backoff.after_s(None if self._backoff.is_over(now_s - started_s) else pause_s)
        self._recent[key] = (times_ms, pause_s, now_s + (pause_s or 0.0))
        return pause_s or 0.0

    def _forget_old(self, now_s: float) -> None:
        while self._recent:
            key = next(iter(self._recent))
            lived_s = now_s - self._recent[key][2]
            if lived_s <= self._window_s or not (self._backoff is None or self._backoff.is_over(lived_s)):
                return
            del self._recent[key]


# --- the layout: how any node reaches a worker in a shard


def shard_of(key: str, count: int) -> int:
    """Return the number of a key's shard. This and the addresses are part of the wire format."""
    return hash64(key) % count


def address_prefix(kind: str) -> str:
    """The address of a worker is this prefix, a slash, and its key. The prefix has no slash."""
    return WORKER_PREFIX + kind.replace("%", "%25").replace("/", "%2F")


class ShardedLayout:
    """Finds and starts the workers of one kind for one number of shards. It implements ``Layout``."""

    def __init__(self, starter: WorkerStarter, local: LocalShards) -> None:
        self.shards = shards = len(local.tables)
        self.local = local
        self.tables = local.tables
        self._starter = starter
        self._kind = starter.kind
        self._registry = REGISTRIES[starter.kind]
        self._prefix = address_prefix(starter.kind) + "/"
        self._ids = [shard_id(number, shards) for number in range(shards)]
        self._scheduler = current_scheduler()
        self.warm_up = WarmUp(starter.supervisor.scope, self._ids, self.start_shard)

    # --- finding

    def shard_of(self, key: str) -> int:
        return shard_of(key, self.shards)

    def whereis(self, key: str) -> Place | None:
        number = hash64(key) % self.shards
        table = self.tables[number]
        if table is not None:
            return table.get(key) or self.local.find_or_start(key) or self._finishing(key)
        pid = self._finishing(key)
        if pid is not None:
            return pid
        shard = self._pid_of(number)
        return None if shard is None or shard.node == self._scheduler.node else (self._prefix + key, shard.node)

    def find(self, key: str) -> Pid | None:
        pid = self.local.find(key)
        return pid if pid is not None and self._scheduler.is_alive(pid) else self._finishing(key)

    def _finishing(self, key: str) -> Pid | None:
        """Return a worker that has stayed on the former node of its shard, and has a name until it stops."""
        names = self._scheduler.node_local.get(self._registry) or replica_core(self._registry)
        if key not in names.view or key.startswith(SHARD_PREFIX):  # the names of the shards are there too
            return None
        return self._starter.named.find(key)

    def node_of(self, key: str) -> str | None:
        shard = self._pid_of(self.shard_of(key))
        return None if shard is None else shard.node

    def _pid_of(self, number: int) -> Pid | None:
        names = self._scheduler.node_local.get(self._registry) or replica_core(self._registry)
        entry = self._scheduler.live_entry(names.view, self._ids[number])
        return None if entry is None else entry[PID]

    # --- starting

    async def start(self, key: str, timeout_s: float, *, lazily: bool = False) -> Pid | None:
        key = checked_id(key)
        time = self._scheduler.loop.time
        if key.startswith(SHARD_PREFIX):
            raise ConfigError(f"keys that begin with {SHARD_PREFIX!r} are reserved for shards: {key!r:.100}")
        await let_others_run(self._scheduler)
        await check_reachable(self._kind, key, timeout_s)
        timeout_s = self._starter.options.get("timeout_s", timeout_s)
        deadline_s = time() + timeout_s
        tries_count = 0
        while (left_s := deadline_s - time()) > 0:
            try:
                await self._ensure_shard(key, left_s, is_retry=tries_count > 0)
                if lazily and not tries_count and self._starter.layout is self and self.whereis(key) is not None:
                    return None
                pid = await self._ask_shard(key, deadline_s) or self._finishing(key)
                if pid is not None:
                    return pid
            except (NoProcessError, ServerExited, NoConnectionError):
                pass  # the shard or the worker has just ended
            except Overloaded:  # a CallTimeout that keeps its server
                raise
            except CallTimeout as error:
                error.with_details(server=RegistryVia(self._kind, key), timeout_s=timeout_s)
                raise
            tries_count += 1
            await asyncio.sleep(min(PAUSES_S[min(tries_count, len(PAUSES_S) - 1)], PAUSE_S_MAX))
            await check_reachable(self._kind, key, left_s)
        raise CallTimeout(RegistryVia(self._kind, key), timeout_s)

    async def _ensure_shard(self, key: str, timeout_s: float, *, is_retry: bool) -> None:
        """Have the shard of a key started, unless it runs or is about to."""
        number = self.shard_of(key)
        shard = self._pid_of(number)
        if node().is_client():
            if shard is None:
                await start_remotely(RegistryVia(self._kind, self._ids[number]), key, timeout_s)
        elif shard is None and not is_retry and self._is_moving(number):
            wait_s = min(MOVE_S, timeout_s / 2)
            try:  # asking for the shard would slow the node that is starting it
                await ClusterRegistry(self._kind).wait_for(self._ids[number], wait_s)
            except NameTimeout:
                await self.start_shard(number, timeout_s - wait_s)
        elif shard is None or is_retry:  # which also notices that there is no quorum, or no member
            await self.start_shard(number, timeout_s)

    def _is_moving(self, number: int) -> bool:
        """Whether a shard without a process will get one without being asked for."""
        supervisor = replica_core(SUPERVISORS[self._starter.supervisor.scope])
        record = supervisor.table.children.get(self._ids[number])
        return supervisor.has_quorum and record is not None and record.is_active

    async def _ask_shard(self, key: str, deadline_s: float) -> Pid | None:
        """Have its shard start a worker. None: try again."""
        scheduler = self._scheduler
        time = self._scheduler.loop.time
        shard = self._pid_of(self.shard_of(key))
        if shard is None:
            return None
        left_s = max(deadline_s - time(), 0.0)
        answer: tuple[Pid | None, bool] = await scheduler.call(shard, (key,), left_s, "start_worker")
        pid, is_starting = answer
        if is_starting:  # any call is answered after ``init``, or fails with StartFailed
            with suppress(ServerExited):  # it has started, and ended at once
                await scheduler.call(pid, (), max(deadline_s - time(), 0.0), "$get_statistics")
        return pid

    async def start_shard(self, number: int, timeout_s: float) -> None:
        """Start a shard unless it runs. Raises as ``ClusterSupervisor.ensure``."""
        name = RegistryVia(self._kind, self._ids[number])
        await self._starter.supervisor.ensure(
            name.key,
            Shard,
            self._kind,
            number,
            self.shards,
            name=name,
            shutdown_s=SHARD_SHUTDOWN_S,
            timeout_s=timeout_s,
        )


class WarmUp:
    """Starts all shards of this node at once, when the first few are used in quick succession.

    All nodes hear of each start of a shard. After a cold start under load, one batch is cheaper than hundreds of
    updates. It happens at most once for a layout. ``start`` starts the shard with a number, within a timeout.
    """

    def __init__(self, scope: str, ids: list[str], start: Callable[[int, float], Awaitable[None]]) -> None:
        self._key = SUPERVISORS[scope]
        self._ids = ids
        self._start = start
        self._scheduler = current_scheduler()
        self._started_count = 0
        self._since_s = -math.inf

    def on_first_start(self) -> None:
        """A shard that has never run starts on this node."""
        now_s = self._scheduler.loop.time()
        if self._started_count < BURST_COUNT and now_s - self._since_s > BURST_S:
            self._started_count = 0
            self._since_s = now_s
        self._started_count += 1
        if self._started_count == BURST_COUNT:
            self._scheduler.spawn(self._start_own())

    async def _start_own(self) -> None:
        waiting = iter(enumerate(self._ids))

        async def start_next() -> None:
            with suppress(ClusterError):  # the first call to such a shard tries again, and gets the error
                for number, child_id in waiting:
                    supervisor = replica_core(self._key)
                    is_new = child_id not in supervisor.table.children
                    if is_new and supervisor.selection.chosen(child_id) == self._scheduler.node:
                        await self._start(number, START_S_MAX)
                    await let_others_run(self._scheduler)

        await asyncio.gather(*(start_next() for _ in self._ids[:CALLS_MAX]))


# --- the start of one worker


class ShardsQueue(StartQueue):
    """The starts in the shards of this node. While it is long, the core asks before a call starts a worker."""

    def _reply_s(self) -> float:
        """Return the time for the call's commit, which waits for a batch of loads, and then takes about as long."""
        writer = self._scheduler.node_local.get(STATE_WRITER)
        return 0.0 if writer is None else 2 * writer.load_s

    def _set_long(self, is_long: bool) -> None:
        self._scheduler.count_long_start_queues(is_long - self.is_long)
        self.is_long = is_long


class WorkerTicket(Ticket):
    """The place in the queue of a worker whose calls wait in the mailbox of ``pid``."""

    __slots__ = ("pid",)

    pid: Pid

    def shed(self, wait_s: float, now_s: float, queue_length: int) -> int:
        refused_count = refuse_late_calls(self.pid, wait_s, queue_length)
        self.is_abandoned = refused_count > 0 and not self.has_messages()
        return refused_count

    def has_messages(self) -> bool:
        return count_unhandled(self.pid) > 1  # the start itself counts


class NotNeeded(Exception):
    """The calls for which a worker was started have been refused, and no other message waits for it."""


class WorkerStart(ServerStart):
    """The start of one worker. Nobody awaits it: the calls in the mailbox get the error of a failed start.

    Attributes:
        is_restart: the worker is needed even if no message waits for it.
    """

    __slots__ = ("_init_began_s", "_is_dropped", "_is_unreachable", "_key", "_owner", "_time", "is_restart", "ticket")

    def __init__(self, owner: LocalShards, server: type[Any], key: str) -> None:
        ServerStart.__init__(self, object.__new__(server), (), {}, None, None, None, key)
        self._owner = owner
        self._key = key
        self._time = current_scheduler().loop.time
        self._init_began_s: float | None = None
        self._is_unreachable = False
        self._is_dropped = False
        self.is_restart = False
        self.ticket = WorkerTicket()

    def on_spawned(self, pid: Pid) -> None:
        """Tell the ticket in whose mailbox the calls wait."""
        self.ticket.pid = pid

    def mark_as_restart(self) -> None:
        self.is_restart = True

    async def _load_state(self) -> None:
        ticket = self.ticket
        if ticket.turn is not None:
            await ticket.turn
            self._check_needed()
        await ServerStart._load_state(self)
        turn = None if ticket.is_abandoned else self._owner.pacing.turn()
        if turn is not None:
            await turn
        if ticket.is_abandoned:
            self._check_needed()
        self._init_began_s = self._time()

    def _check_needed(self) -> None:
        if self.ticket.is_abandoned and not self.is_restart and not self.ticket.has_messages():
            raise NotNeeded

    async def finish(self, result: Any, error: BaseException | None = None) -> None:
        self._init_began_s = None  # the rest of its time is spent waiting
        await ServerStart.finish(self, result, error)

    def _has_started(self) -> None:
        now_s = self._time()
        if self._init_began_s is not None:
            self._owner.pacing.on_init(now_s - self._init_began_s)
        ServerStart._has_started(self)
        self._owner.queue.complete(self.ticket, now_s)
        self._owner.on_started(self._key, self.server._saved.pid)

    def _end_with_error(self, error: BaseException, cause: str | None = None) -> NoReturn:
        if type(error) is NotNeeded:
            self._is_dropped = True
            self._end(Normal())
        if cause is not None and isinstance(error, StateUnreachable):  # its state is unreachable: it has not failed
            self._is_unreachable = True
            self._end(reason_of(error), error)
        ServerStart._end_with_error(self, error, cause)

    def on_end(self, pid: Pid, reason: object) -> StartFailed | None:
        """The process has ended before its ``init`` returned. Return the error for its callers; None: they retry."""
        self._owner.queue.discard(self.ticket)
        has_failed = self._owner.on_not_started(self._key, pid, self._is_unreachable)
        if not has_failed or self._is_dropped or isinstance(reason, Superseded):
            return None
        return StartFailed(type(self.server).__name__, IGNORED if self.is_ignored else portable_reason(reason))


class InitPacing:
    """Pacing of an ``init`` that blocks the event loop, for one kind on one node: each iteration runs only a few.

    A thousand in the run queue would keep the workers that are awake waiting for all of them.
    """

    def __init__(self) -> None:
        self._loop = current_scheduler().loop
        self._slow_count = 0
        self._took_s = 0.0  # the duration of the last ``init``
        self._waiting: deque[asyncio.Future[None]] = deque()

    def on_init(self, took_s: float) -> None:
        """An ``init`` has held the loop for so long."""
        self._took_s = took_s
        self._slow_count = self._slow_count + 1 if took_s > SLOW_S else 0

    def turn(self) -> asyncio.Future[None] | None:
        """Return what the next ``init`` must wait for, if anything."""
        if self._slow_count < SLOW_COUNT and not self._waiting:
            return None
        if not self._waiting:
            self._loop.call_soon(self._release)
        self._waiting.append(self._loop.create_future())
        return self._waiting[-1]

    def _release(self) -> None:
        for _ in range(min(len(self._waiting), 1 + int(STEP_S / max(self._took_s, QUICK_S)))):
            turn = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
        if self._waiting:
            self._loop.call_soon(self._release)
