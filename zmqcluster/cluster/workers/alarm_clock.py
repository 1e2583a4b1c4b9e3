"""AlarmClock: starts the workers whose alarm rings while they sleep, and the scan for letters that are due.

It polls the store every 5 s, because any node may have written to it. The in-memory store of tests reports its commits,
so there the clock skips polls that would find nothing, and a virtual year passes quickly.

A shard starts without its workers. Its node therefore looks at once, with one query for all shards that start together,
and alone wakes its workers, also for the alarms before the next poll: their timers have ended with them. A key whose
shard does not run is started by any node, which starts the shard too.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from typing import Any, Protocol

from zmqcluster.cluster.registry.handle import ClusterRegistry
from zmqcluster.cluster.supervisor.handle import ClusterSupervisor
from zmqcluster.cluster.workers.directory import directory_of
from zmqcluster.cluster.workers.mail.bell import bell_of
from zmqcluster.cluster.workers.other_clusters import OtherClusters
from zmqcluster.core import Down, LocalMessage, current_scheduler
from zmqcluster.core import self as current_pid
from zmqcluster.errors import Overloaded
from zmqcluster.ids import Pid, Ref
from zmqcluster.otp.durable.awake_servers import awake_servers
from zmqcluster.otp.durable.jobs.stored_format import JOBS
from zmqcluster.otp.durable.state_writer import current_writer
from zmqcluster.otp.durable.tracked_state import TrackedState
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.process import cancel_timer, monitor, read_timer, send_after
from zmqcluster.runtime.wall_clock import wall_clock
from zmqcluster.stores.copies.store import CopiesStore
from zmqcluster.stores.memory import MemoryStore

__all__ = ["AlarmClock"]

log = logging.getLogger("zmqcluster.cluster")

ALARM_CHECK_S = 5.0  # polling interval: the longest delay of a sleeping worker's alarm
BUSY_CHECK_S = 1.0  # polling interval while probing for another cluster
GATHER_S = 0.02  # from the start of a shard to the look, which covers the shards that start meanwhile


class WorkersOfKind(Protocol):
    """The part of ``Workers`` that the alarm clock needs."""

    names: ClusterRegistry
    supervisor: ClusterSupervisor


class AlarmsDue(LocalMessage):
    """It is time to look for alarms."""


class NewKeys(LocalMessage):
    """Workers that were running elsewhere, and may have jobs, alarms or letters, are now this node's to start."""


class StoreChanged(LocalMessage):
    """The in-memory store has committed a transaction."""


class AlarmClock(GenServer):
    """Starts the workers whose alarm rings while they sleep. Each node has one, because any of them may be lost."""

    def init(self, workers: WorkersOfKind, woken_max: int) -> None:
        self._workers = workers
        self._woken_max = woken_max
        self._is_store_lost = False
        self._failed_count = 0
        self._clusters = OtherClusters(workers.names.scope)
        self._checked_s = current_scheduler().loop.time()
        self._timer: Ref | None = send_after(ALARM_CHECK_S, current_pid(), AlarmsDue())
        self._is_watching = False  # whether a StoreChanged will come
        self._pid = current_pid()
        self._is_gathering = False  # whether a NewKeys will come
        self._draining: set[Pid] = set()  # due workers of this node's shards that still run on their former node
        self._with_jobs: dict[str, None] = {}  # the workers in this node's shards that had a due job at the last look
        self._directory = directory_of(workers.names.scope)
        if node().store is not None:
            self._directory.on_new_keys = self._look_soon
            if self._directory.shards_count:
                self._look_soon()
            writer = current_writer()  # which compares the stores of the nodes, before any worker saves something
            writer.row_sweep.kinds.add(workers.names.scope)

    async def handle_info(self, message: Any) -> None:
        if isinstance(message, AlarmsDue):
            self._watch_store()
            await self._check(is_periodic=True)
            self._checked_s = current_scheduler().loop.time()
            self._timer = None
            self._plan_check()
        elif isinstance(message, NewKeys):
            self._is_gathering = False
            await self._check(is_periodic=False)
            self._check_in(0.0)
        elif isinstance(message, Down):
            self._draining.discard(message.object)
            self._look_soon()
        elif isinstance(message, StoreChanged):
            self._is_watching = False
            self._check_in(0.0)
        else:
            super().handle_info(message)

    # --- when to check

    def _look_soon(self) -> None:
        if not self._is_gathering and current_scheduler().is_alive(self._pid):
            self._is_gathering = True
            send_after(GATHER_S, self._pid, NewKeys())

    def _watch_store(self) -> None:
        store, scheduler, me = node().store, current_scheduler(), current_pid()
        if isinstance(store, MemoryStore) and scheduler.virtual and not self._is_watching:
            self._is_watching = True
            store.next_commit().add_done_callback(lambda _: scheduler.deliver(me, StoreChanged()))

    def _plan_check(self) -> None:
        store = node().store
        if not self._is_store_lost and self._clusters.is_busy:
            self._timer = send_after(BUSY_CHECK_S, current_pid(), AlarmsDue())
        elif self._is_store_lost or not (self._is_watching and isinstance(store, MemoryStore)):
            self._check_in(0.0)
        elif (wake_ms := _first_due_ms(store, self._workers.names.scope)) is not None:
            self._check_in((wake_ms - wall_clock().unix_ms()) / 1000)

    def _check_in(self, delay_s: float) -> None:
        """Check at the first multiple of the interval after ``delay_s``, unless an earlier check is planned."""
        since_s = current_scheduler().loop.time() - self._checked_s
        delay_s = max(1, math.ceil((since_s + delay_s) / ALARM_CHECK_S)) * ALARM_CHECK_S - since_s
        if self._timer is not None:
            if (read_timer(self._timer) or 0.0) <= delay_s:
                return
            cancel_timer(self._timer)
        self._timer = send_after(max(delay_s, 0.0), current_pid(), AlarmsDue())

    # --- a check

    async def _check(self, *, is_periodic: bool) -> None:
        bell_of(self._workers.names.scope).scan.start()
        try:
            failed = await self._wake_all(0.0 if is_periodic else ALARM_CHECK_S)
            if is_periodic and not isinstance(node().store, CopiesStore):  # which no other cluster can reach
                await self._clusters.look()
            self._is_store_lost = False
        except Exception as problem:
            if not self._is_store_lost:
                log.warning("%r: alarms may ring late: %s", self._workers, problem)
            self._is_store_lost = True
        else:
            if len(failed) > self._failed_count:  # else these are tried again
                text = "%r: alarms ring late, because %d workers do not start; %s: %s"
                log.warning(text, self._workers, len(failed), failed[0].__notes__[0], failed[0])
            self._failed_count = len(failed)

    async def _wake_all(self, ahead_s: float) -> list[Exception]:
        """Start the workers that sleep and have an alarm within ``ahead_s``. Return the errors of those that fail."""
        writer, awake = current_writer(), awake_servers(self._workers.names.scope)
        failed: list[Exception] = []
        asleep: list[str] = []
        with_jobs: dict[str, None] = {}
        async for key in writer.store.due(self._workers.names.scope, writer.clock.unix_ms_after(ahead_s)):
            if self._is_ours_to_start(key):
                asleep.append(key)
            elif not awake.is_checked_periodically and (state := awake.find(key)) is not None:
                _check_if_idle(state)
                if JOBS in state.extra_fields:
                    with_jobs[key] = None
            if len(asleep) == self._woken_max:
                failed += await self._start(asleep)
                asleep.clear()
                if any(isinstance(error, Overloaded) for error in failed[-self._woken_max :]):
                    break  # the alarms stay in the store, and the next check finds them
        before, self._with_jobs = self._with_jobs, with_jobs
        for key in before:
            if key not in with_jobs and (state := awake.find(key)) is not None and JOBS in state.extra_fields:
                _check_if_idle(state)  # another instance may have ended the job that this one still runs
        return [*failed, *await self._start(asleep)]

    def _is_ours_to_start(self, key: str) -> bool:
        layout = self._directory.layout
        if layout.node_of(key) not in (None, self._pid.node):
            return False
        pid = layout.find(key)
        if pid is not None and pid.node != self._pid.node and pid not in self._draining:
            self._draining.add(pid)
            monitor(pid)
        return pid is None

    async def _start(self, keys: list[str]) -> Sequence[Exception]:
        """Start workers. Each node begins at a different offset, so that the nodes seldom start the same worker."""
        if not keys:
            return []
        self._clusters.on_woken()
        members = self._workers.supervisor.members()
        first = len(keys) * members.index(current_scheduler().node) // len(members)
        try:
            await self._directory.starter.start_many(keys[first:] + keys[:first])
        except ExceptionGroup as group:
            return group.exceptions
        return []


def _check_if_idle(state: TrackedState) -> None:
    """A stale instance does not know the alarm or job of a later one. The check ends it, and its shard restarts it."""
    if state.writer.now_s() - state.used_s >= ALARM_CHECK_S:
        confirmed = current_scheduler().promise()
        confirmed.add_done_callback(lambda done: done.cancelled() or done.exception())
        state.confirm(confirmed)


def _first_due_ms(store: MemoryStore, kind: str) -> int | None:
    """Return when the first alarm or letter of a kind is due."""
    times = [store.first_wake_ms(kind), *(each.due_ms for each in store.mail_table.letters() if each.to.kind == kind)]
    return min((each for each in times if each is not None), default=None)
